// SPDX-License-Identifier: Apache-2.0

// Package render writes configuration files from templates and keys, and writes them
// again when the keys change.
//
//	template ──► result ──► check ──► file ──► run
//	   ▲                                        │
//	   │ reads at one revision                  │ e.g. reloads the service
//	   └──────────── change ◄── watcher ◄───────┘
//
// The file is always a whole result that has passed its check: whatever fails leaves the
// old one in its place and is tried again. A value is text. It is never parsed as a
// template, and it cannot add a line to the result unless the template says so.
//
// Files with the same command to run are one service: they are rendered at the same
// revision, and the command runs once for all of them. Package ctl has the command line.
package render

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/shell"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/usertext"
)

// Store is what a Renderer needs of etcd's client.
type Store interface {
	clientv3.KV
	clientv3.Watcher
}

// Renderer renders files. Its fields must not change while it runs.
type Renderer struct {
	Store   Store
	Timeout time.Duration // of a read
	Wait    time.Duration // how long no key must change before the next rendering

	// These may be called concurrently. A failure that repeats itself is reported once.
	Wrote     func(path string, revision int64)
	Failed    func(error)
	Recovered func(path string) // the file is up to date after a failure
	Noted     func(text string) // optional: why a list of keys is empty
}

// service is the files that are rendered together.
type service struct {
	files    []File
	reported map[string]string // by file, the last failure
	notes    []string          // of the last rendering that could read the keys
}

// services groups the files by the command that runs after a change.
func services(files []File) []*service {
	var all []*service
	byCommand := map[string]*service{}
	for _, f := range files {
		f.Run = shell.WithPath(f.Run, f.Path)
		s := byCommand[f.Run]
		if s == nil || f.Run == "" {
			s = &service{reported: map[string]string{}}
			all = append(all, s)
			byCommand[f.Run] = s
		}
		s.files = append(s.files, f)
	}
	return all
}

// Once renders each file once.
func (r *Renderer) Once(ctx context.Context, files []File) error {
	var failed []error
	for _, s := range services(files) {
		done := r.render(ctx, s)
		done.run(ctx, s)
		for _, each := range done.failures {
			failed = append(failed, each.err)
		}
	}
	return errors.Join(failed...)
}

// Text returns the result of a template.
func (r *Renderer) Text(ctx context.Context, t *Template) ([]byte, error) {
	v := newView(r.Store, r.Timeout)
	text, err := t.execute(ctx, v)
	r.reportNotes(v.notes, nil)
	return text, err
}

// Run renders the files until ctx is done. It calls ready when each file was written or has
// failed for the first time, and before any command runs: the service may wait for its
// configuration.
func (r *Renderer) Run(ctx context.Context, files []File, ready func()) {
	var running, first sync.WaitGroup
	for _, s := range services(files) {
		first.Add(1)
		running.Go(func() { r.keep(ctx, s, sync.OnceFunc(first.Done)) })
	}
	first.Wait()
	ready()
	running.Wait()
}

// A failed file is tried again at the next change, or after a delay that grows up to
// lastRetry. A failed read or watch is tried more often: the cluster may be back.
const (
	firstRetry    = time.Second
	lastRetry     = time.Minute
	lastReadRetry = 10 * time.Second
)

// pollInterval is how often a template that reads DNS or the file system is rendered.
const pollInterval = 30 * time.Second

// keep renders the files of a service until ctx is done.
func (r *Renderer) keep(ctx context.Context, s *service, rendered func()) {
	w := newWatcher(r.Store)
	defer w.close()
	delays := backoff.Delay{Min: firstRetry}
	for ctx.Err() == nil {
		delay := delays.Next()
		done := r.render(ctx, s)
		rendered()
		done.run(ctx, s)
		r.report(ctx, s, done.failures)
		if done.revision > 0 {
			w.follow(ctx, done.ranges, done.revision)
		} else {
			w.close()
		}
		var retry <-chan time.Time
		if len(done.failures) > 0 {
			retry = time.After(delay)
		} else if done.polled {
			retry = time.After(pollInterval)
		}
		r.await(ctx, w, done.revision, retry)
		switch {
		case w.failed.Load():
			_ = backoff.Sleep(ctx, delay)
			delays.Max = lastReadRetry
		case done.revision == 0:
			delays.Max = lastReadRetry
		case len(done.failures) > 0:
			delays.Max = lastRetry
		default:
			delays.Reset()
		}
	}
}

// await returns after a change, when no other has followed for a while, or when retry
// fires.
func (r *Renderer) await(ctx context.Context, w *watcher, revision int64, retry <-chan time.Time) {
	for !w.outdated(revision) {
		select {
		case <-ctx.Done():
			return
		case <-retry:
			return
		case <-w.changed:
		}
	}
	const longest = 10 // maximum debounce delay, as a multiple of Wait
	limit := time.After(longest * r.Wait)
	for {
		select {
		case <-w.changed:
		case <-time.After(r.Wait):
			return
		case <-limit:
			return
		case <-ctx.Done():
			return
		}
	}
}

type failure struct {
	file string // empty: all files
	err  error
}

type rendering struct {
	revision int64 // 0: nothing was read
	ranges   []keyRange
	failures []failure
	polled   bool
}

// render writes the files of a service, all at one revision.
func (r *Renderer) render(ctx context.Context, s *service) rendering {
	v, texts, failures := r.execute(ctx, s)
	if len(failures) > 0 && errors.Is(failures[0].err, rpctypes.ErrCompacted) { // between two reads
		v, texts, failures = r.execute(ctx, s)
	}
	if texts != nil {
		r.reportNotes(v.notes, s.notes)
		s.notes = v.notes
	}
	for _, f := range s.files {
		text, rendered := texts[f.Path]
		if !rendered {
			continue
		}
		changed, err := f.replace(ctx, text)
		if err != nil {
			failures = append(failures, failure{f.Path, fmt.Errorf("%s: %w", f.Path, err)})
		}
		if changed && err == nil {
			r.Wrote(f.Path, v.revision)
		}
	}
	return rendering{v.revision, v.ranges, failures, v.polled}
}

// execute returns the text of each file whose template succeeds.
func (r *Renderer) execute(ctx context.Context, s *service) (v *view, texts map[string][]byte, failures []failure) {
	v, texts = newView(r.Store, r.Timeout), map[string][]byte{}
	for _, f := range s.files {
		text, err := f.Template.execute(ctx, v)
		switch {
		case errors.As(err, new(storeError)):
			return v, nil, []failure{{"", err}}
		case err != nil:
			failures = append(failures, failure{f.Path, fmt.Errorf("%s stays as it was: %w", f.Path, err)})
		default:
			texts[f.Path] = text
		}
	}
	return v, texts, failures
}

// run runs the service's command if one of its files has changed since it last succeeded.
func (d *rendering) run(ctx context.Context, s *service) {
	if !slices.ContainsFunc(s.files, File.mustRun) {
		return
	}
	command := s.files[0].Run
	if err := runCommand(ctx, command); err != nil {
		d.failures = append(d.failures, failure{"run", fmt.Errorf("the files were written, but the command %q failed: %w", usertext.Line(command), err)})
		return
	}
	for _, f := range s.files {
		if err := f.hasRun(); err != nil {
			d.failures = append(d.failures, failure{"run", err})
		}
	}
}

func (r *Renderer) report(ctx context.Context, s *service, failures []failure) {
	now := map[string]string{}
	for _, each := range failures {
		text := each.err.Error()
		if check := (checkError{}); errors.As(each.err, &check) {
			text = fmt.Sprintf("%x", sha256.Sum256(check.text)) // its output may have a time or a process ID
		}
		now[each.file] += text
	}
	for _, each := range failures {
		if s.reported[each.file] != now[each.file] && ctx.Err() == nil {
			r.Failed(each.err)
		}
	}
	if len(failures) == 0 && len(s.reported) > 0 {
		for _, f := range s.files {
			r.Recovered(f.Path)
		}
	}
	s.reported = now
}
