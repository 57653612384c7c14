// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/cleatd/cleat/internal/backup/agefile"
)

// windowBytes is how far back the compression looks, and so bounds the memory of both sides.
const windowBytes = 1 << 20

// pack compresses and encrypts content, and sets o's hash.
func (k Keys) pack(o *Object, to io.Writer, content io.WriterTo) error {
	recipients, err := agefile.ParseRecipients(k)
	if err != nil {
		return err
	}
	sum, finish := sha256.New(), func() error { return nil }
	to = io.MultiWriter(to, sum)
	if len(k) > 0 {
		encrypted, err := age.Encrypt(to, recipients...)
		if err != nil {
			return err
		}
		to, finish = encrypted, encrypted.Close
	}
	goroutines := 1
	if o.Base { // it is compressed while the store is read
		goroutines = 2
	}
	compressed, err := zstd.NewWriter(to,
		zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithWindowSize(windowBytes),
		zstd.WithEncoderConcurrency(goroutines))
	if err != nil {
		return err
	}
	_, err = content.WriteTo(compressed)
	if err = cmp.Or(err, compressed.Close()); err != nil {
		return err
	}
	err = finish()
	copy(o.hash[:], sum.Sum(nil))
	return err
}

// WritePiece stores a piece and reads it back. o must have its positions and its moment;
// the recipients become a part of o.To.
func (c *Chain) WritePiece(ctx context.Context, o *Object, p *Piece, k Keys) error {
	var packed bytes.Buffer
	if err := k.pack(o, &packed, bytes.NewReader(p.encode())); err != nil {
		return err
	}
	o.Encrypted, o.Time, o.Size = len(k) > 0, wholeSecond(o.Time), int64(packed.Len())
	o.Keys, o.To.Keys = k.Fingerprint(), k.Fingerprint()
	if err := c.store.Put(ctx, c.path(o.Name()), bytes.NewReader(packed.Bytes()), o.Size); err != nil {
		return err
	}
	err := c.fetch(ctx, o, Options{}, nil)
	if errors.Is(err, errCorrupt) { // others would build on it
		err = errors.Join(err, c.store.Remove(ctx, c.path(o.Name())))
	}
	if err != nil {
		return fmt.Errorf("read a new piece back: %w", err)
	}
	return nil
}

func wholeSecond(t time.Time) time.Time { return t.Add(time.Second - 1).Truncate(time.Second).UTC() }

// WriteBase streams a checkpoint into the store, reads it back, and then marks it as complete.
// o must have To, its moment and its uptime, and an estimate of its size. It uses nothing of c
// that Refresh changes.
func (c *Chain) WriteBase(ctx context.Context, o *Object, checkpoint io.WriterTo, k Keys, pause func() error) error {
	o.Base, o.From, o.Time, o.random = true, o.To, wholeSecond(o.Time), rand.Uint64()
	o.Encrypted, o.Keys = len(k) > 0, k.Fingerprint()
	r, w := io.Pipe()
	name, packed, sent := c.path(o.Name()), make(chan error, 1), &meter{to: w, Pause: pause}
	go func() {
		err := k.pack(o, sent, checkpoint)
		w.CloseWithError(err)
		packed <- err
	}()
	err := c.store.Put(ctx, name, r, o.Size)
	r.CloseWithError(err)
	if err = cmp.Or(<-packed, err); err != nil {
		return err
	}
	o.Size = sent.bytes
	if err := c.fetch(ctx, o, Options{Pause: pause}, nil); err != nil {
		return errors.Join(fmt.Errorf("read a new base back: %w", err), c.store.Remove(ctx, name))
	}
	err = c.store.Put(ctx, c.path(o.marker()), bytes.NewReader(nil), 0)
	if err != nil && c.store.Remove(ctx, c.path(o.marker())) == nil { // it may exist despite the error
		_ = c.store.Remove(ctx, name) // or else Prune does, after the next base
	}
	return err
}
