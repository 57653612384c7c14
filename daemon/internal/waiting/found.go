// SPDX-License-Identifier: Apache-2.0

package waiting

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/backups"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/internal/hexid"
)

// A request to found a cluster may come from automation that has run before, on a machine that has
// lost its disk since. So it is refused if there is evidence of the cluster that the settings describe:
//
//   - A backup target has a backup. A target that cannot be listed may have one, and refuses too.
//   - A cluster responds at an address in the setting join. Nothing authenticates that response, which
//     is harmless because it only causes a refusal.
//
// Not covered: a cluster that is down or not in join, and whose target is empty here, as a directory is
// while its file system is not mounted. cleatctl init --force-new-cluster skips both checks.

const (
	listingTimeout = 20 * time.Second
	probeTimeout   = 2 * time.Second

	orForce = "to create an empty cluster all the same, run cleatctl init --force-new-cluster"
)

// FoundAtStart is cleatctl init for a process that runs no role yet. If the founding is refused, it
// returns why, and has changed nothing.
func FoundAtStart(ctx context.Context, p *process.Process) (refusal, err error) {
	if refusal := checkInit(ctx, p); refusal != nil {
		return refusal, nil
	}
	return nil, found(p, "", false)
}

// checkInit returns why the machine must not found a cluster, or nil.
func checkInit(ctx context.Context, p *process.Process) error {
	if address := clusterInJoin(ctx, p); address != "" {
		return fmt.Errorf("a cluster runs at %s, which the setting join names: "+
			"to join it, run cleatctl invite there and the printed command here; %s", address, orForce)
	}
	return checkBackups(ctx, p)
}

// checkBackups is the part of checkInit that a bootstrap needs. That asks the addresses in join itself.
func checkBackups(ctx context.Context, p *process.Process) error {
	ctx, cancel := context.WithTimeout(ctx, listingTimeout)
	defer cancel()
	target, err := backups.FindAny(ctx, p.Config())
	switch {
	case err != nil:
		return fmt.Errorf("cannot tell whether a cluster has left backups: %w; correct that; %s", err, orForce)
	case target != "":
		return fmt.Errorf("%s has backups of a cluster: if that cluster runs, join it; "+
			"if it is lost, stop cleatd and run cleatd restore %s; %s", target, target, orForce)
	}
	return nil
}

// clusterInJoin returns an address in the setting join at which a member responds, or "".
func clusterInJoin(ctx context.Context, p *process.Process) string {
	addresses, _ := credential.JoinAddresses(p.Config()) // the start has checked them
	addresses = listen.ResolveAll(ctx, addresses, net.DefaultResolver.LookupHost)
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	clusters := make([]uint64, len(addresses))
	var probes sync.WaitGroup
	for i, address := range addresses {
		probes.Go(func() { clusters[i], _, _ = adminserver.Probe(ctx, address) }) // a failure gives zero
	}
	probes.Wait()
	for i, cluster := range clusters {
		if cluster != 0 {
			return addresses[i]
		}
	}
	return ""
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
