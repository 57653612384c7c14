// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	hraft "github.com/hashicorp/raft"
)

var everyBit = flag.Bool("every-bit", false, "flip each bit of the raft directory's used bytes, and one bit of each unused byte")

// The state has applied nothing, so it cannot tell that entries are missing.
func TestDirectory_IsRefusedOrWholeAfterAFlippedBit(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			d := smallDirectory(t, kind)
			want, err := d.content()
			if err != nil {
				t.Fatal(err)
			}
			files := d.files(t)
			for path, data := range files {
				if kind != logStores[0] && !strings.HasPrefix(path, logPath(&d.config)) {
					continue // the other files are the same with both stores
				}
				flips, refused := 0, 0
				for _, bit := range bitsToFlip(data) {
					flips++
					restoreFiles(t, files)
					if d.refusesFlip(t, path, data, bit, want) {
						refused++
					}
				}
				if strings.HasSuffix(path, ".sum") && refused > 0 {
					t.Errorf("%s: a corrupt checksum must lapse", path)
				}
				t.Logf("%s: %d of %d flips refused", filepath.Base(path), refused, flips)
			}
		})
	}
}

// restoreFiles undoes the writes of a start, after which a restored bolt file would
// have a lapsed checksum.
func restoreFiles(t *testing.T, files map[string][]byte) {
	t.Helper()
	for path, data := range files {
		if !bytes.Equal(read(t, path), data) {
			rewriteFile(t, path, data)
		}
	}
}

// rewriteFile does not truncate first, which makes some file systems flush the file.
func rewriteFile(t *testing.T, path string, data []byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt(data, 0)
		err = errors.Join(err, f.Truncate(int64(len(data))), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// bitsToFlip returns one bit of each byte, except in the long runs of zeros that
// fill pages and segments.
func bitsToFlip(data []byte) (bits []int) {
	for at := range data {
		used := len(bytes.Trim(data[max(at-12, 0):min(at+12, len(data))], "\x00")) > 0
		for bit := range 8 {
			if chosen := bit == (at+at/8)%8; chosen && used || *everyBit && (chosen || used) {
				bits = append(bits, 8*at+bit)
			}
		}
	}
	return bits
}

// storedDirectory is the raft directory of a stopped member.
type storedDirectory struct{ config Config }

// storedApplied is the index that its machine has applied.
const storedApplied = 1

// smallDirectory has a vote, a log whose end was replaced, and a snapshot.
func smallDirectory(t *testing.T, kind string) *storedDirectory {
	t.Helper()
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	d := &storedDirectory{config(t.TempDir())}
	d.config.LogStore, d.config.SegmentBytes = kind, 4096
	s, err := Open(d.config, 0, Hooks{})
	check(err)
	write := func(term uint64, indexes ...uint64) {
		var logs []*hraft.Log
		for _, index := range indexes {
			logs = append(logs, &hraft.Log{Index: index, Term: term, Type: hraft.LogNoop, Data: fmt.Appendf(nil, "entry %d", index)})
		}
		check(s.Log.StoreLogs(logs))
	}
	write(1, 1)
	write(1, 2, 3)
	check(s.Log.DeleteRange(3, 3))
	write(2, 3)
	write(2, 4, 5)
	write(2, 6)
	check(s.Snapshots.write(NewSnapshotMeta(1, 1, hraft.Configuration{}, 0)))
	check(s.Votes.SetUint64(keyTerm, 3), s.Votes.SetUint64(keyVoteTerm, 3), s.Votes.Set(keyVoteCandidate, []byte("candidate")), s.Close())
	return d
}

func (d *storedDirectory) files(t *testing.T) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	err := filepath.WalkDir(d.config.Dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			files[path] = read(t, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// content opens the directory as a start does, and describes what a member must
// not lose.
func (d *storedDirectory) content() (_ string, err error) {
	s, err := Open(d.config, storedApplied, Hooks{})
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	var b strings.Builder
	for _, key := range [][]byte{keyTerm, keyVoteTerm, keyVoteCandidate, keyMember} {
		value, err := s.Votes.Get(key)
		fmt.Fprintf(&b, "%s: %x %v\n", key, value, err)
	}
	snapshots, err := s.Snapshots.List()
	for _, m := range snapshots {
		fmt.Fprintf(&b, "snapshot: %+v\n", *m)
	}
	first, firstErr := s.Log.FirstIndex()
	last, lastErr := s.Log.LastIndex()
	fmt.Fprintln(&b, "log:", first, last, errors.Join(err, firstErr, lastErr))
	for index := uint64(storedApplied + 1); index <= last; index++ {
		var l hraft.Log
		err := s.Log.GetLog(index, &l)
		fmt.Fprintf(&b, "entry %d: %d %v %q %v\n", l.Index, l.Term, l.Type, l.Data, err)
	}
	return b.String(), nil
}

// refusesFlip opens the directory with one bit flipped in a file with the data.
func (d *storedDirectory) refusesFlip(t *testing.T, path string, data []byte, bit int, want string) bool {
	t.Helper()
	flip := func() {
		data[bit/8] ^= 1 << (bit % 8)
		rewriteFile(t, path, data)
	}
	flip()
	defer flip()
	got, err := d.content()
	switch where := fmt.Sprintf("bit %d of byte %d of %s", bit%8, bit/8, path); {
	case err == nil && got != want:
		t.Fatalf("%s: the member starts with\n%swant\n%s", where, got, want)
	case err != nil && !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrFormat):
		t.Fatalf("%s: %v is not ErrCorrupt", where, err)
	case err != nil && !bytes.Equal(read(t, path), data):
		t.Fatalf("%s: the refused file was changed", where)
	}
	return err != nil
}

func TestDirectory_RefusesAFlippedBitInTheNotesOfAnInstallation(t *testing.T) {
	d := smallDirectory(t, logStores[0])
	for _, name := range []string{installingFile, installedFile} {
		path, data := filepath.Join(d.config.Dir, name), encodeSnapshot(NewSnapshotMeta(1, 1, hraft.Configuration{}, 0))
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		for bit := range 8 * len(data) {
			d.refusesFlip(t, path, data, bit, "a refusal")
		}
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
}
