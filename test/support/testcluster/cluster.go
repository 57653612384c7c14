// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// Cluster is the members of one cluster, or some of them.
type Cluster []*Member

// StartCluster starts n members with the same flags, named m1, m2 and so on, and joins the others
// to the first. Their ports are any free ones. A test that restarts members gives them fixed
// ports instead: it starts each with Joinable and [testprocess.FreeAddress], and calls Join.
func StartCluster(t testing.TB, n int, flags ...string) Cluster {
	t.Helper()
	var c Cluster
	for i := range n {
		name := fmt.Sprint("--name=m", i+1)
		m := New(t, append(Joinable(name), flags...)...)
		if i == 0 {
			m.Start(t)
		} else {
			m.StartWaiting(t)
			m.Join(t, c[0])
		}
		c = append(c, m)
	}
	return c
}

// Joinable returns the flags of a member that others on this machine can reach, at any free
// ports, followed by the given flags.
func Joinable(flags ...string) []string {
	reachable := []string{"--advertise=127.0.0.1", "--listen-peer=127.0.0.1:0", "--listen-ca=127.0.0.1:0"}
	return slices.Concat(reachable, flags)
}

// Join runs cleatctl invite with the flags at the host, and the command that it prints at m. It
// returns when m serves as a member of the host's cluster.
func (m *Member) Join(t testing.TB, host *Member, inviteFlags ...string) {
	t.Helper()
	timesReady := len(m.readyLines())
	invitation := host.Ctl(t, append([]string{"invite"}, inviteFlags...)...)
	m.Ctl(t, strings.Fields(strings.TrimPrefix(invitation, "cleatctl "))...)
	m.Await(t, readyLine.String(), timesReady+1)
}

// Running returns the members whose processes have not exited. They include paused ones.
func (c Cluster) Running() Cluster {
	return slices.DeleteFunc(slices.Clone(c), (*Member).HasExited)
}

// maxAppliedGap is the number of entries by which the members of a healthy cluster may differ.
// It is not zero, because clients may be writing.
const maxAppliedGap = 1000

// AwaitLeader waits until the cluster is healthy, and returns its leader. It is healthy when all
// its members are voters, name the same one of them as their leader, and have applied nearly the
// same entries.
func (c Cluster) AwaitLeader(t testing.TB) *Member {
	t.Helper()
	var leader *Member
	testprocess.Eventually(t, "the cluster is healthy", func() (err error) {
		leader, err = c.Leader(t.Context())
		return err
	})
	return leader
}

// Leader is one attempt of AwaitLeader. Its error says why the cluster is not healthy.
func (c Cluster) Leader(ctx context.Context) (*Member, error) {
	var ids, leaders, applied []uint64
	for _, m := range c {
		status, err := m.status(ctx)
		if err != nil {
			return nil, fmt.Errorf("the member in %s: %w", m.Dir, err)
		}
		if status.IsLearner {
			return nil, fmt.Errorf("the member in %s is a learner", m.Dir)
		}
		ids = append(ids, status.Header.MemberId)
		leaders = append(leaders, status.Leader)
		applied = append(applied, status.RaftAppliedIndex)
	}
	agreed := slices.Min(leaders) == slices.Max(leaders)
	leader := slices.Index(ids, leaders[0])
	if !agreed || leader < 0 {
		return nil, fmt.Errorf("the members %x name the leaders %x", ids, leaders)
	}
	if slices.Max(applied)-slices.Min(applied) > maxAppliedGap {
		return nil, fmt.Errorf("the members have the applied indexes %d", applied)
	}
	return c[leader], nil
}

// status uses a new connection, so that it fails at once if the member is down.
func (m *Member) status(ctx context.Context) (*etcdserverpb.StatusResponse, error) {
	conn, err := grpc.NewClient(m.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return etcdserverpb.NewMaintenanceClient(conn).Status(ctx, &etcdserverpb.StatusRequest{})
}

// Kill kills all members at once, and waits until they have exited.
func (c Cluster) Kill(t testing.TB) {
	t.Helper()
	for _, m := range c {
		m.Signal(t, syscall.SIGKILL)
	}
	for _, m := range c {
		m.Wait()
	}
}
