// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/cleatd/cleat/kv"
)

// Stream is a snapshot without the checksum at its end, whose pages are built while they
// are read. One goroutine uses it, and closes it.
type Stream struct {
	content    *content
	size, read int64
	pages      *io.PipeReader
	building   sync.WaitGroup
}

// NewStream copies the state to unlinked files, which take about the size of all keys and
// stored values with their history. It does not use the source after it has returned.
//
// It fails with ErrNoSpace before it writes anything if that space is not available, and
// also, after removing what it wrote, if others use it up meanwhile. A stream needs at most
// about 20 MiB of memory, or 100 MiB for a large state.
func NewStream(s Source) (*Stream, error) {
	size, err := s.checkSpace()
	if err != nil {
		return nil, err
	}
	s.Pause = s.pauseWithSpaceCheck(s.Pause)
	c, err := s.copyContent(size)
	if err != nil {
		return nil, err
	}
	l, err := layOut(c, s.Pause)
	if err != nil {
		return nil, errors.Join(err, c.close())
	}
	pages, to := io.Pipe()
	stream := &Stream{content: c, size: l.size, pages: pages}
	stream.building.Go(func() { _ = to.CloseWithError(buildPages(c, &pageStream{to: to, meta: l.meta})) }) // always nil
	return stream, nil
}

// Size returns the size in bytes.
func (s *Stream) Size() int64 { return s.size }

// Read implements io.Reader. It returns the last bytes only if all were right, and no
// failure matches io.EOF or io.ErrUnexpectedEOF.
func (s *Stream) Read(b []byte) (int, error) {
	if s.read == s.size {
		return 0, io.EOF
	}
	n, err := s.pages.Read(b)
	if err == nil && s.read+int64(n) >= s.size {
		_, err = io.Copy(io.Discard, s.pages) // waits for the checks at the end
	}
	if err != nil {
		return 0, fmt.Errorf("backup: %v", err)
	}
	s.read += int64(n)
	return n, nil
}

// Close frees the disk space.
func (s *Stream) Close() error {
	_ = s.pages.Close() // always nil
	s.building.Wait()
	return s.content.close()
}

// layout is the size and the meta pages of a file. The meta pages come first in the file, but a
// file.Writer knows them only at the end.
type layout struct {
	size int64
	meta []byte // the encoded meta pages
}

// layOut builds the file without the records' bytes, and discards it.
func layOut(c *content, pause func() error) (l layout, err error) {
	var zeros []byte
	err = c.writeFile(&l, pause, func(r kv.PackedRecord) ([]byte, error) {
		n, err := r.Len()
		zeros = slices.Grow(zeros, n)
		return zeros[:n], err
	})
	return l, err
}

// WriteAt relies on a file.Writer to append, and then to write the meta pages in order.
func (l *layout) WriteAt(b []byte, at int64) (int, error) {
	if at == l.size {
		l.size += int64(len(b))
	} else {
		l.meta = append(l.meta, b...)
	}
	return len(b), nil
}

// buildPages does not pause, because it is never far ahead of its reader.
func buildPages(c *content, to io.WriterAt) error {
	var record []byte
	return c.writeFile(to, func() error { return nil }, func(r kv.PackedRecord) (_ []byte, err error) {
		record, err = r.AppendTo(record[:0])
		return record, err
	})
}

// pageStream streams the pages that a file.Writer appends, with the meta pages from a precomputed
// layout.
type pageStream struct {
	to      io.Writer
	meta    []byte
	written int64
}

func (p *pageStream) WriteAt(b []byte, at int64) (int, error) {
	if at != p.written {
		if !bytes.HasPrefix(p.meta[at:], b) {
			return 0, errors.New("the pages differ from their layout")
		}
		return len(b), nil
	}
	if at == 0 {
		b = slices.Concat(p.meta, b[len(p.meta):])
	}
	p.written += int64(len(b))
	return p.to.Write(b)
}
