// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// ErrOtherHistory means that a snapshot is not a later state of the store.
var ErrOtherHistory = errors.New("the source's snapshot has another history than this cluster")

// Sizes at which Replay begins the next command.
const (
	replayBytes  = 1 << 20
	replayLeases = 10_000
)

// Replay brings a cluster to the state of a snapshot, which Check has accepted. The
// cluster follows the one of the snapshot, and its store is at an earlier revision, or
// empty. propose carries out a command; Replay returns its error.
//
// It fails with [ErrOtherHistory] before the first command if the snapshot contradicts the store.
func Replay(s *file.Reader, f Contents, store *kv.Store, propose func(command []byte) error) error {
	if err := checkHistory(s, min(store.Revision(), f.Revision), store); err != nil {
		return err
	}
	if hasGap(f, store) {
		if err := propose(state.OpenGapCommand()); err != nil {
			return err
		}
	}
	if err := propose(state.ReplayRulesCommand(f.Auth)); err != nil {
		return err
	}
	for part := range slices.Chunk(f.Leases, replayLeases) { // before their keys
		if err := propose(state.ReplayLeasesCommand(part, nil)); err != nil {
			return err
		}
	}
	from := store.Revision()
	lost, err := lostDeletions(s, f.Compacted, store)
	if err != nil {
		return err
	}
	next := changeBatch{revision: from, propose: propose, command: state.ReplayCommand}
	gap := from > 1 && hasGap(f, store) // watchers would miss what the source has compacted
	if gap {
		next.command = state.PartialReplayCommand
		// A compaction at from+1 cancels no watcher. And after an interruption just
		// before the compact revision, the source would accept a watch in place of the
		// rest, which has the lost deletions.
		next.unsplit = []int64{from + 1, f.Compacted - 1}
	}
	closeGap := func() error {
		for _, c := range lost {
			if err := next.add(c); err != nil {
				return err
			}
		}
		if err := next.flush(); err != nil {
			return err
		}
		gap, next.revision, next.command = false, f.Compacted, state.ReplayCommand
		return propose(state.CompactReplayCommand(f.Compacted))
	}
	err = eachChange(s, func(c kv.Change) error {
		if gap && c.Main > f.Compacted {
			if err := closeGap(); err != nil {
				return err
			}
		}
		if c.Main <= from {
			return nil
		}
		return next.add(c)
	})
	if err == nil && gap {
		err = closeGap()
	}
	if err == nil {
		err = next.flush()
	}
	if err != nil || f.Compacted < 0 {
		return err
	}
	return propose(state.CompactReplayCommand(f.Compacted))
}

// CheckBump fails with [ErrOtherHistory] if the source has begun a new history since the store's
// revision, and lacks keys of the store. [Replay] would take the keys that the source has lost for
// deleted ones, and delete their last copy.
//
// The source's lineage cannot rule that out. etcd has none, and keeps its cluster ID through a
// restore. A recovery may have applied entries that were never committed, in place of those that
// the store has under the same revisions.
func CheckBump(s *file.Reader, f Contents, store *kv.Store) error {
	if f.Bumped <= store.Revision() {
		return nil
	}
	lost, err := lostDeletions(s, f.Compacted, store)
	if err != nil || len(lost) == 0 {
		return err
	}
	return fmt.Errorf("%w: it was restored or recovered at the raised revision %d, and lacks keys such as %q",
		ErrOtherHistory, f.Bumped, lost[0].Key)
}

// checkHistory requires that the snapshot's newest version of each key up to a revision is
// the store's. It says nothing about versions that the source has compacted.
func checkHistory(s *file.Reader, revision int64, store *kv.Store) error {
	if revision <= 1 || revision < store.Compacted() {
		return nil
	}
	differing := map[string]bool{}
	err := eachChange(s, func(c kv.Change) error {
		if c.Main > revision || len(c.Key) == 0 {
			return nil
		}
		delete(differing, string(c.Key))
		if c.Deleted {
			return nil
		}
		here, err := store.Range(kv.Range{Key: c.Key}, kv.ReadOptions{Revision: revision})
		if err != nil {
			return err
		}
		sameRevision := len(here.Records) > 0 && here.Records[0].ModRevision() == c.Main
		if !sameRevision || !bytes.Equal(here.Records[0].Value(), c.Record.Value()) {
			differing[string(c.Key)] = true
		}
		return nil
	})
	if err == nil && len(differing) > 0 {
		return fmt.Errorf("%w up to revision %d", ErrOtherHistory, revision)
	}
	return err
}

// lostDeletions returns deletions that the source has compacted before the store had
// them, as changes of the compact revision. HashKV does not count those.
func lostDeletions(s *file.Reader, compacted int64, store *kv.Store) (lost []kv.Change, err error) {
	if store.Revision() == 1 || store.Revision() >= compacted {
		return nil, nil
	}
	alive := map[string]bool{} // at the compact revision
	err = eachChange(s, func(c kv.Change) error {
		if c.Main <= compacted && c.Deleted {
			delete(alive, string(c.Key))
		} else if c.Main <= compacted {
			alive[string(c.Key)] = true
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	allKeys := kv.Range{Key: []byte{0}, End: []byte{0}}
	err = store.Stream(allKeys, kv.ReadOptions{KeysOnly: true}, func(r kv.Result) error {
		for _, record := range r.Records {
			if key := record.Key(); !alive[string(key)] {
				lost = append(lost, kv.Change{
					Main:    compacted,
					Sub:     lostSub + uint32(len(lost)),
					Deleted: true,
					Key:     slices.Clone(key),
				})
			}
		}
		return nil
	})
	return lost, err
}

// lostSub is the first sub-revision of lost deletions, after all others.
const lostSub = 1 << 31

// changeBatch collects changes for one command.
type changeBatch struct {
	revision int64 // of the cluster
	changes  []kv.Change
	bytes    int
	unsplit  []int64 // revisions at which only flush ends a command
	command  func(after int64, changes []kv.Change) []byte
	propose  func(command []byte) error
}

func (b *changeBatch) add(c kv.Change) error {
	n := len(b.changes)
	full := b.bytes >= replayBytes
	if full && b.changes[n-1].Main != c.Main && !slices.Contains(b.unsplit, b.changes[n-1].Main) {
		if err := b.flush(); err != nil {
			return err
		}
	}
	c.Key, c.Record = slices.Clone(c.Key), slices.Clone(c.Record) // valid only during the call
	b.changes, b.bytes = append(b.changes, c), b.bytes+len(c.Key)+len(c.Record)
	return nil
}

func (b *changeBatch) flush() error {
	if len(b.changes) == 0 {
		return nil
	}
	if err := b.propose(b.command(b.revision, b.changes)); err != nil {
		return err
	}
	b.revision, b.changes, b.bytes = b.changes[len(b.changes)-1].Main, nil, 0
	return nil
}

// ReplayEventsCommand returns the command that repeats events of a watch of all keys,
// each an encoded [mvccpb.Event]. The cluster must be at the revision after. The error
// is [file.ErrDamaged].
func ReplayEventsCommand(after int64, events [][]byte) ([]byte, error) {
	changes := make([]kv.Change, len(events))
	for i, raw := range events {
		var e mvccpb.Event
		if err := proto.Unmarshal(raw, &e); err != nil || len(e.GetKv().GetKey()) == 0 {
			return nil, fmt.Errorf("%w: event %d of %d", file.ErrDamaged, i+1, len(events))
		}
		r := e.GetKv()
		changes[i] = kv.Change{Main: r.GetModRevision(), Key: r.GetKey(), Deleted: e.GetType() == mvccpb.Event_DELETE}
		if !changes[i].Deleted {
			changes[i].Record = kv.NewRecord(r.GetKey(), r.GetValue(),
				r.GetCreateRevision(), r.GetModRevision(), r.GetVersion(), r.GetLease())
		}
		switch {
		case i == 0:
		case changes[i-1].Main == changes[i].Main:
			changes[i].Sub = changes[i-1].Sub + 1
		case changes[i-1].Main > changes[i].Main:
			return nil, fmt.Errorf("%w: revision %d after %d", file.ErrDamaged, changes[i].Main, changes[i-1].Main)
		}
	}
	return state.ReplayCommand(after, changes), nil
}
