// SPDX-License-Identifier: Apache-2.0

package source

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/daemon/internal/chain"
	"github.com/cleatd/cleat/daemon/internal/packaged"
	"github.com/cleatd/cleat/internal/diskspace"
	"github.com/cleatd/cleat/internal/objects"
	"github.com/cleatd/cleat/state"
)

// callerStore reads as the caller, while Pebble writes as the service's user.
type callerStore struct{ objects.Store }

func (s callerStore) Get(ctx context.Context, name string, to io.Writer) error {
	return packaged.ThreadAsCaller(func() error { return s.Store.Get(ctx, name, to) })
}

func (p *place) listChains(ctx context.Context, store objects.Store) error {
	ids, err := chain.List(ctx, store, 0)
	if err != nil {
		return err
	}
	for _, id := range ids {
		c, err := chain.Open(ctx, callerStore{store}, id)
		if err != nil {
			return err
		}
		if c.Tip() == nil {
			continue
		}
		found := &candidate{name: id.String(), cluster: id.Cluster, end: c.End(), chain: c}
		if base, pieces := c.Newest().LastBase(); base != nil {
			found.size = base.Size + pieces
		}
		p.all = insert(p.all, found)
	}
	return nil
}

// start returns the first moment of a backup that its names show.
func (c *candidate) start() Moment {
	if c.isChain() {
		if oldest := c.chain.Oldest(); oldest != nil {
			return oldest.Moment
		}
	}
	return c.end
}

func hasChain(all []*candidate) bool { return slices.ContainsFunc(all, (*candidate).isChain) }

// covers reports whether c is a chain that has a moment between its ends.
func (c *candidate) covers(at Moment) bool {
	return c.isChain() && slices.ContainsFunc(c.chain.Ranges(), func(r chain.Range) bool {
		return !before(r.Last, at) && (at.Revision >= r.First.Revision || !at.Time.Before(r.First.Time))
	})
}

// replay returns the state of a chain at the moment as a snapshot.
func (p *place) replay(ctx context.Context, c *candidate) (s snapshot, reached Moment, err error) {
	s, err = p.build(2, func(f *os.File) error {
		var stream *backup.Stream
		reached, err = p.withState(ctx, c, p.At, func(from backup.Source) (err error) {
			stream, err = backup.NewStream(from)
			return err
		})
		if err != nil {
			return err
		}
		defer stream.Close() // it is only read
		p.Total.Add(stream.Size())
		_, err := io.Copy(io.MultiWriter(f, counter{p.Done}), stream)
		return err
	})
	return s, reached, err
}

// wantsEnd reports whether the request is for all that a chain has.
func (r *Request) wantsEnd(c *candidate) bool {
	return r.At == Moment{} || r.At.Time.After(c.end.Time)
}

// replayReserve stops a replay before Pebble finds the disk full. It is two memtables.
const replayReserve = 32 << 20

// withState replays a chain, and calls use with the result.
func (r *Request) withState(ctx context.Context, c *candidate, at Moment, use func(backup.Source) error) (Moment, error) {
	scratch, err := r.Scratch()
	if err != nil {
		return Moment{}, err
	}
	ctx, stop := interruptible(ctx)
	defer stop()
	dir := parent(scratch)
	free := func() (int64, error) { free, _, err := diskspace.Measure(dir); return free, err }
	pause := func() error {
		if n, err := free(); err == nil && n < replayReserve {
			return fmt.Errorf("%w in %s", backup.ErrNoSpace, dir)
		}
		return ctx.Err()
	}
	options := chain.Options{Dir: scratch, Identities: r.Identities, Done: r.Done, Total: r.Total, Pause: pause}
	reached, err := c.chain.Replay(ctx, at, options, func(m *state.Machine) error {
		view, err := m.View()
		if err != nil {
			return err
		}
		return errors.Join(use(backup.Source{View: view, Term: 1, Dir: dir, Free: free, Pause: ctx.Err}), view.Close())
	})
	if ctx.Err() != nil { // also if the replay has finished
		return reached, ctx.Err()
	}
	return reached, err
}
