// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/cleatd/cleat/daemon/systemd"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/objects"
	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/internal/state"
)

// readerStore reads with [systemd.AsReader], while Pebble writes as the service's user.
type readerStore struct{ objects.Store }

func (s readerStore) List(ctx context.Context, prefix, after string) (found []objects.Info, err error) {
	err = systemd.AsReader(func() (err error) {
		found, err = s.Store.List(ctx, prefix, after)
		return err
	})
	return found, err
}

// Get can be repeated after a denial, which comes before the first byte.
func (s readerStore) Get(ctx context.Context, name string, to io.Writer) error {
	return systemd.AsReader(func() error { return s.Store.Get(ctx, name, to) })
}

// replay returns the state of a chain at the requested moment as a snapshot.
func (r *SourceRequest) replay(ctx context.Context, c *candidate) (s snapshot, reached Moment, err error) {
	s, err = r.buildSnapshot(resultReads, func(f *os.File) (err error) {
		var stream *backup.Stream
		reached, err = r.withReplayedState(ctx, c, func(from backup.Source) (err error) {
			stream, err = backup.NewStream(from)
			return err
		})
		if err != nil {
			return err
		}
		defer stream.Close() // it is only read
		r.Total.Add(stream.Size())
		_, err = io.Copy(io.MultiWriter(f, counter{r.Done}), stream)
		return err
	})
	return s, reached, err
}

// replayReserve stops a replay before Pebble finds the disk full. It is two memtables.
const replayReserve = 32 << 20

// withReplayedState replays a chain into a scratch store, and calls use with the state at the
// requested moment. It returns the moment that the replay has reached.
func (r *SourceRequest) withReplayedState(
	ctx context.Context, c *candidate, use func(backup.Source) error,
) (Moment, error) {
	scratch, err := r.Scratch()
	if err != nil {
		return Moment{}, err
	}
	ctx, stop := interruptible(ctx)
	defer stop()
	dir := parentDir(scratch)
	freeSpace := func() (int64, error) {
		free, _, err := filesystem.Space(dir)
		return free, err
	}
	mayContinue := func() error {
		free, err := freeSpace()
		if err == nil && free < replayReserve {
			return fmt.Errorf("%w in %s", backup.ErrNoSpace, dir)
		}
		return ctx.Err()
	}
	options := chain.Options{
		Dir:        scratch,
		Identities: r.Identities,
		Done:       r.Done,
		Total:      r.Total,
		Pause:      mayContinue,
	}
	reached, err := c.chain.Replay(ctx, r.At, options, func(m *state.Machine) error {
		view, err := m.View()
		if err != nil {
			return err
		}
		err = use(backup.Source{
			View:  view,
			Term:  1,
			Dir:   dir,
			Free:  freeSpace,
			Pause: ctx.Err,
		})
		return errors.Join(err, view.Close())
	})
	if ctx.Err() != nil { // a signal counts even if the replay has finished
		return reached, ctx.Err()
	}
	return reached, err
}
