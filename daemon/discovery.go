// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/state"
)

// Members that start with equal settings find one another. Each has the cluster token,
// and join lists some of them. A new member asks all in the list:
//
//	one is in a cluster           join it
//	all are new, this is first    found a cluster
//	otherwise                     ask again
//
// So a cluster is founded only once, even if the founder loses its data later: the
// others have theirs, or do not answer.

// joinOrFound joins the cluster of the members at the addresses, or founds it if this
// one is the founder. With an empty founder it agrees to no new cluster.
func (d *Daemon) joinOrFound(ctx context.Context, t pki.ClusterToken, addresses []string, founder string) error {
	if err := d.listeners.Apply(listen.Addresses{Peer: d.config().PeerAddress(d.config().Advertise)}); err != nil {
		return err
	}
	var listeners []net.Listener
	for _, l := range d.listeners.Named(listen.Peer) {
		listeners = append(listeners, l.Borrow())
	}
	stop, err := adminserver.ServeNewcomer(t, founder, listeners...)
	if err != nil {
		return err
	}
	defer stop()
	return d.repeatJoin(ctx, addresses, func(ctx context.Context) error { return d.discover(ctx, t, addresses, founder) })
}

// discover asks all members once. The error is Unavailable if this member has to ask
// again.
func (d *Daemon) discover(ctx context.Context, t pki.ClusterToken, addresses []string, founder string) error {
	own, name := d.listeners.PeerAddress(), d.config().Name
	refusedName, _, err := d.dir.ReadNote(datadir.NamesakeNote)
	if err != nil {
		return err
	}
	var problems []error
	for _, address := range addresses {
		if address == own {
			continue
		}
		token, err := adminserver.DiscoverWith(ctx, address, t, &admin.DiscoverRequest{
			Name: name, Format: d.newestFormat, Founder: addresses[0], Namesake: refusedName == name,
		})
		if err == nil && token == nil {
			continue // it is new
		}
		if err == nil {
			err = d.joinOneOf(ctx, *token, []string{address})
		}
		if err == nil || datadir.IsDiskFailure(err) {
			return err
		}
		if status.Code(err) == codes.AlreadyExists {
			return cmp.Or(d.dir.WriteNote(datadir.NamesakeNote, name), err)
		}
		if own == founder && d.dir.Unused() && status.Code(err) != codes.Unavailable {
			continue // it has founded its cluster already, and leaves it only for one that answers
		}
		problems = append(problems, fmt.Errorf("%s: %s", address, status.Convert(err).Message()))
	}
	switch {
	case len(problems) > 0:
		return status.Error(codes.Unavailable, errors.Join(problems...).Error())
	case founder == "":
		return status.Errorf(codes.Unavailable, "no member is in a cluster; if the cluster is lost, this member may have the last copy of its data: "+
			"run cleatd recover --force-new-cluster; to give the data up, empty %s", d.dir.PathExceptKept())
	case own != founder:
		return status.Errorf(codes.Unavailable, "%s has not founded the cluster yet; it does when that is its advertised address, and all members in join are started", addresses[0])
	}
	d.log.Info("no member has data: founding a cluster", "members", addresses)
	return nil
}

// checkDiscovery decides whether a machine with the cluster token may join. If a member
// of its name has lost its data with its machine, the new one replaces it.
func (d *Daemon) checkDiscovery(ctx context.Context, r *admin.DiscoverRequest) error {
	if err := d.node.AwaitReadIndex(ctx); err != nil {
		return status.Errorf(codes.Unavailable, "the cluster cannot add a member now: %v", err)
	}
	if err := d.checkFormat(r.Format); err != nil {
		return err
	}
	for _, m := range d.machine.Members() {
		if m.Name != r.Name || m.Unstarted {
			continue
		}
		if err := d.removeLost(ctx, m, r.Namesake); err != nil {
			return err
		}
	}
	return d.checkAdmission(ctx, &admin.AdmitRequest{Name: r.Name, Format: r.Format}, pki.TokenInfo{Role: pki.RoleMember})
}

// lostAfter is how many election timeouts a member must have been silent before a machine
// at another address replaces it. A restart is shorter.
const lostAfter = 30

// removeLost removes a member that no longer runs. A namesake is a machine that has seen
// the member run, and so is another one.
func (d *Daemon) removeLost(ctx context.Context, m state.Member, namesake bool) error {
	address, _ := cluster.PeerHost(m.PeerURLs) // none if another member has displaced it
	if s, listed := cluster.FindMember(d.node.Members(), m.ID); listed && address != "" {
		address = s.Address // it may have announced a new one
	}
	running := m.ID == d.dir.MemberID()
	if !running && address != "" {
		conn, err := d.peers.Dial(ctx, m.ID, address)
		if running = err == nil; running {
			_ = conn.Close() // nothing was sent
		}
	}
	if running {
		return status.Errorf(codes.AlreadyExists, "member %s runs at %s and has the name %q: choose another with --name", hexid.Padded(m.ID), address, m.Name)
	}
	if namesake {
		return status.Errorf(codes.AlreadyExists, "member %[1]s has the name %[2]q, and ran when this machine asked before: "+
			"choose another with --name, or run cleatctl member remove %[1]s if this machine replaces it", hexid.Padded(m.ID), m.Name)
	}
	if wait := lostAfter*d.config().ElectionTimeout - d.incarnations.silence(m.ID); wait > 0 && (address == "" || !newcomerAt(ctx, address)) {
		return status.Errorf(codes.Unavailable, "member %s has the name %q and may be restarting; this machine replaces it if it stays away for another %v",
			hexid.Padded(m.ID), m.Name, wait.Round(time.Second))
	}
	d.log.Warn("removing a member that a new machine with its name replaces", "member", hexid.Padded(m.ID), "name", m.Name)
	if err := (memberService{d}).Remove(ctx, m.ID); err != nil {
		return status.Errorf(codes.Unavailable, "cannot remove member %s, which the machine replaces: %v", hexid.Padded(m.ID), err)
	}
	return nil
}

// newcomerAt reports whether a machine that is in no cluster listens at address.
func newcomerAt(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	cluster, _, err := adminserver.Probe(ctx, address)
	return err == nil && cluster == 0
}
