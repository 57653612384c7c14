// SPDX-License-Identifier: Apache-2.0

package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/pki"
)

// Members that start with equal settings find one another. Each has the cluster token,
// and join lists some of them. A new member asks all in the list:
//
//	one is in a cluster           join it
//	all are new, this is first    found a cluster
//	otherwise                     ask again
//
// So a cluster is founded only once, even if the founder loses its data later: the
// others have theirs, or do not respond.

var errAwaiting = errors.New("this member has seen a cluster and serves no second one: " +
	"if that one is gone for good, remove its members from join")

// joinOrFound joins the cluster of the members at the addresses, or founds it if this
// one is the founder. With an empty founder it agrees to no new cluster.
func (j *Joiner) joinOrFound(ctx context.Context, t pki.ClusterToken, addresses []string, founder string) error {
	peerAddress := j.settings.Config().PeerAddress(j.settings.Config().Advertise)
	if err := j.listeners.Apply(ctx, listen.Addresses{Peer: peerAddress}, j.progress.SetWaiting); err != nil {
		return err
	}
	stop, err := adminserver.ServeNewcomer(t, founder, j.listeners.Borrow(listen.Peer)...)
	if err != nil {
		return err
	}
	defer stop()
	unclear := map[string]bool{}
	return j.repeatJoin(ctx, addresses, func(ctx context.Context) error {
		return j.discover(ctx, t, addresses, founder, unclear)
	})
}

// discover asks all members once. The error is Unavailable if this member has to ask
// again. unclear has the addresses at which a call broke or timed out, until they respond.
func (j *Joiner) discover(
	ctx context.Context, t pki.ClusterToken, addresses []string, founder string, unclear map[string]bool,
) error {
	own, name := j.listeners.PeerAddress(), j.settings.Config().Name
	refusedName, _, err := j.dir.ReadNote(datadir.NamesakeNote)
	if err != nil {
		return err
	}
	var problems, refusals []error
	for _, address := range addresses {
		if address == own {
			continue
		}
		token, err := adminserver.DiscoverWith(ctx, address, t, &admin.DiscoverRequest{
			Name: name, Format: j.newestFormat, Founder: addresses[0], Namesake: refusedName == name,
		})
		if _, called := status.FromError(err); called {
			unclear[address] = rpcerror.Unserved(err)
		}
		if err == nil && token == nil {
			continue // it is new
		}
		if own == founder && j.dir.Unused() && showsCluster(err) {
			if err := j.noteAwaited(address); err != nil {
				return err
			}
		}
		if err == nil {
			err = j.joinOneOf(ctx, *token, []string{address})
		}
		if err == nil || datadir.IsDiskFailure(err) {
			return err
		}
		if status.Code(err) == codes.AlreadyExists {
			return cmp.Or(j.dir.WriteNote(datadir.NamesakeNote, name), err)
		}
		if own == founder && j.dir.Unused() && ctx.Err() == nil && !unclear[address] && !j.awaitsOneOf(addresses) {
			refusals = append(refusals, fmt.Errorf("%s: %w", address, err))
			continue // it has founded its cluster already, and leaves it only for one that responds
		}
		problems = append(problems, fmt.Errorf("%s: %s", address, status.Convert(err).Message()))
	}
	if len(problems) > 0 && j.dir.Unused() && j.awaitsOneOf(addresses) {
		problems = append(problems, errAwaiting)
	}
	switch {
	case len(problems) > 0:
		return status.Error(codes.Unavailable, errors.Join(append(problems, refusals...)...).Error())
	case founder == "":
		return status.Error(codes.Unavailable, "no member is in a cluster; "+
			"if the cluster is lost, this member may have the last copy of its data: "+
			"stop cleatd, and run cleatd recover --force-new-cluster, or cleatd restore with a newer backup")
	case own != founder:
		return status.Errorf(codes.Unavailable, "%s has not founded the cluster yet; "+
			"it does when that is its advertised address, and all members in join are started",
			addresses[0])
	case len(refusals) > 0:
		j.log.Warn("cannot join another member; this one keeps its own cluster", "cause", errors.Join(refusals...))
	default:
		j.log.Info("no member has data: founding a cluster", "members", addresses)
		return j.forgetOtherClusters(addresses)
	}
	return nil
}

// forgetOtherClusters is called once all machines at the addresses have proved to be new.
func (j *Joiner) forgetOtherClusters(addresses []string) error {
	if j.awaitsOneOf(addresses) {
		if err := j.dir.WriteNote(datadir.AwaitedNote, ""); err != nil {
			return err
		}
	}
	return j.dir.RemoveNote(datadir.WipedNote)
}

// showsCluster reports whether the result of a discovery comes from a cluster with this
// member's token. Older members show that only by an invitation, a newer format or a namesake.
func showsCluster(err error) bool {
	if err == nil || adminserver.FoundCluster(err) {
		return true
	}
	return status.Code(err) == codes.OutOfRange || status.Code(err) == codes.AlreadyExists
}

// noteAwaited records a cluster's address, so that this member also waits for it after a
// restart, instead of serving a second cluster.
func (j *Joiner) noteAwaited(address string) error {
	noted, _, err := j.dir.ReadNote(datadir.AwaitedNote)
	if err != nil || slices.Contains(strings.Fields(noted), address) {
		return err
	}
	return j.dir.WriteNote(datadir.AwaitedNote, strings.TrimSpace(noted+" "+address))
}

// awaitsOneOf reports whether this member has seen a cluster at one of the addresses, or
// cannot tell. Any of them may then have that cluster's data.
func (j *Joiner) awaitsOneOf(addresses []string) bool {
	noted, _, err := j.dir.ReadNote(datadir.AwaitedNote)
	listed := func(a string) bool { return slices.Contains(addresses, a) }
	return err != nil || slices.ContainsFunc(strings.Fields(noted), listed)
}
