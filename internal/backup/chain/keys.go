// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/cleatd/cleat/internal/backup/agefile"
)

// A restore needs a base and every piece after it, so one piece for the wrong recipients blocks
// all later moments. The names therefore tell for whom each object is encrypted. A writer sees
// from the listing what its own recipients can restore, and a reader tries its identities once
// for each set of recipients, before it replays anything.

// Keys are the age recipients to which objects are encrypted. With none, they are not.
type Keys []string

// Fingerprint tells sets of recipients apart. It is zero only for none.
func (k Keys) Fingerprint() uint32 {
	if len(k) == 0 {
		return 0
	}
	sum := sha256.Sum256([]byte(strings.Join(slices.Sorted(slices.Values(k)), ",")))
	return binary.BigEndian.Uint32(sum[:]) | 1
}

// IsFor reports whether the recipients with a fingerprint can read o. An encrypted piece that
// names no recipients, as earlier versions write it, is presumed to have those of its base.
func (o *Object) IsFor(fingerprint uint32) bool { return o.Keys == 0 || o.Keys == fingerprint }

// NewestFor returns the last object of the newest range that the recipients can restore, or nil.
func (c *Chain) NewestFor(k Keys) *Object {
	fingerprint := k.Fingerprint()
	return c.Newest().lastRestorable(func(o *Object) bool { return o.IsFor(fingerprint) })
}

// lastRestorable returns o or its closest predecessor whose state follows from a readable base
// and readable pieces, or nil. Other bases in between are not needed.
func (o *Object) lastRestorable(readable func(*Object) bool) (last *Object) {
	for ; o != nil; o = o.previous {
		last = cmp.Or(last, o)
		switch {
		case !o.Base && !readable(o):
			last = nil
		case o.Base && readable(o):
			return last
		}
	}
	return nil
}

// awaitedBase returns the lowest index at which a base for o's recipients may still appear. That
// is o's own, unless o needs an object for other recipients.
func (o *Object) awaitedBase() uint64 {
	for p := o; p != nil; p = p.previous {
		if !p.IsFor(o.Keys) && o.Keys != 0 {
			return p.To.Index
		} else if p.Base {
			break
		}
	}
	return o.To.Index
}

// probe finds out which objects some identities decrypt.
type probe struct {
	*Chain
	identities []age.Identity
	refusals   map[uint32]error // of pieces, by fingerprint; nil: they fit
}

// headerBytes is above an age header with a hundred recipients.
const headerBytes = 256 << 10

// refusal returns an [agefile.ErrIdentity] if no identity fits o. It leaves other failures to
// the replay. Of a base it reads only the header, which may be corrupt, so each is tried alone.
func (p *probe) refusal(ctx context.Context, o *Object) error {
	if refusal, known := p.refusals[o.Keys]; known && !o.Base || o.Keys == 0 {
		return refusal
	}
	var stored bytes.Buffer
	if o.Base {
		_ = p.store.Get(ctx, p.path(o.Name()), &prefixWriter{&stored}) // it fails after the header
	} else if o.Size > maxPieceBytes || p.fetch(ctx, o, Options{}, &stored) != nil {
		return nil
	}
	_, err := agefile.Decrypt(&stored, p.identities)
	if err != nil && !errors.Is(err, agefile.ErrIdentity) {
		return nil
	}
	if !o.Base {
		p.refusals[o.Keys] = err
	}
	return err
}

type prefixWriter struct{ to *bytes.Buffer }

func (w *prefixWriter) Write(b []byte) (int, error) {
	w.to.Write(b)
	if w.to.Len() >= headerBytes {
		return len(b), io.ErrShortWrite
	}
	return len(b), nil
}

// check returns an error unless the identities decrypt what a moment of the path needs.
func (p *probe) check(ctx context.Context, path []*Object, at Moment) error {
	end := path[len(path)-1]
	if i := slices.IndexFunc(path, at.within); i >= 0 {
		end = path[i]
		for _, o := range path[i:] { // a later base may have the same revision
			if o.Base && at.reaches(o) && p.refusal(ctx, o) == nil {
				end = o
			}
		}
	}
	var refused error // the newest one
	readable := func(o *Object) bool {
		err := p.refusal(ctx, o)
		if err != nil && refused == nil {
			refused = fmt.Errorf("%s: %w", p.path(o.Name()), err)
		}
		return err == nil
	}
	last := end.lastRestorable(func(o *Object) bool { return (!o.Base || at.reaches(o)) && readable(o) })
	if last == end {
		return nil
	}
	for _, other := range slices.Backward(p.paths()) {
		if last == nil { // then any moment helps, even a later one
			last = other[len(other)-1].lastRestorable(readable)
		}
	}
	if last == nil {
		return refused
	}
	return withLatest(refused, last.Moment)
}
