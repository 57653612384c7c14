// SPDX-License-Identifier: Apache-2.0

package source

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

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/daemon/internal/packaged"
	"github.com/cleatd/cleat/internal/agefile"
	"github.com/cleatd/cleat/internal/durable"
)

// snapshot is an open snapshot, or none.
type snapshot struct {
	*file.Reader
	file *os.File
}

// Close frees the disk space of an unlinked file. It cannot lose data.
func (s snapshot) Close() { _ = s.file.Close() }

// open opens a snapshot that will be read so many times after its checksum. Unless it is a
// plain local file, it is first copied to an unlinked one.
func (p *place) open(ctx context.Context, c *candidate, reads int64) (_ snapshot, err error) {
	if !p.SkipHashCheck {
		reads++
	}
	var f *os.File
	name := p.path(c)
	switch {
	case p.Name == "-":
		name = "standard input"
		f, err = p.spool(os.Stdin, name)
	case p.bucket != nil:
		f, err = p.fetch(ctx, c, reads)
		reads = 0
	default:
		f, err = p.openLocal(name)
	}
	if err != nil {
		return snapshot{}, err
	}
	return p.read(f, name, p.SkipHashCheck, reads)
}

// read closes f after an error.
func (r *Request) read(f *os.File, name string, skipHash bool, reads int64) (snapshot, error) {
	if info, err := f.Stat(); err == nil {
		r.Total.Add(reads * info.Size())
	}
	s, err := file.FromFile(f, name, skipHash, r.Done)
	if err != nil {
		return snapshot{}, err
	}
	return snapshot{s.Reader, f}, nil
}

func (r *Request) openLocal(path string) (f *os.File, err error) {
	err = packaged.AsCaller(func() error {
		f, err = os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a pipe would otherwise block
		return err
	})
	head := make([]byte, 32)
	_, _ = f.ReadAt(head, 0)
	if !agefile.IsEncrypted(head) { // the next read reports an error
		return f, err
	}
	defer f.Close()
	return r.spool(f, path)
}

// fetch adds the download and the later reads to the total.
func (p *place) fetch(ctx context.Context, c *candidate, reads int64) (f *os.File, err error) {
	if _, err := p.Scratch(); err != nil {
		return nil, err
	}
	err = packaged.AsCaller(func() error {
		size, err := p.bucket.Size(ctx, c.name)
		if err != nil {
			return err
		}
		p.Total.Add((1 + reads) * size)
		from, to := io.Pipe()
		fetched := make(chan error, 1)
		go func() {
			err := p.bucket.Objects().Get(ctx, c.name, io.MultiWriter(to, counter{p.Done}))
			fetched <- err
			_ = to.CloseWithError(err) // always nil
		}()
		f, err = p.spool(from, p.path(c))
		_ = from.Close() // always nil
		if cause := <-fetched; cause != nil && !errors.Is(cause, io.ErrClosedPipe) {
			return cause
		}
		return err
	})
	return f, err
}

// spool copies a snapshot to an unlinked file, and decrypts it if necessary.
func (r *Request) spool(from io.Reader, name string) (f *os.File, err error) {
	buffered := bufio.NewReaderSize(from, archive.BlockSize)
	head, _ := buffered.Peek(32) // a short file is refused later
	encrypted := agefile.IsEncrypted(head)
	from = buffered
	if encrypted {
		from, err = agefile.Decrypt(from, r.Identities)
	}
	if err == nil {
		f, err = r.createUnlinked()
		if err != nil {
			return nil, err
		}
		if _, err = io.Copy(f, from); err == nil {
			return f, nil
		}
		_ = f.Close() // it is unlinked
	}
	if _, disk := errors.AsType[*fs.PathError](err); encrypted && !disk && !errors.Is(err, agefile.ErrIdentity) {
		err = fmt.Errorf("%w: %w", file.ErrDamaged, err)
	}
	return nil, fmt.Errorf("%s: %w", name, err)
}

func (r *Request) createUnlinked() (*os.File, error) {
	scratch, err := r.Scratch()
	if err != nil {
		return nil, err
	}
	return durable.CreateUnlinked(parent(scratch))
}

// parent differs from filepath.Dir, which would misplace link/../file.
func parent(path string) string {
	dir, _ := filepath.Split(path)
	return dir + "."
}

// build returns a snapshot without a checksum, which fill writes.
func (r *Request) build(reads int64, fill func(*os.File) error) (snapshot, error) {
	f, err := r.createUnlinked()
	if err != nil {
		return snapshot{}, err
	}
	if err := fill(f); err != nil {
		return snapshot{}, errors.Join(err, f.Close())
	}
	return r.read(f, "the converted backup", true, reads)
}

type counter struct{ *atomic.Int64 }

func (c counter) Write(b []byte) (int, error) {
	c.Add(int64(len(b)))
	return len(b), nil
}
