// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
	"github.com/cleatd/cleat/watch"
)

const (
	clusterID       = 0xc1ea7
	electionTimeout = 2 * time.Second
	// Small sizes, so that what a member does once an hour happens every minute.
	snapshotBytes = 32 << 10
	trailingBytes = 1 << 20
	segmentBytes  = 4 << 10
	replyBytes    = 60 << 10
	memtableBytes = 256 << 10
)

var root = state.Identity{Root: true, Name: "root"}

// process is a running member: what package daemon connects.
type process struct {
	machine *machine
	id      uint64
	speed   float64
	disk    *disk
	store   *kv.Store
	states  *state.Machine
	keeper  *lease.Keeper
	hub     *watch.Hub
	node    *raft.Node
	peers   *peer.Transport
	server  *api.Server
	log     *slog.Logger

	opened    atomic.Bool   // raft runs
	fatal     chan error    // the first error that ends it
	abandoned chan struct{} // closed when it is not the machine's process any more
	abandon   func()        // ends it, whatever it waits for

	run   context.Context
	stop  context.CancelFunc
	tasks sync.WaitGroup
	once  sync.Once // of close
}

// newProcess returns a process on a machine's disk. The caller holds the
// machine's lock.
func newProcess(m *machine) *process {
	p := &process{
		machine: m, id: m.id, speed: m.speed, disk: m.disk, log: m.log.With("machine", m.index+1),
		fatal: make(chan error, 1), abandoned: make(chan struct{}),
	}
	p.run, p.stop = context.WithCancel(context.Background())
	p.abandon = sync.OnceFunc(func() {
		close(p.abandoned)
		p.disk.release()
		ended, cancel := context.WithCancel(context.Background())
		cancel()
		p.close(ended)
	})
	return p
}

// machineRules checks what raft asks of the machine.
type machineRules struct {
	replica.Machine
	*process
}

func (m machineRules) Apply(entries []raft.Entry) [][]byte {
	for _, e := range entries {
		bytes := 0
		for _, c := range e.Commands {
			bytes += len(c)
		}
		m.machine.applied.add(e.Index, bytes)
	}
	return m.Machine.Apply(entries)
}

func (m machineRules) PrepareCheckpoint(from io.Reader) (raft.PreparedCheckpoint, error) {
	lacks, expected := m.machine.applied.install(m.states.AppliedIndex())
	if lacks < trailingBytes/2 && !expected {
		m.machine.fail(ruleCheckpoint, "member %d lacks %d bytes of the log after entry %d", m.machine.index+1, lacks, m.states.AppliedIndex())
	}
	return m.Machine.PrepareCheckpoint(from)
}

// errWatchdog is the reason when systemd ends a member.
var errWatchdog = errors.New("the watchdog has expired")

// watchdogTimeout is systemd's WatchdogSec.
const watchdogTimeout = 15 * time.Second

// runWatchdog returns an error if the member stops applying entries.
func (p *process) runWatchdog(ctx context.Context) error {
	tick := time.NewTicker(watchdogTimeout / 4)
	defer tick.Stop()
	var last replica.Progress
	moved := time.Now()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		now := replica.ProgressOf(p.node, p.states)
		if !now.Stuck(last) {
			last, moved = now, time.Now()
		}
		if time.Since(moved) > watchdogTimeout {
			stacks := make([]byte, 4<<20)
			p.log.Error("the watchdog has expired", "goroutines", string(stacks[:runtime.Stack(stacks, true)]))
			return errWatchdog
		}
	}
}

// open starts the member.
func (p *process) open(founds bool) (err error) {
	if p.store, err = kv.Open(kv.Options{
		Dir: "state", FS: p.disk.stateFS(), Logger: p.log, Fatal: p.fail,
		CacheBytes: 1 << 20, MemtableBytes: memtableBytes, EventCacheBytes: 256 << 10, RecordCacheBytes: 32 << 10,
	}); err != nil {
		return err
	}
	leases, err := lease.Load(state.LeaseReader(p.store), nil)
	if err != nil {
		return err
	}
	p.states = state.New(state.Config{Store: p.store, Leases: leases, Logger: p.log, Fatal: p.fail})
	p.keeper = lease.NewKeeper(leases, lease.KeeperOptions{
		ConfirmLeadership: func(ctx context.Context, term uint64) error { return p.node.ConfirmLeadership(ctx, term) },
		Expire: func(ctx context.Context, term uint64, refs []lease.Ref) error {
			return p.propose(ctx, state.ExpireCommand(term, refs))
		},
		Checkpoint: func(ctx context.Context, term uint64, remaining map[lease.Ref]int64) error {
			return p.propose(ctx, state.CheckpointCommand(term, remaining))
		},
		Logger: p.log,
	})
	p.peers = peer.New(p.log, nil)
	address := peerAddress(p.machine.index, p.id)
	if p.node, err = raft.Open(raft.Config{
		Dir: "raft", Disk: raftDisk{p.disk, p.opened.Load, p.fail, p.machine.votes, fmt.Sprintf("%016x", p.id)}, SegmentBytes: segmentBytes, ReplyBytes: replyBytes, Member: p.id, Bootstrap: founds,
		Network: p.peers, Address: address, HandleRequest: p.handleRequest, DigestAt: p.states.DigestAt,
		ElectionTimeout: time.Duration(float64(electionTimeout) * p.speed),
		SnapshotBytes:   snapshotBytes, TrailingBytes: trailingBytes, Logger: p.log, Fatal: p.fail,
		Removed: func() { p.fail(errRemoved) },
	}, machineRules{replica.Machine{Machine: p.states}, p}); err != nil {
		return err
	}
	p.opened.Store(true)
	p.peers.Start(credentials{p.id}, peer.Services{
		HandleCall: p.node.HandleCall, HandleCheckpoint: p.node.ReceiveCheckpoint,
		RegisterMember: func(grpc.ServiceRegistrar) {}, RegisterJoin: func(grpc.ServiceRegistrar) {},
		Dial: p.machine.network.dialer(p.machine.index),
	}, p.machine.network.listen(p.machine.index, address))
	p.hub = watch.NewHub(p.store, watch.Options{Logger: p.log})
	p.supervise(p.hub.Run)
	p.supervise(p.runWatchdog)
	p.supervise(func(ctx context.Context) error { return p.node.RunAsLeader(ctx, p.keeper.Run) })
	return p.serve()
}

var errRemoved = errors.New("the cluster has removed this member")

// serve answers clients.
func (p *process) serve() (err error) {
	p.server, err = api.New(api.Config{
		Node: p.node, Machine: p.states, Hub: p.hub, LeaseKeeper: p.keeper,
		ForwardToLeader: func(ctx context.Context, request []byte) ([]byte, error) { return p.node.Request(ctx, 0, request) },
		Members:         members{p}, ClusterID: clusterID, MemberID: p.id, Version: "simulated",
		MinLeaseTTL: 1, RequestTimeout: 5 * time.Second, Passwords: auth.NewPasswords(4), Logger: p.log, StreamWorkers: 2,
		Limits: api.Limits{MaxRequestBytes: 8 << 20, MaxTxnOps: 128, WatchProgressInterval: time.Minute, MemoryBytes: 1 << 30},
	})
	if err == nil {
		l := p.machine.network.listen(p.machine.index, p.machine.clientAddress())
		p.supervise(func(context.Context) error { return p.server.ServeTrusted(l, root) })
	}
	return err
}

func (p *process) supervise(task func(context.Context) error) {
	p.tasks.Go(func() {
		if err := task(p.run); err != nil && p.run.Err() == nil && !errors.Is(err, raft.ErrStopped) {
			p.fail(err)
		}
	})
}

func (p *process) handleRequest(ctx context.Context, _ uint64, request []byte) ([]byte, error) {
	return api.HandleForwardedLease(ctx, p.keeper, request)
}

func (p *process) propose(ctx context.Context, command []byte) error {
	result, err := p.node.Propose(ctx, command)
	if err == nil {
		_, err = state.ParseResult(result)
	}
	return err
}

func (p *process) fail(err error) {
	select {
	case p.fatal <- err:
	default: // another error was first
	}
}

// close ends the process in the product's order, as far as it has come.
func (p *process) close(ctx context.Context) { p.once.Do(func() { p.closeOnce(ctx) }) }

func (p *process) closeOnce(ctx context.Context) {
	if p.server != nil {
		p.node.StepDown(ctx)
		p.server.Stop(ctx)
	}
	p.stop()
	switch {
	case p.node != nil:
		if err := p.node.Shutdown(ctx); err != nil {
			p.log.Warn("raft not stopped in order", "err", err)
			return // it may still use the store
		}
	case p.peers != nil:
		_ = p.peers.Close() // a second time: raft.Open has closed it
	}
	p.tasks.Wait()
	if p.store != nil {
		if err := p.store.Close(); err != nil {
			p.log.Warn("store not closed in order", "err", err)
		}
	}
}

// members is the part of etcd's Cluster service that clients use.
type members struct{ *process }

func (m members) List() (list []*pb.Member) {
	for _, s := range m.node.Members() {
		list = append(list, &pb.Member{ID: s.ID, Name: s.Address, PeerURLs: []string{s.Address}, IsLearner: s.Learner})
	}
	return list
}

func (m members) Add(context.Context, []string, bool) (*pb.Member, error) {
	return nil, errors.ErrUnsupported
}
func (m members) Remove(ctx context.Context, id uint64) error  { return m.node.Remove(ctx, id) }
func (members) Update(context.Context, uint64, []string) error { return errors.ErrUnsupported }
func (m members) Promote(ctx context.Context, id uint64) error { return m.node.Promote(ctx, id) }
func (m members) MoveLeader(ctx context.Context, to uint64) error {
	return m.node.TransferLeadership(ctx, to)
}
