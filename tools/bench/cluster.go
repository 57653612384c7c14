// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	grpccredentials "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// A cluster is the members of one contender, one or more. The first was the
// leader after the start.
type cluster []*member

// startCluster starts n members with data below root. It returns when each
// serves a linearizable get.
func startCluster(ctx context.Context, c contender, root string, n int) (cluster, error) {
	var all cluster
	for range n {
		m, err := newMember(c, root)
		if err != nil {
			all.close()
			return nil, err
		}
		all = append(all, m)
	}
	for _, m := range all {
		m.cluster = all
	}
	if err := all.bootstrap(ctx); err != nil {
		all.close()
		err = fmt.Errorf("start %s: %w", c.name, err)
		for _, m := range all {
			err = fmt.Errorf("%w: %s", err, &m.stderr)
		}
		return nil, err
	}
	return all, nil
}

func (all cluster) bootstrap(ctx context.Context) error {
	if err := all[0].bootstrap(ctx, all); err != nil {
		return err
	}
	config, err := all[0].clientTLS(ctx, all[0])
	if err != nil {
		return err
	}
	for _, m := range all {
		m.tls = config
		if err := m.waitReady(ctx); err != nil {
			return err
		}
	}
	if len(all) == 1 {
		return nil
	}
	return all.leaderFirst(ctx)
}

// leaderFirst moves the leader to the front, where the workloads expect it.
func (all cluster) leaderFirst(ctx context.Context) error {
	for i, m := range all {
		client, err := m.client(ctx)
		if err != nil {
			return err
		}
		status, err := client.Status(ctx, m.address)
		if err = errors.Join(err, client.Close()); err != nil {
			return err
		}
		if status.Leader == status.Header.MemberId {
			all[0], all[i] = all[i], all[0]
			return nil
		}
	}
	return errors.New("the cluster has no leader")
}

func (all cluster) close() {
	for _, m := range all {
		m.close()
	}
}

func (all cluster) pids() (pids []int) {
	for _, m := range all {
		pids = append(pids, m.pid())
	}
	return pids
}

// startAll starts members that need no help to form a cluster.
func startAll(_ context.Context, all cluster) error {
	for _, m := range all {
		if err := m.start(); err != nil {
			return err
		}
	}
	return nil
}

// bootstrapCleat starts the members, creates a cluster on the first one and joins
// all others to it. It returns when all are voters.
func bootstrapCleat(s settings) func(context.Context, cluster) error {
	return func(ctx context.Context, all cluster) error {
		if err := startAll(ctx, all); err != nil {
			return err
		}
		for _, m := range all {
			if err := m.waitListening(ctx); err != nil {
				return err
			}
		}
		if _, err := all[0].ctl(ctx, s, "init"); err != nil || len(all) == 1 {
			return err
		}
		join, err := all[0].invite(ctx, s, len(all)-1)
		if err != nil {
			return err
		}
		for _, m := range all[1:] {
			if _, err := m.ctl(ctx, s, join...); err != nil {
				return err
			}
		}
		return all[0].retry(ctx, func() error { return all[0].checkVoters(ctx, s, len(all)) })
	}
}

// checkVoters returns an error unless the cluster has n started members and no
// learner.
func (m *member) checkVoters(ctx context.Context, s settings, want int) error {
	out, err := m.ctl(ctx, s, "member", "list", "-w", "json")
	if err != nil {
		return err
	}
	var list clientv3.MemberListResponse
	if err := json.Unmarshal(out, &list); err != nil {
		return err
	}
	voters := 0
	for _, each := range list.Members {
		if !each.IsLearner && each.Name != "" {
			voters++
		}
	}
	if voters != want || len(list.Members) != want {
		return fmt.Errorf("not all %d members are voters yet: %s", want, out)
	}
	return nil
}

// ctl runs cleatctl on the member's socket.
func (m *member) ctl(ctx context.Context, s settings, args ...string) ([]byte, error) {
	if _, err := os.Stat(m.socket()); err != nil {
		return nil, err
	}
	out, err := exec.CommandContext(ctx, s.cleatctl, append([]string{"--socket", m.socket()}, args...)...).Output()
	if failed := new(exec.ExitError); errors.As(err, &failed) {
		err = fmt.Errorf("cleatctl %s: %w: %s", args[0], err, failed.Stderr)
	}
	return out, err
}

// A member is one server process and its directory. close removes both, whatever
// state they are in.
type member struct {
	contender
	dir            string
	address        string // for clients
	peerAddress    string
	plainAddress   string      // only with plaintextToo
	metricsAddress string      // only of an etcd that joins
	cluster        cluster     // includes this member
	tls            *tls.Config // nil: plaintext
	joining        bool        // its cluster exists before it starts
	cgroup         cgroup      // zero if bench may not create one; a restart keeps it

	cmd    *exec.Cmd
	stderr bytes.Buffer  // to be read only after done is closed
	done   chan struct{} // closed when the process has exited
}

// newMember prepares a member without starting it.
func newMember(c contender, root string) (*member, error) {
	dir, err := os.MkdirTemp(root, c.name+"-")
	if err != nil {
		return nil, err
	}
	m := &member{contender: c, dir: dir}
	m.cgroup, _ = newCgroup() // The report says why there is none.
	m.address, err = unusedAddress()
	if err == nil {
		m.peerAddress, err = unusedAddress()
	}
	if err == nil && c.plaintextToo {
		m.plainAddress, err = unusedAddress()
	}
	if err != nil {
		m.close()
		return nil, err
	}
	return m, nil
}

// start runs the process in its own process group, so that Ctrl-C reaches only
// bench, which then stops it in order. If bench is killed, the kernel kills it.
func (m *member) start() error {
	cmd, err := m.command(m)
	if err != nil {
		return err
	}
	m.stderr.Reset()
	cmd.Stderr = &m.stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = cmd.Wait() // The exit status says nothing: signals end it.
	}()
	m.cmd, m.done = cmd, done
	if m.cgroup.dir == "" {
		return nil
	}
	return m.cgroup.add(m.pid())
}

// waitReady returns when the member serves a linearizable get.
func (m *member) waitReady(ctx context.Context) error {
	conn, err := m.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	kv := pb.NewKVClient(conn)
	return m.retry(ctx, func() error {
		_, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("ready")})
		return err
	})
}

// retry calls try until it succeeds, the process exits or readyTimeout passes. It
// polls, because the contenders share no other sign of readiness.
func (m *member) retry(ctx context.Context, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(m.patience, readyTimeout))
	defer cancel()
	for {
		err := try()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ctx.Err(), err)
		case <-m.done:
			return fmt.Errorf("%w: %w", errExited, err)
		case <-time.After(2 * time.Millisecond):
		}
	}
}

// stop sends a signal and waits until the process exits.
func (m *member) stop(sig os.Signal) error {
	if err := m.cmd.Process.Signal(sig); err != nil {
		return err
	}
	select {
	case <-m.done:
		return nil
	case <-time.After(readyTimeout):
		return fmt.Errorf("%s still runs %v after signal %v", m.name, readyTimeout, sig)
	}
}

func (m *member) close() {
	if m.cmd != nil {
		_ = m.cmd.Process.Kill() // It may have exited already.
		<-m.done
	}
	_ = os.RemoveAll(m.dir) // The run removes the root as well.
	m.cgroup.remove()
}

// memberName is unique in the cluster.
func (m *member) memberName() string { return fmt.Sprintf("bench%d", slices.Index(m.cluster, m)) }

func (m *member) dataDir() string { return filepath.Join(m.dir, "data") }
func (m *member) socket() string  { return filepath.Join(m.dir, "socket") }
func (m *member) pid() int        { return m.cmd.Process.Pid }

// dial opens a gRPC connection that reconnects within milliseconds.
func (m *member) dial(options ...grpc.DialOption) (*grpc.ClientConn, error) {
	secure := insecure.NewCredentials()
	if m.tls != nil {
		secure = grpccredentials.NewTLS(m.tls)
	}
	fast := backoff.Config{BaseDelay: 2 * time.Millisecond, Multiplier: 1.2, MaxDelay: 10 * time.Millisecond}
	return grpc.NewClient(m.address, append(options,
		grpc.WithTransportCredentials(secure),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: fast, MinConnectTimeout: readyTimeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))...)
}

// client connects etcd's Go client. Its log is off: it repeats returned errors.
func (m *member) client(ctx context.Context) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Context: ctx, Endpoints: []string{m.address}, TLS: m.tls, Logger: zap.NewNop()})
}
