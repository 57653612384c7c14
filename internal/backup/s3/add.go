// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/objects"
)

// The suffixes of the empty marker objects that record the state of an upload; see the package
// comment.
const (
	mark         = ".part"
	verifiedMark = ".verified"
)

// listing has the objects of a bucket, by name.
type listing map[string]listed

type listed struct {
	objects.Info
	modified time.Time
}

func (l listing) has(name string) bool { return l[name].Name != "" }

func (l listing) incomplete(name string) bool { return l.has(name+mark) && !l.has(name+verifiedMark) }

// Add implements objects.Target. It needs the memory of one part. The error includes
// [archive.ErrUndeletable] if the remains of a failed upload must stay.
func (t target) Add(ctx context.Context, d objects.Draft) (objects.Info, error) {
	t.patient = true
	l, err := t.list(ctx, d.Prefix, "")
	if err != nil {
		return objects.Info{}, err
	}
	t.clean(ctx, l)
	added := objects.Info{Size: d.Size}
	for attempt, claimed := 0, false; !claimed; attempt++ {
		added.Name = d.Name(attempt)
		claimed, err = t.claim(ctx, l, added.Name)
		if err != nil {
			return added, err
		}
	}
	// Keys that may not read fail here, not after an upload that may have to stay.
	if err := t.Get(ctx, added.Name+mark, io.Discard); err != nil {
		return added, t.discard(ctx, added.Name, fmt.Errorf("read a new object back: %w", err))
	}
	put := func(from io.Reader) (err error) {
		added.Version, err = t.put(ctx, added.Name, from, d.Size)
		return err
	}
	if err := d.Transfer(put, func(to io.Writer) error { return t.Get(ctx, added.Name, to) }); err != nil {
		return added, t.discard(ctx, added.Name, err)
	}
	return added, t.unmark(ctx, added.Name)
}

// claim marks a name as incomplete, unless it is taken. Another member may have saved under
// it since l was listed, and the mark would hide that backup and get it deleted. So claim
// lists again. Not all servers support a conditional put.
func (t target) claim(ctx context.Context, l listing, name string) (claimed bool, err error) {
	if l.has(name) || l.has(name+mark) || l.has(name+verifiedMark) {
		return false, nil
	}
	if err := t.Put(ctx, name+mark, bytes.NewReader(nil), 0); err != nil {
		return false, err
	}
	l, err = t.list(ctx, name, "")
	if err == nil && !l.has(name) {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	return false, cmp.Or(err, t.unmark(ctx, name))
}

// unmark removes the mark of a backup, or overrides it if the keys cannot delete.
func (t target) unmark(ctx context.Context, name string) error {
	err := t.Remove(ctx, name+mark)
	if errors.Is(err, archive.ErrUndeletable) {
		return t.Put(ctx, name+verifiedMark, bytes.NewReader(nil), 0)
	}
	return err
}

// clean deletes what crashes have left, and the marks of verified backups. It stops at the
// first error, which keys that cannot delete always get; the next backup tries again.
func (t target) clean(ctx context.Context, l listing) {
	all := slices.Sorted(maps.Keys(l))
	for _, each := range all {
		name, is := strings.CutSuffix(each, mark)
		abandoned := is && l.incomplete(name) && time.Since(l[each].modified) > objects.AbandonedAfter
		if abandoned && t.removeIncomplete(ctx, name) != nil {
			break
		}
	}
	for _, each := range all {
		name, is := strings.CutSuffix(each, verifiedMark)
		if !is {
			continue
		}
		if t.Remove(ctx, name+mark) != nil || t.Remove(ctx, each) != nil {
			break
		}
	}
}

// removeIncomplete removes a backup, the mark last, unless another member has completed
// one of this name.
func (t target) removeIncomplete(ctx context.Context, name string) error {
	l, err := t.list(ctx, name, "")
	if err != nil || !l.incomplete(name) {
		return err
	}
	b := t.bucket
	aborting, w := newWatchdog(ctx, t.patient)
	defer w.stop()
	aborted := undeletable(b.client.RemoveIncompleteUpload(aborting, b.at.Bucket, b.at.key(name)))
	if err := cmp.Or(t.Remove(ctx, name), aborted); err != nil {
		return err
	}
	return t.Remove(ctx, name+mark)
}

// discard removes a backup that has failed, also when ctx is done, and returns the
// reason. What it cannot remove stays marked.
func (t target) discard(ctx context.Context, name string, why error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	switch err := t.removeIncomplete(ctx, name); {
	case errors.Is(err, archive.ErrUndeletable):
		return fmt.Errorf("%w; a part of the backup stays there: %w", why, archive.ErrUndeletable)
	case err != nil:
		return fmt.Errorf("%w; a part of the backup stays there for a day", why)
	}
	return why
}
