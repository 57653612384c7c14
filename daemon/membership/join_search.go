// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/pki"
)

// ErrNoToken means that the settings give the machine no way into a cluster.
var ErrNoToken = errors.New("the settings have no token with which to join a cluster")

// Search gets a machine into a cluster without an administrator, as its settings say. That machine has
// no cluster yet, or its member was removed and joins again. Its data stays in place until a cluster
// has admitted it. Only one method may run at a time.
type Search struct {
	*Joiner
	rejoins bool     // the machine has a cluster's data, and so agrees to no new cluster
	peers   []string // the other members at its removal

	foundsAlone   bool // see NewSearch
	checkFounding func(context.Context) error
	checked       time.Time // when checkFounding last ran
	objection     error     // its result

	listening      string // the address that stopListening belongs to
	stopListening  func() // nil before the first attempt
	formerFounders []string
	vote           atomic.Pointer[vote] // read by the requests of other machines; never nil
}

// NewSearch returns the search of a machine in the state lifecycle.Waiting. checkFounding returns why
// no cluster may be founded, or nil. With foundsAlone, a founder needs no other machine in join.
// The caller must call Close.
func (j *Joiner) NewSearch(f lifecycle.Facts, foundsAlone bool, checkFounding func(context.Context) error) *Search {
	s := &Search{Joiner: j, rejoins: f.Removed, peers: f.Peers, foundsAlone: foundsAlone, checkFounding: checkFounding}
	s.vote.Store(&vote{objection: errUndecided})
	return s
}

// SearchOutcome is the result of an attempt that has succeeded. Unless the machine is to found the cluster,
// its new identity is on disk.
type SearchOutcome struct {
	Founds    bool
	Advertise string // the founder's host, if it was derived
}

// Try makes one attempt. It reads the settings and their files each time. Its error is ErrNoToken, a
// failure of the disk, or says what the machine waits for; if [rpcerror.Unserved] holds for it, the
// next attempt may succeed without an administrator.
func (s *Search) Try(ctx context.Context) (SearchOutcome, error) {
	c := s.settings.Config()
	to, err := s.readJoin(c)
	if err == nil && to.Cluster != nil {
		return s.joinOrFound(ctx, *to.Cluster, to.Addresses)
	}
	s.vote.Store(&vote{objection: errUndecided})
	if err := cmp.Or(s.listen(""), err); err != nil {
		return SearchOutcome{}, err
	}
	switch {
	case to.AgentToken != "":
		err = s.logInAtOneOf(ctx, to.AgentToken, to.Addresses)
	case to.Token != nil:
		err = s.joinOneOf(ctx, *to.Token, to.Addresses, "")
	default:
		return SearchOutcome{}, ErrNoToken
	}
	return SearchOutcome{}, waitingFor(to.Addresses, err)
}

// Close stops responding to other machines.
func (s *Search) Close() {
	if s.stopListening != nil {
		s.stopListening()
	}
}

func (s *Search) readJoin(c *settings.Config) (credential.Join, error) {
	if s.rejoins {
		to, err := readRejoin(c)
		return to, cmp.Or(err, s.checkRoomForCopy())
	}
	return credential.ReadJoin(c)
}

// readRejoin ignores all tokens but the cluster token: the others were for the machine's first join.
func readRejoin(c *settings.Config) (credential.Join, error) {
	addresses, err := credential.JoinAddresses(c)
	if err != nil {
		return credential.Join{}, err
	}
	t, err := credential.ClusterToken(c)
	if err == nil && len(addresses) == 0 {
		err = errors.New("join names no member")
	}
	return credential.Join{Addresses: addresses, Cluster: &t}, err
}

// waitingFor adds the addresses to the error of an attempt, and keeps its code. err may be nil.
func waitingFor(addresses []string, err error) error {
	refusal, isStatus := status.FromError(err)
	if err == nil || !isStatus {
		return err
	}
	return status.Errorf(refusal.Code(), "cannot join the cluster at %s: %s", strings.Join(addresses, ","), refusal.Message())
}

// CheckRejoin returns the refusal of a removed member, or nil if it joins again by itself.
func (j *Joiner) CheckRejoin(f lifecycle.Facts) error {
	if !f.Exchanged && j.settings.Config().OnRemoval != settings.RejoinOnRemoval {
		return j.dir.RemovedError()
	}
	_, err := readRejoin(j.settings.Config())
	if err != nil && f.Exchanged {
		return fmt.Errorf("%w; it was silent for too long, and would join again by itself with join and a cluster token: %w",
			j.dir.RemovedError(), err)
	}
	if err != nil {
		return fmt.Errorf("%w; on-removal = %q does that with join and a cluster token: %w",
			j.dir.RemovedError(), settings.RejoinOnRemoval, err)
	}
	j.log.Warn("the cluster has removed this member: joining again as a new one",
		"cluster", hexid.Padded(j.dir.ClusterID()), "member", hexid.Padded(j.dir.MemberID()))
	return nil
}

// checkRoomForCopy refuses a rejoin that would fill the disk, because the old data stays
// until the new member has caught up.
func (j *Joiner) checkRoomForCopy() error {
	free, _, err := j.reserve.Free()
	need := j.dir.DataBytes() // with the ballast, as a margin
	if err != nil || free >= need {
		return nil
	}
	return fmt.Errorf("member %s was removed from its cluster, "+
		"and its disk has no room to join again while it keeps the old data: %s is free, %s is needed; "+
		"enlarge the disk, or free space with cleatctl kept delete",
		hexid.Padded(j.dir.MemberID()), humanize.Bytes(uint64(free)), humanize.Bytes(uint64(need)))
}

// joinOneOf requests admission from one member after the other, until one is there.
func (j *Joiner) joinOneOf(ctx context.Context, token pki.Token, addresses []string, advertise string) error {
	return askOneOf(addresses, func(address string) error {
		attempt, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		_, err := j.RequestAdmission(attempt, token, address, advertise)
		return err
	})
}

// outsiderError says that the machine at an address is not in the token's cluster. It may
// be one that is being replaced.
type outsiderError struct{ error }

func (e outsiderError) Unwrap() error { return e.error }

func (e outsiderError) GRPCStatus() *status.Status {
	return status.Convert(reason.Status(codes.FailedPrecondition, e.error))
}

// askOneOf asks at one address after the other, until a member of the token's cluster
// decides. An outsiderError is final only if all addresses give one.
func askOneOf(addresses []string, ask func(address string) error) error {
	var outside, silent error
	for _, address := range addresses {
		switch err := ask(address); {
		case errors.As(err, new(outsiderError)):
			outside = cmp.Or(outside, err)
		case rpcerror.Unserved(err):
			silent = joinUnserved(silent, err)
		default:
			return err
		}
	}
	if silent != nil {
		return joinUnserved(outside, silent)
	}
	return outside
}

// joinUnserved adds the message of an earlier error, if any, to one that is retried.
func joinUnserved(earlier, err error) error {
	if earlier == nil {
		return err
	}
	return status.Errorf(codes.Unavailable, "%s; %s", status.Convert(earlier).Message(), status.Convert(err).Message())
}
