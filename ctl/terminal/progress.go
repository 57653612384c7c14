// SPDX-License-Identifier: Apache-2.0

package terminal

import (
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
)

const (
	ProgressAfter = 2 * time.Second // shorter operations show nothing
	progressEvery = 250 * time.Millisecond
	progressSpan  = 20 // samples from which the rate is computed
)

// Progress shows progress, rate and remaining time on one line of a terminal. Its
// methods may be called concurrently, except Close.
type Progress struct {
	what    string
	unit    func(int64) string
	out     io.Writer // nil without a terminal
	started time.Time

	done, total atomic.Int64 // total is 0 while it is not known

	screen  sync.Mutex // held while the line or other output is written
	visible bool       // under screen

	drawn []sample      // the last samples; owned by the drawing goroutine
	end   chan struct{} // closed by Close
	ended sync.WaitGroup
}

type sample struct {
	at   time.Time
	done int64
}

// FormatBytes is the unit of a Progress that counts bytes.
func FormatBytes(n int64) string { return humanize.Bytes(uint64(n)) }

// FormatEntries is the unit of a Progress that counts entries.
func FormatEntries(n int64) string { return humanize.Comma(n) + " entries" }

// StartProgress returns a Progress, which shows nothing unless standard error is a terminal.
// Close it before other output.
func StartProgress(c *cli.Context, what string, unit func(int64) string) *Progress {
	to := c.App.ErrWriter
	if !IsTerminal(to) {
		to = nil
	}
	return newProgress(to, what, unit)
}

func newProgress(to io.Writer, what string, unit func(int64) string) *Progress {
	p := &Progress{what: what, unit: unit, out: to, started: time.Now(), end: make(chan struct{})}
	if to != nil {
		p.ended.Go(p.run)
	}
	return p
}

// Write counts bytes that pass by.
func (p *Progress) Write(b []byte) (int, error) {
	p.done.Add(int64(len(b)))
	return len(b), nil
}

// Add counts n more units as done.
func (p *Progress) Add(n int) { p.done.Add(int64(n)) }

// Set updates the progress; total is 0 if unknown.
func (p *Progress) Set(done, total int64) {
	p.done.Store(done)
	p.total.Store(total)
}

// Close clears the line.
func (p *Progress) Close() {
	close(p.end)
	p.ended.Wait()
	p.erase()
}

// HideDuring clears the line while write prints other output.
func (p *Progress) HideDuring(write func() error) error {
	p.screen.Lock()
	defer p.screen.Unlock()
	p.erase()
	return write()
}

func (p *Progress) erase() {
	if p.visible {
		p.visible = false
		_, _ = io.WriteString(p.out, "\r\x1b[K") // a failure leaves only an old progress line
	}
}

func (p *Progress) run() {
	wait := time.NewTimer(ProgressAfter)
	defer wait.Stop()
	for {
		select {
		case <-p.end:
			return
		case now := <-wait.C:
			p.draw(now)
			wait.Reset(progressEvery)
		}
	}
}

func (p *Progress) draw(now time.Time) {
	p.screen.Lock()
	defer p.screen.Unlock()
	p.visible = true
	if len(p.drawn) == 0 {
		p.drawn = append(p.drawn, sample{at: p.started})
	}
	p.drawn = append(p.drawn, sample{now, p.done.Load()})
	p.drawn = p.drawn[max(0, len(p.drawn)-progressSpan):]
	_, _ = io.WriteString(p.out, "\r\x1b[K"+p.line(now)) // the next drawing may succeed
}

func (p *Progress) line(now time.Time) string {
	first, last, total := p.drawn[0], p.drawn[len(p.drawn)-1], p.total.Load()
	took := now.Sub(p.started).Round(time.Second)
	if last.done == 0 {
		return fmt.Sprintf("%s: %s", p.what, took)
	}
	rate := float64(last.done-first.done) / last.at.Sub(first.at).Seconds()
	if total < last.done || total == 0 {
		return fmt.Sprintf("%s: %s, %s/s, %s", p.what, p.unit(last.done), p.unit(int64(rate)), took)
	}
	text := fmt.Sprintf("%s: %s of %s (%d %%), %s/s", p.what, p.unit(last.done), p.unit(total), int64(float64(last.done)/float64(total)*100), p.unit(int64(rate)))
	if rate < 1 {
		return text + ", stalled"
	}
	left := time.Duration(float64(total-last.done) / rate * float64(time.Second))
	return text + ", " + left.Round(time.Second).String() + " left"
}

// FormatKeys returns "1 key", "2 keys" and so on.
func FormatKeys(n int64) string { return english.Plural(int(n), "key", "") }
