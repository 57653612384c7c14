// SPDX-License-Identifier: Apache-2.0

package cleattest

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/crypto/bcrypt"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// member is the daemon.Probe of its daemon.
type member struct {
	node atomic.Pointer[raft.Node]
	stop func() error // idempotent; also returns an earlier failure of the member
}

// startMember runs a member until stop is called; ctx limits only its start.
func startMember(ctx context.Context, config settings.Config, log io.Writer) (*member, error) {
	m := new(member)
	d, err := daemon.Open(ctx, daemon.Options{
		Config: config, Version: "cleattest", Embedded: true, InitIfEmpty: true, Probe: m,
		Level: new(slog.LevelVar), Logger: slog.New(slog.NewTextHandler(log, nil)).With("at", config.Name),
	})
	if err != nil {
		return nil, err
	}
	run, cancel := context.WithCancel(context.Background())
	stopped := make(chan error, 1)
	go func() {
		err := d.Run(run)
		if errors.Is(err, settings.ErrConfig) { // its settings are fixed, so the test has removed it
			err = nil
		}
		stopped <- errors.Join(err, d.Close())
	}()
	m.stop = sync.OnceValue(func() error {
		cancel()
		return <-stopped
	})
	return m, nil
}

// discard is stop without a leadership transfer, which would wait for members that are gone.
func (m *member) discard() error {
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // Shutdown still closes the log
	node := m.node.Load()
	if node == nil { // it has not joined
		return m.stop()
	}
	return errors.Join(node.Shutdown(ctx), m.stop())
}

func memberConfig(name, dir, sockets string) settings.Config {
	const anyPort = "127.0.0.1:0"
	c := settings.Default()
	c.Name, c.DataDir, c.Socket = name, filepath.Join(dir, name), filepath.Join(sockets, name+".sock")
	c.Advertise, c.ListenClient, c.ListenPeer, c.ListenCA = "127.0.0.1", anyPort, anyPort, anyPort
	c.ReserveBytes = 0                           // a nearly full disk still has room for a test
	c.Administrators = settings.AnyAdministrator // as in the etcd that it stands in for
	c.BcryptCost = int64(bcrypt.MinCost)
	return c
}

func (*member) NewestFormat() uint32       { return 0 }
func (*member) ConfigureStore(*kv.Options) {}

func (m *member) OpenRaft(c raft.Config, machine raft.Machine, _ *state.Machine) (*raft.Node, error) {
	c.SegmentBytes = 4 << 20 // a WAL segment is preallocated
	node, err := raft.Open(c, machine)
	if err == nil {
		m.node.Store(node)
	}
	return node, err
}

// logTail keeps the latest log records. It is safe for concurrent use.
type logTail struct {
	mu      sync.Mutex
	records []string // under mu
}

const maxLogRecords = 200

func (l *logTail) Write(record []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.records = append(l.records, string(record))
	if len(l.records) > maxLogRecords {
		l.records = l.records[1:]
	}
	return len(record), nil
}

func (l *logTail) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.records, "")
}
