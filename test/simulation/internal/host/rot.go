// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
)

// Part is a part of a file, without the zeros at its end.
type Part int

// Headers, footers and last writes have checks of their own.
const (
	Anywhere Part = iota
	Head
	Tail
)

// edgeBytes is the size of a file's head and tail.
const edgeBytes = 64

// Rot is RotIn for a random part.
func (d *Disk) Rot(matches func(path string) bool) (path string, offset int) {
	return d.RotIn([]Part{Anywhere, Anywhere, Anywhere, Head, Tail}[rand.IntN(5)], matches)
}

// RotIn flips a synced bit in a file whose path matches, and returns its place. The path
// is empty if no file matches.
func (d *Disk) RotIn(part Part, matches func(path string) bool) (path string, offset int) {
	used := func(e entry) []byte { return bytes.TrimRight(e.synced, "\x00") }
	files := slices.DeleteFunc(d.list(), func(e entry) bool { return !matches(e.path) || len(used(e)) == 0 })
	if len(files) == 0 {
		return "", 0
	}
	e := files[rand.IntN(len(files))]
	from, to := 0, len(used(e))
	switch part {
	case Head:
		to = min(to, edgeBytes)
	case Tail:
		from = max(0, to-edgeBytes)
	}
	for range 1000 { // unused space is all zeros
		offset = from + rand.IntN(to-from)
		if e.synced[offset] != 0 {
			break
		}
	}
	if rand.IntN(4) == 0 { // numbers have zeros, too
		offset = min(max(from, offset-4+rand.IntN(9)), to-1)
	}
	d.flip(e, offset, 1<<rand.IntN(8))
	return e.path, offset
}

// RotWithin flips a bit of some synced data in a file whose path matches. It returns nil
// if no such file has the data. Undo flips the bit back, if the file still exists.
func (d *Disk) RotWithin(data []byte, matches func(path string) bool) (undo func()) {
	for _, e := range d.list() {
		at := bytes.Index(e.synced, data)
		if at < 0 || !matches(e.path) {
			continue
		}
		offset, bit := at+rand.IntN(len(data)), byte(1)<<rand.IntN(8)
		d.flip(e, offset, bit)
		return func() {
			for _, now := range d.list() {
				if now.path == e.path && offset < len(now.synced) {
					d.flip(now, offset, bit)
				}
			}
		}
	}
	return nil
}

func (d *Disk) flip(e entry, offset int, bit byte) {
	e.synced[offset] ^= bit
	f, err := os.OpenFile(filepath.Join(d.Dir, e.path), os.O_RDWR, 0)
	must(err)
	defer f.Close()
	var b [1]byte
	if _, err := f.ReadAt(b[:], int64(offset)); err == nil { // else the file was truncated since its sync
		b[0] ^= bit
		_, err = f.WriteAt(b[:], int64(offset))
		must(err)
	}
}
