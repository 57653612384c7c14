// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/cleatd/cleat/internal/durable"
)

const (
	// File has the keys, in the store's directory.
	File = "cluster.key"
	// lockFile exists there while an administrator has locked the CA at this member.
	lockFile = "ca.locked"
)

// Store is the cluster keys of a member, in memory and on disk. A change reaches
// the disk first. It is safe for concurrent use.
type Store struct {
	dir        string
	credential string // file of the systemd credential; "": none

	mu    sync.Mutex                 // held during a change
	state atomic.Pointer[storeState] // never nil; written under mu
}

// storeState is the loaded keys, or why there are none. It never changes.
type storeState struct {
	ring       Ring
	credential Ring  // those that systemd provides
	plainFile  bool  // keys of the credential are in File as well
	locked     bool  // by an administrator
	err        error // nil if there are keys
}

// OpenStore loads the keys from dir and from the credential's file, unless that is "".
// Missing keys are not an error.
func OpenStore(dir, credential string) (*Store, error) {
	s := &Store{dir: dir, credential: credential}
	_, err := os.Stat(s.lockPath())
	if err == nil {
		s.state.Store(lockedState())
		return s, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	s.state.Store(s.load())
	return s, nil
}

func (s *Store) lockPath() string { return filepath.Join(s.dir, lockFile) }

func lockedState() *storeState {
	return &storeState{locked: true, err: fmt.Errorf("%w: an administrator has locked it (cleatctl ca lock)", ErrLocked)}
}

func (s *Store) load() *storeState {
	h, err := s.readKeys()
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return &storeState{err: fmt.Errorf("%w: %s does not exist", ErrClusterKey, s.keyPath())}
	case err != nil:
		return &storeState{err: err}
	}
	return &h
}

// Ring returns the keys.
func (s *Store) Ring() Ring { return s.state.Load().ring }

// Keys returns the keys, or why there are none.
func (s *Store) Keys() (Ring, error) {
	h := s.state.Load()
	return h.ring, h.err
}

// PlainFile returns the path of File, and whether it has keys of the credential in
// plain text.
func (s *Store) PlainFile() (path string, plain bool) { return s.keyPath(), s.state.Load().plainFile }

// LoadOrCreate returns the key for a new CA, and creates it if there is none. It
// never replaces an existing key, which may be in use.
func (s *Store) LoadOrCreate() (Key, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.state.Load()
	if h.locked {
		return Key{}, h.err
	}
	h = s.load()
	if h.err == nil {
		s.state.Store(h)
		return h.ring[0], nil
	}
	if _, err := os.Stat(s.keyPath()); !errors.Is(err, fs.ErrNotExist) || s.credential != "" {
		return Key{}, h.err
	}
	k, err := generate()
	if err != nil {
		return k, err
	}
	return k, s.saveLocked(Ring{k}, nil)
}

// saveLocked writes the ring to the disk, then to memory.
func (s *Store) saveLocked(r, credential Ring) error {
	if err := s.writeKeys(r, credential); err != nil {
		return err
	}
	s.state.Store(&storeState{ring: r, credential: credential})
	return nil
}

// Add rewrites File with further keys, and without the credential's. It fails while the
// CA is locked.
func (s *Store) Add(keys ...Key) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.state.Load()
	if h.err != nil {
		return h.err
	}
	return s.saveLocked(h.ring.with(keys...), h.credential)
}

// retain deletes all keys but those with the ids in keep. The credential's keys
// stay, and nothing changes if none is to stay.
func (s *Store) retain(keep ...string) (dropped int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.state.Load()
	left := h.ring.only(keep...)
	if h.err != nil || len(left) == 0 {
		return 0, nil
	}
	left = left.with(h.credential...)
	dropped = len(h.ring) - len(left)
	if dropped == 0 {
		return 0, nil
	}
	return dropped, s.saveLocked(left, h.credential)
}

// lock makes the keys unavailable until unlock is called, also after a restart, and
// deletes them from File if remove is true.
func (s *Store) lock(remove bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := durable.WriteFile(s.lockPath(), nil); err != nil {
		return err
	}
	s.state.Store(lockedState())
	if !remove {
		return nil
	}
	return durable.Remove(s.keyPath())
}

// unlock loads the keys from the disk and saves the given ones. Nothing changes if
// fits, which checks the resulting ring, fails.
func (s *Store) unlock(given Ring, fits func(Ring) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.load()
	if h.err != nil && len(given) == 0 {
		return h.err
	}
	// Given keys replace a file that cannot be read.
	ring := h.ring.with(given...)
	if err := fits(ring); err != nil {
		return err
	}
	plainFile := h.plainFile
	if len(given) > 0 {
		if err := s.writeKeys(ring, h.credential); err != nil {
			return err
		}
		plainFile = false
	}
	if err := durable.Remove(s.lockPath()); err != nil {
		return err
	}
	s.state.Store(&storeState{ring: ring, credential: h.credential, plainFile: plainFile})
	return nil
}

// readKeys loads the keys from the credential and from File. The error is
// fs.ErrNotExist if there are none, or one of Decode.
func (s *Store) readKeys() (storeState, error) {
	var h storeState
	var err error
	h.credential, err = readCredential(s.credential)
	if err != nil {
		return h, err
	}
	path := s.keyPath()
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) && len(h.credential) > 0 {
		h.ring = h.credential
		return h, nil
	}
	if err != nil {
		return h, err
	}
	defer clear(text)
	more, err := Decode(text, h.credential)
	if len(h.credential) > 0 && errors.As(err, new(otherKeyError)) {
		// The credential was replaced, and the one before it sealed this file. Whether
		// the new one is enough shows when it opens the CA.
		more, err = nil, nil
	}
	if err != nil {
		return h, fmt.Errorf("%s: %w", path, err)
	}
	h.ring = h.credential.with(more...)
	h.plainFile = len(h.credential) > 0 && bytes.Contains(text, []byte("BEGIN "+clusterKeyType))
	return h, nil
}

// readCredential returns no keys if path is "".
func readCredential(path string) (Ring, error) {
	if path == "" {
		return nil, nil
	}
	var r Ring
	text, err := os.ReadFile(path)
	if err == nil {
		r, err = Decode(text, nil)
	}
	clear(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}

func (s *Store) keyPath() string { return filepath.Join(s.dir, File) }

// writeKeys replaces the keys in File. Keys of the credential are left out.
func (s *Store) writeKeys(r, credential Ring) error {
	text := r.Encode(credential)
	defer clear(text)
	if len(text) == 0 {
		return durable.Remove(s.keyPath())
	}
	if err := durable.WriteFile(s.keyPath(), text); err != nil {
		return fmt.Errorf("save the cluster key: %w", err)
	}
	return nil
}

// Install saves the keys that a joining member received in dir, except those that the
// credential's file provides.
func Install(dir, credentialFile string, text []byte) error {
	ring, err := Decode(text, nil)
	if err != nil {
		return err
	}
	credential, err := readCredential(credentialFile)
	if err != nil {
		return err
	}
	if len(credential) > 0 {
		if _, has := ring.ByID(credential[0].ID()); !has {
			credential = nil // of another cluster; opening the CA reports it
		}
	}
	return (&Store{dir: dir}).writeKeys(ring, credential)
}
