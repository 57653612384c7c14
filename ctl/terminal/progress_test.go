// SPDX-License-Identifier: Apache-2.0

package terminal

import (
	"bytes"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/urfave/cli/v2"
)

// seenText is an output that can be read while it is written.
type seenText struct {
	mu   sync.Mutex
	text bytes.Buffer // under mu
}

func (s *seenText) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(b)
}

func (s *seenText) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.String()
}

func TestProgress_ShowsRateAndRemainingTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seen := new(seenText)
		last := func() string {
			synctest.Wait()
			lines := strings.Split(seen.String(), "\r\x1b[K")
			return lines[len(lines)-1]
		}
		p := newProgress(seen, "saving", FormatBytes)
		time.Sleep(ProgressAfter - time.Millisecond) // in synctest's time
		if got := last(); got != "" {
			t.Errorf("too early for progress: %q", got)
		}
		time.Sleep(time.Millisecond)
		if got := last(); got != "saving: 2s" {
			t.Errorf("before the first byte: %q", got)
		}
		_, _ = p.Write(make([]byte, 1e6))
		time.Sleep(2 * time.Second)
		if got := last(); got != "saving: 1.0 MB, 250 kB/s, 4s" {
			t.Errorf("without a total: %q", got)
		}
		p.Set(2e6, 10e6)
		time.Sleep(time.Second)
		if got := last(); got != "saving: 2.0 MB of 10 MB (20 %), 400 kB/s, 20s left" {
			t.Errorf("with a total: %q", got)
		}
		time.Sleep(time.Minute)
		if got := last(); got != "saving: 2.0 MB of 10 MB (20 %), 0 B/s, stalled" {
			t.Errorf("one that hangs: %q", got)
		}
		p.Close()
		if !strings.HasSuffix(seen.String(), "\r\x1b[K") {
			t.Errorf("the line stays: %q", last())
		}
	})
}

func TestProgress_IsHiddenWhenShortOrWithoutATerminal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seen := new(seenText)
		p := newProgress(seen, "joining", FormatEntries)
		time.Sleep(time.Second)
		p.Close()
		c := cli.NewContext(&cli.App{ErrWriter: seen}, nil, nil)
		p = StartProgress(c, "joining", FormatEntries)
		time.Sleep(time.Minute)
		p.Close()
		if seen.String() != "" {
			t.Errorf("shown: %q", seen)
		}
	})
	reading, writing, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer reading.Close()
	defer writing.Close()
	for _, to := range []io.Writer{writing, io.Discard} {
		if IsTerminal(to) {
			t.Errorf("%T is no terminal", to)
		}
	}
}

func TestProgress_IsErasedBeforeOtherOutput(t *testing.T) {
	var screen strings.Builder
	p := &Progress{what: "searching", out: &screen}
	p.draw(p.started)
	for range 2 {
		if err := p.HideDuring(func() error { return screen.WriteByte('k') }); err != nil {
			t.Fatal(err)
		}
	}
	if got := screen.String(); got != "\r\x1b[Ksearching: 0s\r\x1b[Kkk" {
		t.Errorf("got %q", got)
	}
}
