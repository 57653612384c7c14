// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// scratch is the state that a replay builds.
type scratch struct {
	*state.Machine
	chain  *Chain
	failed error // of the machine
}

// withScratch calls use with an empty state. If its disk fails, it leaves goroutines behind,
// because Pebble may be blocked.
func (c *Chain) withScratch(ctx context.Context, dir string, use func(context.Context, *scratch) error) error {
	if err := cmp.Or(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done, quiet := make(chan error, 2), slog.New(slog.DiscardHandler)
	store, err := kv.Open(kv.Options{
		Dir:              dir,
		CacheBytes:       32 << 20,
		MemtableBytes:    16 << 20,
		RecordCacheBytes: 16 << 20,
		EventCacheBytes:  1 << 20,
		OpenFiles:        100,
		Logger:           quiet,
		Fatal:            func(err error) { done <- fmt.Errorf("replay in %s: %w", dir, err) },
	})
	if err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	go func() {
		leases, err := lease.Load(state.LeaseReader(store), nil)
		if s := (&scratch{chain: c}); err == nil {
			s.Machine = state.New(state.Config{
				Store:  store,
				Leases: leases,
				Logger: quiet,
				Fatal:  func(err error) { s.failed = err },
			})
			err = use(ctx, s)
		}
		done <- cmp.Or(err, store.Close())
	}()
	return errors.Join(<-done, os.RemoveAll(dir))
}

// load replaces the state by a base.
func (s *scratch) load(ctx context.Context, base *Object, o Options) error {
	var prepared *state.PreparedRestore
	err := s.chain.readBase(ctx, base, o, func(r io.Reader) (err error) {
		prepared, err = s.PrepareRestore(r)
		return err
	})
	if prepared != nil {
		defer prepared.Close() // the directory is deleted anyway
	}
	if err == nil {
		err = prepared.Install()
	}
	if err != nil {
		return err
	}
	cluster, err := s.Cluster()
	head := s.Head()
	matchesBase := cluster == s.chain.Cluster && head.Index == base.To.Index && head.Revision == base.Revision
	if err == nil && !matchesBase {
		return s.chain.broken(base, errMisplaced)
	}
	return err
}

var (
	errMisplaced = errors.New("it does not fit the objects before it")
	errDiffers   = errors.New("its replay gives another state than the cluster had")
)

// check fails unless a piece continues the history with that digest.
func (s *scratch) check(o *Object, p Piece, digest uint32) error {
	after := digest
	for _, e := range p.Entries {
		after = state.DigestAfter(after, e.Commands)
	}
	if p.Before != digest || p.After != after {
		return s.chain.broken(o, errMisplaced)
	}
	return nil
}

// checkApplied fails unless the state is what the cluster had after a piece.
func (s *scratch) checkApplied(o *Object, p Piece) error {
	if head := s.Head(); s.failed == nil && (head.Digest != p.After || p.Revision != 0 && head.Revision != p.Revision) {
		return s.chain.broken(o, errDiffers)
	}
	return s.failed
}
