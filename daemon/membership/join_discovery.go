// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/pki"
)

// Machines that start with equal settings find one another. Each has the cluster token, and asks all
// machines of its group; see join_group.go:
//
//	one is in a cluster                      join it
//	all agree, and this one is the founder   found a cluster
//	otherwise                                ask again
//
// A machine agrees only if all of the following holds. Each condition prevents a second cluster.
//
//   - It has no cluster's data, not even as a removed member. So a founder that loses its disk does
//     not found again: the others have their data, or do not respond.
//   - It has the same founder, and for a DNS name the same addresses. Otherwise two machines could each
//     take themselves for the founder of one group.
//   - No earlier founder of its group still runs outside the group. That one may have founded a
//     cluster with this machine's agreement, just before a cache of the DNS went back to older records.
//   - It has found no backup in its targets. If all machines have lost their disks, that is the only
//     sign of the cluster that clients mean. Each machine looks, because a directory may be local.
//
// The founder needs at least one other machine to agree, unless the operator has said that there is none:
// by voters = 1, or by --init-if-empty. With a DNS name it needs as many as voters says, because the name
// may list only the machines that have booted so far.
//
// Not covered: a cluster without backups whose machines are all replaced at once, or none of which is
// in the group any more. Its successor has another CA, so clients do not take it for the old one.

// vote is what this machine responds to a founder.
type vote struct {
	group     group
	objection error // nil: it agrees to a cluster of that group
}

var (
	errUndecided = errors.New("it does not agree to a new cluster yet, and cleatctl status there says why")
	errHasData   = errors.New("it has the data of a cluster that removed it, and waits to join again")
)

// joinOrFound is one attempt of a machine with the cluster token.
func (s *Search) joinOrFound(ctx context.Context, t pki.ClusterToken, join []string) (SearchOutcome, error) {
	g, err := s.findGroup(ctx, join)
	if err != nil && s.rejoins { // it also knows the members of its time
		g, err = group{addresses: join}, nil
	}
	if err != nil {
		return SearchOutcome{}, status.Error(codes.Unavailable, err.Error())
	}
	s.changeGroup(g)
	if err := s.listen(s.settings.Config().PeerAddress(s.advertisedIn(g))); err != nil {
		return SearchOutcome{}, err
	}
	own := s.ownAddress(ctx, g)
	responses, joined, err := s.askAll(ctx, t, g, own)
	if joined || err != nil {
		return SearchOutcome{}, waitingFor(join, err)
	}
	objection := s.object(ctx, g, responses)
	s.vote.Store(&vote{g, objection})
	if err := s.whyNotFound(g, own, responses, objection); err != nil {
		return SearchOutcome{}, waitingFor(join, status.Error(codes.Unavailable, err.Error()))
	}
	s.log.Info("no machine has a cluster: founding one", "machines", g.addresses)
	return SearchOutcome{Founds: true, Advertise: g.derivedHost}, nil
}

// changeGroup withdraws the agreement to another group, before this machine acts for the new one.
func (s *Search) changeGroup(g group) {
	if g.isName && !slices.Contains(s.formerFounders, g.founder()) {
		s.formerFounders = append(s.formerFounders, g.founder())
	}
	if !slices.Equal(s.vote.Load().group.addresses, g.addresses) {
		s.vote.Store(&vote{g, errUndecided})
	}
}

// listen responds to other machines at an address, or only at the peer listeners that systemd holds.
func (s *Search) listen(address string) error {
	if s.stopListening != nil && address == s.listening {
		return nil
	}
	s.Close()
	s.stopListening = nil
	moves, err := s.listeners.OpenMovedAmong(listen.Addresses{Peer: address}, listen.Peer)
	if err != nil {
		return status.Error(codes.Unavailable, err.Error()) // at boot, the address may come later
	}
	s.listeners.Replace(moves)
	token := func() (pki.ClusterToken, error) { return credential.ClusterToken(s.settings.Config()) }
	stop, err := adminserver.ServeNewcomer(token, s.agree, s.listeners.Borrow(listen.Peer)...)
	s.stopListening, s.listening = stop, address
	return err
}

// agree is the response to another machine's request. It may be called concurrently.
func (s *Search) agree(r *admin.DiscoverRequest) error {
	v := s.vote.Load()
	switch {
	case s.rejoins:
		return status.Error(codes.Unavailable, errHasData.Error())
	case v.objection != nil:
		return status.Error(codes.Unavailable, errUndecided.Error())
	case !slices.Equal(r.Addresses, v.group.resolved()):
		return status.Errorf(codes.Unavailable, "join has other addresses there: %s", strings.Join(v.group.addresses, ","))
	case r.Founder != v.group.founder():
		return status.Errorf(codes.FailedPrecondition,
			"the first member in join is %s there and %s here: make the settings equal", v.group.founder(), r.Founder)
	}
	return nil
}

// askAll asks every other machine once, and joins the first cluster that admits this one. Otherwise it
// returns the responses by address, of which nil is an agreement.
func (s *Search) askAll(
	ctx context.Context, t pki.ClusterToken, g group, own string,
) (responses map[string]error, joined bool, _ error) {
	name := s.settings.Config().Name
	refusedName, _, err := s.dir.ReadNote(datadir.NamesakeNote)
	if err != nil {
		return nil, false, err
	}
	responses = map[string]error{}
	for _, address := range slices.Concat(g.addresses, s.peers, s.formerFounders) {
		if _, asked := responses[address]; asked || address == own {
			continue
		}
		token, err := adminserver.Discover(ctx, address, t, &admin.DiscoverRequest{
			Name: name, Format: s.newestFormat, Namesake: refusedName == name,
			Founder: g.founder(), Addresses: g.resolved(),
		})
		if err == nil && token != nil {
			err = s.joinOneOf(ctx, *token, []string{address}, g.derivedHost)
			joined = err == nil
		}
		if joined || datadir.IsDiskFailure(err) {
			return nil, joined, err
		}
		if status.Code(err) == codes.AlreadyExists {
			return nil, false, cmp.Or(s.dir.WriteNote(datadir.NamesakeNote, name), err)
		}
		responses[address] = err
	}
	return responses, false, ctx.Err()
}

// foundingCheckInterval limits the listings of a bucket, each of which costs money.
const foundingCheckInterval = 10 * time.Second

// object returns why this machine does not agree to a new cluster, or nil.
func (s *Search) object(ctx context.Context, g group, responses map[string]error) error {
	if s.rejoins {
		return errors.New("if the cluster is lost, this member may have the last copy of its data: " +
			"stop cleatd, and run cleatd recover --force-new-cluster, or cleatd restore with a newer backup")
	}
	for _, address := range s.formerFounders {
		response, asked := responses[address]
		_, responds := status.FromError(response)
		if asked && responds && !slices.Contains(g.addresses, address) {
			return fmt.Errorf("%s was to found the cluster, and runs outside the addresses of join: stop it", address)
		}
	}
	if time.Since(s.checked) > foundingCheckInterval {
		s.objection = s.checkFounding(ctx)
		if ctx.Err() == nil {
			s.checked = time.Now()
		}
	}
	return s.objection
}

// whyNotFound returns what the founding waits for, or nil if this machine is to do it now.
func (s *Search) whyNotFound(g group, own string, responses map[string]error, objection error) error {
	var survivors, problems []string
	for _, address := range slices.Sorted(maps.Keys(responses)) {
		counts := slices.Contains(g.addresses, address) || slices.Contains(s.peers, address)
		switch err := responses[address]; {
		case err == nil || !counts:
		case reason.Is(err, reason.NoQuorum):
			survivors = append(survivors, address+" is a member without a quorum, and cleatctl status there says what to do")
		default:
			problems = append(problems, fmt.Sprintf("%s: %s", address, status.Convert(err).Message()))
		}
	}
	// A survivor may have newer data than the backup that the objection advises to restore.
	if objection != nil && (len(survivors) == 0 || s.rejoins) {
		problems = slices.Insert(problems, 0, objection.Error())
	}
	problems = append(survivors, problems...)
	voters := s.settings.Config().Voters
	switch {
	case len(problems) > 0:
		return errors.New(strings.Join(problems, "; "))
	case g.isName && voters == 0:
		return errors.New("no machine has a cluster, and a name with several addresses founds one only with the setting voters")
	case g.isName && len(g.addresses) < voters:
		return fmt.Errorf("the name has only the addresses %s, and voters is %d", strings.Join(g.addresses, ","), voters)
	case own != g.founder():
		return fmt.Errorf("%s has not founded the cluster yet; "+
			"it does when that is its advertised address, and all machines in join are started", g.founder())
	case len(g.addresses) == 1 && voters != 1 && !s.foundsAlone:
		return errors.New("join names no other machine that could tell whether there is a cluster: " +
			"list them all, or create one with cleatctl init")
	}
	return nil
}
