// SPDX-License-Identifier: Apache-2.0

package waiting

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/internal/hexid"
)

// A request to found a cluster may come from automation that has run before, on a machine that has
// lost its disk since, or that runs on every machine. So it is refused if another cluster may be meant:
//
//   - The settings have a token with which the machine gets into a cluster by itself. It may have agreed
//     to a founder a moment ago, and the other machines may get the same request.
//   - A cluster responds at an address in the setting join. Nothing authenticates that response, which
//     is harmless because it only causes a refusal.
//   - A backup target has a backup.
//   - Version 0.1.0 has noted that another cluster expects its member here.
//
// An address that neither responds nor refuses the connection may have a cluster, and a target that
// cannot be listed may have a backup, so both count as if they did.
//
// Not covered: a cluster that is stopped or not in join, and whose target is empty here, as a mount point
// is while its file system is not mounted. cleatctl init --force-new-cluster skips all checks.

const (
	listingTimeout = 20 * time.Second
	probeTimeout   = 10 * time.Second

	orForce = "to create an empty cluster all the same, run cleatctl init --force-new-cluster"
)

// FoundAtStart is cleatctl init for a process that runs no role yet. If the founding is refused, it
// returns why, and has changed nothing.
func FoundAtStart(ctx context.Context, p *process.Process, f lifecycle.Facts) (refusal, err error) {
	if refusal := checkInit(ctx, p, f); refusal != nil {
		return refusal, ctx.Err()
	}
	return nil, found(p, "", false)
}

// checkInit returns why the machine must not found a cluster, or nil.
func checkInit(ctx context.Context, p *process.Process, f lifecycle.Facts) error {
	to, err := credential.ReadJoin(p.Config())
	if err != nil {
		return err
	}
	if to.HasToken() && (to.Cluster == nil || !p.Joiner.IsAloneInJoin(ctx, to.Addresses)) {
		return errors.New("this machine has the setting join and a token, so it gets into a cluster by itself: " +
			"cleatctl status says what it waits for; " + orForce)
	}
	if err := checkJoin(ctx, to.Addresses); err != nil {
		return err
	}
	return cmp.Or(checkPast(ctx, p, f), ctx.Err())
}

// checkPast looks for the traces of an earlier cluster. A bootstrap needs only this part of checkInit,
// because it asks the addresses in join itself.
func checkPast(ctx context.Context, p *process.Process, f lifecycle.Facts) error {
	if f.Wiped != "" {
		return fmt.Errorf("another cluster has expected its member here: join it, or restore its backup; %s", orForce)
	}
	ctx, cancel := context.WithTimeout(ctx, listingTimeout)
	defer cancel()
	target, err := backups.FindAny(ctx, p.Config())
	switch {
	case err != nil:
		return fmt.Errorf("cannot tell whether a cluster has left backups: %w; correct that and try again; %s", err, orForce)
	case target != "":
		return fmt.Errorf("%s has backups of a cluster: if that cluster runs, join it; "+
			"if it is lost, stop cleatd and run cleatd restore %s; %s", target, target, orForce)
	}
	return nil
}

// checkJoin returns nil if none of the addresses has a member.
func checkJoin(ctx context.Context, addresses []string) error {
	addresses = listen.ResolveAll(ctx, addresses, net.DefaultResolver.LookupHost)
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	clusters, doubts := make([]error, len(addresses)), make([]error, len(addresses))
	var probes sync.WaitGroup
	for i, address := range addresses {
		probes.Go(func() {
			switch cluster, _, err := adminserver.Probe(ctx, address); {
			case cluster != 0:
				clusters[i] = fmt.Errorf("a cluster runs at %s, which the setting join names: "+
					"to join it, run cleatctl invite there and the printed command here; %s", address, orForce)
			case err != nil && !errors.Is(err, syscall.ECONNREFUSED):
				doubts[i] = fmt.Errorf("cannot tell whether a cluster runs at an address in the setting join: %w; %s",
					err, orForce)
			}
		})
	}
	probes.Wait()
	return cmp.Or(slices.Concat(clusters, doubts)...)
}

// checkCanStart refuses a founding after which the member could not listen. The administrator is
// waiting for the result, and would otherwise find the cause only in the log.
func (s *Server) checkCanStart() error {
	c := s.tasks.Config()
	moves, err := s.tasks.Listeners.OpenMoved(listen.MemberAddresses(c, c.Advertise))
	if err != nil {
		return status.Errorf(codes.FailedPrecondition, "%v; correct the setting, and reload cleatd", err)
	}
	listen.AbortMoves(moves)
	return nil
}

// restartAsFounder needs the lock of the directory's owner. Nothing is on disk yet when it returns.
func (s *Server) restartAsFounder(advertise string, secondSite bool) {
	p := s.tasks.Process
	p.RequestRestart(process.Restart{
		Reason:  "founding a cluster",
		Prepare: func() error { return found(p, advertise, secondSite) },
	})
}

func found(p *process.Process, advertise string, secondSite bool) error {
	err := p.Dir.Found(datadir.Founding{
		RaftLog: p.Config().RaftLog, Advertise: advertise, Trial: p.IsTrial(), SecondSite: secondSite,
	})
	if err != nil {
		return p.Advisor().OnFullDisk(p.Advisor().OnBrokenDisk(err))
	}
	p.Log.Info("cluster founded", "path", p.Dir.Path(),
		"cluster", hexid.Padded(p.Dir.ClusterID()), "member", hexid.Padded(p.Dir.MemberID()))
	return nil
}
