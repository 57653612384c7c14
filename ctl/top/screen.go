// SPDX-License-Identifier: Apache-2.0

//go:build linux

package top

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// Screen draws on a terminal's alternate screen. Close restores the terminal.
type Screen struct {
	in, out *os.File
	state   *term.State // of the terminal before
	reading sync.WaitGroup
	stop    context.CancelFunc
	keys    chan byte // never closed
}

const (
	enterScreen  = "\x1b[?1049h\x1b[?25l" // the alternate screen, without a cursor
	leaveScreen  = "\x1b[?25h\x1b[?1049l"
	pollInterval = 100 // milliseconds
)

// OpenScreen takes over the terminal. It calls quit when the user presses q or
// Ctrl-C, or when the terminal is gone.
func OpenScreen(ctx context.Context, in, out *os.File, quit func()) (*Screen, error) {
	state, err := term.MakeRaw(int(in.Fd()))
	if err != nil {
		return nil, fmt.Errorf("switch the terminal to raw mode: %w", err)
	}
	ctx, stop := context.WithCancel(ctx)
	s := &Screen{in: in, out: out, state: state, stop: stop, keys: make(chan byte, 16)}
	_, _ = io.WriteString(out, enterScreen) // Draw reports a failure
	s.reading.Go(func() { s.readKeys(ctx, quit) })
	return s, nil
}

// readKeys polls before it reads, so that it takes no key from the program that
// has the terminal next. In raw mode Ctrl-C is a key, not a signal.
func (s *Screen) readKeys(ctx context.Context, quit func()) {
	fd := int(s.in.Fd())
	for ctx.Err() == nil {
		ready := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		if n, err := unix.Poll(ready, pollInterval); n == 0 || err == unix.EINTR {
			continue
		}
		key := make([]byte, 1)
		if n, err := unix.Read(fd, key); err != nil || n == 0 || strings.IndexByte("qQ\x03\x04", key[0]) >= 0 {
			quit()
			return
		}
		select {
		case s.keys <- key[0]:
		default:
		}
	}
}

// Keys returns the pressed keys other than those that quit. It buffers only a few.
func (s *Screen) Keys() <-chan byte { return s.keys }

// Draw replaces what is shown, cut to the size of the terminal.
func (s *Screen) Draw(lines []string) error {
	width, height, err := term.GetSize(int(s.out.Fd()))
	if err != nil || width <= 0 || height <= 0 {
		width, height = 80, 24
	}
	text := "\x1b[H"
	for i, line := range lines[:min(len(lines), height)] {
		if i > 0 {
			text += "\r\n"
		}
		runes := []rune(line)
		text += string(runes[:min(len(runes), width)]) + "\x1b[K"
	}
	_, err = io.WriteString(s.out, text+"\x1b[J")
	return err
}

// Close restores the terminal.
func (s *Screen) Close() error {
	s.stop()
	s.reading.Wait()
	_, _ = io.WriteString(s.out, leaveScreen) // fails only if the terminal is gone
	return term.Restore(int(s.in.Fd()), s.state)
}
