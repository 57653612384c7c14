// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"github.com/cleatd/cleat/daemon/systemd"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/durable"
)

const (
	// resultReads is how often the snapshot of a result is read in full: once to check it, and once
	// to load or copy it. Such counts serve only to estimate Request.Total.
	resultReads = 2

	// headSize is how many bytes are enough to recognize an encrypted file.
	headSize = 32
)

// snapshot is an open snapshot, or none.
//
// What is downloaded, decrypted or converted goes to an unlinked file, so that the kernel deletes
// the plaintext however the process exits.
type snapshot struct {
	*file.Reader
	file *os.File
}

// Close frees the disk space of an unlinked file. It cannot lose data.
func (s snapshot) Close() { _ = s.file.Close() }

// openSnapshot opens a snapshot and verifies its checksum. The caller will then read it in full so
// many times. Unless it is a plain local file, it is first copied to an unlinked one.
func (r *sourceSearch) openSnapshot(ctx context.Context, c *candidate, reads int64) (_ snapshot, err error) {
	if !r.SkipHashCheck {
		reads++
	}
	var f *os.File
	name := r.path(c)
	switch {
	case r.Name == standardInput:
		name = "standard input"
		f, err = r.spool(os.Stdin, name)
	case r.bucket != nil:
		f, err = r.download(ctx, c, reads)
		reads = 0 // download has counted them
	default:
		f, err = r.openLocal(name)
	}
	if err != nil {
		return snapshot{}, err
	}
	r.expectReads(f, reads)
	opened, err := file.FromFile(f, name, r.SkipHashCheck, r.Done) // it closes f after an error
	if err != nil {
		return snapshot{}, err
	}
	return snapshot{opened.Reader, f}, nil
}

// buildSnapshot returns the snapshot that fill writes to an unlinked file, without a checksum. The
// caller will read it in full so many times.
func (r *SourceRequest) buildSnapshot(reads int64, fill func(*os.File) error) (snapshot, error) {
	f, err := r.createUnlinked()
	if err != nil {
		return snapshot{}, err
	}
	if err := fill(f); err != nil {
		return snapshot{}, errors.Join(err, f.Close())
	}
	r.expectReads(f, reads)
	const skipHashCheck = true
	built, err := file.FromFile(f, "the converted backup", skipHashCheck, r.Done) // it closes f after an error
	if err != nil {
		return snapshot{}, err
	}
	return snapshot{built.Reader, f}, nil
}

// expectReads adds so many reads of a file to the total of the progress.
func (r *SourceRequest) expectReads(f *os.File, reads int64) {
	if info, err := f.Stat(); err == nil {
		r.Total.Add(reads * info.Size())
	}
}

// openLocal opens a file with [systemd.AsReader]. Of an encrypted file, it returns a decrypted copy.
func (r *SourceRequest) openLocal(path string) (f *os.File, err error) {
	err = systemd.AsReader(func() (err error) {
		f, err = os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a pipe would otherwise block
		return err
	})
	head := make([]byte, headSize)
	_, _ = f.ReadAt(head, 0) // the next read reports an error; f is nil if the open has failed
	if !agefile.IsEncrypted(head) {
		return f, err
	}
	defer f.Close()
	return r.spool(f, path)
}

// download copies a snapshot from the bucket to an unlinked file. It adds the download and so many
// later reads to the total of the progress.
func (r *sourceSearch) download(ctx context.Context, c *candidate, reads int64) (f *os.File, err error) {
	// The first call of Scratch may create the data directory, which must not belong to the caller.
	if _, err := r.Scratch(); err != nil {
		return nil, err
	}
	err = systemd.AsCaller(func() error {
		size, err := r.bucket.Size(ctx, c.name)
		if err != nil {
			return err
		}
		r.Total.Add((1 + reads) * size)
		from, to := io.Pipe()
		downloaded := make(chan error, 1)
		go func() {
			err := r.bucket.Objects().Get(ctx, c.name, io.MultiWriter(to, counter{r.Done}))
			downloaded <- err
			_ = to.CloseWithError(err) // always nil
		}()
		f, err = r.spool(from, r.path(c))
		_ = from.Close() // always nil
		// A failed download makes spool fail too, perhaps as if the file were corrupt. So the
		// download's error comes first, unless spool has caused it by giving up.
		downloadErr := <-downloaded
		if downloadErr != nil && !errors.Is(downloadErr, io.ErrClosedPipe) {
			return downloadErr
		}
		return err
	})
	return f, err
}

// spool copies a snapshot to an unlinked file, and decrypts it if necessary.
func (r *SourceRequest) spool(from io.Reader, name string) (*os.File, error) {
	buffered := bufio.NewReaderSize(from, archive.BlockSize)
	head, _ := buffered.Peek(headSize) // a short file is refused later
	encrypted := agefile.IsEncrypted(head)
	describe := func(err error) error {
		if encrypted && isCorruptCiphertext(err) {
			return fmt.Errorf("%s: %w: %w", name, file.ErrDamaged, err)
		}
		return fmt.Errorf("%s: %w", name, err)
	}
	var plaintext io.Reader = buffered
	if encrypted {
		var err error
		plaintext, err = agefile.Decrypt(buffered, r.Identities)
		if err != nil {
			return nil, describe(err)
		}
	}
	f, err := r.createUnlinked()
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(f, plaintext)
	if err != nil {
		_ = f.Close() // it is unlinked
		return nil, describe(err)
	}
	return f, nil
}

// isCorruptCiphertext reports whether neither a disk nor the identity explains a failed decryption.
func isCorruptCiphertext(err error) bool {
	_, isDiskError := errors.AsType[*fs.PathError](err)
	return !isDiskError && !errors.Is(err, agefile.ErrIdentity)
}

func (r *SourceRequest) createUnlinked() (*os.File, error) {
	scratch, err := r.Scratch()
	if err != nil {
		return nil, err
	}
	return durable.CreateUnlinked(parentDir(scratch))
}

// parentDir returns the directory that has a path. filepath.Dir would shorten link/../file, and so
// name another directory than the kernel uses.
func parentDir(path string) string {
	dir, _ := filepath.Split(path)
	return dir + "."
}

// counter adds the bytes that are written to it to the progress.
type counter struct{ *atomic.Int64 }

func (c counter) Write(b []byte) (int, error) {
	c.Add(int64(len(b)))
	return len(b), nil
}
