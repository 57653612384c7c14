// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// stallingContext blocks a goroutine that cancels a child context until resume is closed.
type stallingContext struct {
	context.Context
	resume chan struct{}
}

// Value hides the embedded context, so that children register with AfterFunc.
func (stallingContext) Value(any) any { return nil }

func (c stallingContext) AfterFunc(f func()) func() bool {
	stop := context.AfterFunc(c.Context, f)
	return func() bool {
		<-c.resume
		return stop()
	}
}

func TestKeepLeases_WaitsForItsGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, err := kv.Open(kv.Options{Dir: t.TempDir()})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		registry := prometheus.NewRegistry()
		table, err := lease.Load(state.LeaseReader(store), registry)
		if err != nil {
			t.Fatal(err)
		}
		m := &leaseKeeper{
			Machine: state.New(state.Config{Store: store, Leases: table, Logger: slog.New(slog.DiscardHandler)}),
			Keeper:  lease.NewKeeper(table, lease.KeeperOptions{Registerer: registry}),
		}
		m.Machine.Apply([]state.Entry{{Index: 1, Term: 1, Commands: [][]byte{
			state.MemberSetCommand(cluster.Root, state.Member{ID: 1, Name: "one", Format: state.Format}),
			state.FormatCommand(state.Format),
		}}})
		ctx, cancel := context.WithCancel(t.Context())
		resume, returned := make(chan struct{}), make(chan error, 1)
		go func() { returned <- m.keepLeases(stallingContext{ctx, resume}, 1) }()
		synctest.Wait()
		m.Machine.Apply([]state.Entry{{Index: 2, Term: 1, Commands: [][]byte{state.FollowCommand(42)}}})
		synctest.Wait() // the goroutine stops the keeper, and stalls
		cancel()
		synctest.Wait()
		if len(returned) > 0 {
			t.Error("keepLeases returned before its goroutine")
		}
		close(resume)
		<-returned
	})
}
