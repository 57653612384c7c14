// SPDX-License-Identifier: Apache-2.0

package accesslog

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/journal"
	"golang.org/x/sys/unix"
)

// Journal is the target that writes to systemd's journal.
const Journal = "journal"

const (
	// queueSize is how many entries wait for the writer: a few hundredths of a second under
	// the highest load.
	queueSize = 16 << 10
	// queueBytes limits the size of the keys in the queue. The entry that exceeds it is the last one
	// accepted.
	queueBytes = 16 << 20
	// closeTimeout keeps a stalled target from blocking a reload or a stop.
	closeTimeout = time.Second
)

// Log writes accesses. Its methods may be called concurrently. Close is called once.
type Log struct {
	rules   Rules
	target  target
	log     *slog.Logger
	queue   chan *queued
	waiting atomic.Int64  // bytes in queue
	lost    atomic.Int64  // entries that the log has not reported as lost yet
	quit    chan struct{} // closed by Close
	closed  chan error    // gets the result of closing the target

	unflushed int64 // entries that are lost if the target fails now; used only by the writer
}

type target interface {
	io.WriteCloser
	Flush() error
	Buffered() int // bytes that wait for Flush
}

// Open opens a log: Journal, or the path of a file, which is appended to and reopened
// when something has renamed or deleted it.
func Open(where string, rules Rules, log *slog.Logger) (*Log, error) {
	l := &Log{rules: rules, log: log, queue: make(chan *queued, queueSize), quit: make(chan struct{}), closed: make(chan error, 1)}
	if where == Journal {
		if err := Check(where); err != nil {
			return nil, err
		}
		l.target = journalWriter{}
	} else {
		f := &logFile{path: where}
		if err := f.open(); err != nil {
			return nil, err
		}
		l.target = f
	}
	go func() {
		l.write()
		l.closed <- l.target.Close()
	}()
	return l, nil
}

// Check returns why Open would fail, as far as that shows without opening or creating the file.
func Check(where string) error {
	if where == Journal {
		if !journal.Enabled() {
			return errors.New("this machine has no journal: use the path of a file")
		}
		return nil
	}
	err := unix.Access(where, unix.W_OK) // not AT_EACCESS, whose emulation before Linux 5.8 ignores ACLs
	if errors.Is(err, os.ErrNotExist) {
		err = unix.Access(filepath.Dir(where), unix.W_OK)
	} else if info, _ := os.Stat(where); info != nil && info.IsDir() {
		err = syscall.EISDIR
	}
	if err != nil {
		return &os.PathError{Op: "open", Path: where, Err: err}
	}
	return nil
}

// Record logs an access if the rules want it. It never blocks.
func (l *Log) Record(a *Access) {
	if !l.rules.Log(a) {
		return
	}
	if l.waiting.Load() > queueBytes {
		l.lost.Add(1)
		return
	}
	q := newQueued(a, l.rules)
	l.waiting.Add(int64(q.bytes))
	select {
	case l.queue <- q:
	default:
		l.waiting.Add(-int64(q.bytes))
		l.lost.Add(1)
	}
}

// Close writes what is queued. Later entries are lost. If that takes more than a second,
// Close returns an error and the writer continues. A nil log has nothing to close.
func (l *Log) Close() error {
	if l == nil {
		return nil
	}
	close(l.quit)
	select {
	case err := <-l.closed:
		return err
	case <-time.After(closeTimeout):
		return fmt.Errorf("the destination is stalled: %d entries still wait, and %d are lost", len(l.queue), l.lost.Load())
	}
}

// write writes entries until Close, and then those that are queued.
func (l *Log) write() {
	failing := false
	put := func(q *queued) {
		err := l.writeEntry(q)
		if err != nil && !failing {
			l.log.Error("cannot write the audit log; entries are lost", "err", err)
		}
		if err != nil {
			l.lost.Add(l.unflushed)
		}
		if err != nil || l.target.Buffered() == 0 {
			l.unflushed = 0
		}
		failing = err != nil
	}
	for {
		select {
		case a := <-l.queue:
			put(a)
		case <-l.quit:
			for len(l.queue) > 0 {
				put(<-l.queue)
			}
			return
		}
	}
}

// flushBytes is below the size of a file's buffer, so that the writer knows which
// entries have been flushed.
const flushBytes = 32 << 10

func (l *Log) writeEntry(q *queued) error {
	l.waiting.Add(-int64(q.bytes))
	l.unflushed++
	for line := range q.lines() {
		if _, err := l.target.Write(line); err != nil {
			return err
		}
	}
	if lost := l.lost.Swap(0); lost > 0 {
		l.unflushed += lost // with the line that reports them
		if _, err := fmt.Fprintf(l.target, "{\"time\":%q,\"call\":\"\",\"result\":\"%d entries lost\"}\n", time.Now().UTC().Format(time.RFC3339), lost); err != nil {
			return err
		}
	}
	if len(l.queue) > 0 && l.target.Buffered() < flushBytes {
		return nil
	}
	return l.target.Flush()
}

// journalWriter sends each line as a message of its own.
type journalWriter struct{}

func (journalWriter) Write(line []byte) (int, error) {
	return len(line), journal.Send(string(line[:len(line)-1]), journal.PriInfo, map[string]string{"SYSLOG_IDENTIFIER": "cleat-audit"})
}

func (journalWriter) Flush() error  { return nil }
func (journalWriter) Buffered() int { return 0 }
func (journalWriter) Close() error  { return nil }

// logFile is a file that logrotate may rename at any time.
type logFile struct {
	path    string
	file    *os.File
	buffer  *bufio.Writer
	checked time.Time
}

const rotationCheckInterval = time.Second

func (f *logFile) open() error {
	file, err := os.OpenFile(f.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY|syscall.O_NONBLOCK, 0o600)
	if errors.Is(err, syscall.ENXIO) { // a FIFO has no reader yet: as its own reader, the log treats it as stalled
		if fifo, rwErr := os.OpenFile(f.path, os.O_RDWR|syscall.O_NONBLOCK, 0); rwErr == nil {
			file, err = fifo, nil
		}
	}
	if err != nil {
		return err
	}
	f.file, f.buffer, f.checked = file, bufio.NewWriterSize(file, 64<<10), time.Now()
	return nil
}

func (f *logFile) Write(line []byte) (int, error) {
	if time.Since(f.checked) > rotationCheckInterval {
		f.checked = time.Now()
		if err := f.followRotation(); err != nil {
			f.buffer.Reset(f.file) // the writer counts these entries as lost
			return 0, err
		}
	}
	n, err := f.buffer.Write(line)
	if err != nil {
		f.buffer.Reset(f.file) // bufio repeats its first error
	}
	return n, err
}

// followRotation opens the file again if another one, or none, has its name.
func (f *logFile) followRotation() error {
	open, err := f.file.Stat()
	if err != nil {
		return err
	}
	named, err := os.Stat(f.path)
	if err == nil && os.SameFile(open, named) {
		return nil
	}
	old := *f
	if err := f.open(); err != nil {
		return err // the next check tries again
	}
	return old.Close()
}

func (f *logFile) Flush() error {
	err := f.buffer.Flush()
	if err != nil {
		f.buffer.Reset(f.file) // as in Write
	}
	return err
}

func (f *logFile) Buffered() int { return f.buffer.Buffered() }

func (f *logFile) Close() error { return errors.Join(f.buffer.Flush(), f.file.Close()) }
