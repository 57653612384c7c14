// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/state"
)

// compressedState has 40 MB of values in a little more than a sort keeps in memory.
func compressedState(t *testing.T) *testState {
	s, random, part := newTestState(t), rand.NewChaCha8([32]byte{}), make([]byte, 25_000)
	s.apply(state.MemberSetCommand(root, state.Member{ID: 1, Name: "one", Format: state.Format}), state.FormatCommand(state.Format))
	for i := range 400 {
		_, _ = random.Read(part) // never fails
		s.apply(state.Compress(state.PutCommand(root, &pb.PutRequest{Key: fmt.Append(nil, i), Value: bytes.Repeat(part, 4)})))
	}
	return s
}

func (s *testState) stream(free int64) (*Stream, error) {
	view, err := s.machine.View()
	if err != nil {
		return nil, err
	}
	defer view.Close()
	return NewStream(Source{View: view, Dir: s.t.TempDir(), Free: func() (int64, error) { return free, nil }, Pause: onward})
}

func TestStream_NeedsSpaceOnlyForStoredValues(t *testing.T) {
	s := compressedState(t)
	if _, err := s.stream(9 << 20); !errors.Is(err, ErrNoSpace) {
		t.Errorf("with too little space: %v", err)
	}
	stream, err := s.stream(12 << 20)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	if n, err := io.Copy(io.Discard, stream); err != nil || n != stream.Size() || n < 40e6 {
		t.Errorf("read %d of %d bytes: %v", n, stream.Size(), err)
	}
	compareStatesAt(t, s, restored(t, s.save(), 0), s.store.Revision()/2, s.store.Revision())
}

// A reader must not take a failure for the end, and add a valid checksum.
func TestStream_FailsIfItsTemporaryFileChanges(t *testing.T) {
	s := newTestState(t)
	for i := range 100 {
		s.put(fmt.Sprintf("%03d", i), strings.Repeat("v", 100_000), 0)
	}
	for name, corruption := range map[string]func(f *os.File, size int64) error{
		"truncated": func(f *os.File, size int64) error { return f.Truncate(size - 10) },
		"wrong length": func(f *os.File, size int64) error {
			_, err := f.WriteAt(bytes.Repeat([]byte{0xff, 0xff, 0xff, 0x7f}, 50_000), size-200_000)
			return err
		},
		"flipped": func(f *os.File, size int64) error {
			_, err := f.WriteAt([]byte("w"), size-10)
			return err
		},
	} {
		stream, err := s.stream(1 << 30)
		if err != nil {
			t.Fatal(err)
		}
		if err := corruption(stream.content.keys.file, stream.content.keys.size); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(stream, make([]byte, stream.Size())); err == nil || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
			t.Errorf("%s: %v", name, err)
		}
		if err := stream.Close(); err != nil {
			t.Error(err)
		}
	}
}
