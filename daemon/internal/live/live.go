// SPDX-License-Identifier: Apache-2.0

// Package live holds the settings of a running process. A reload replaces them as a whole,
// so a reader never sees a mix of two configurations. Package settings reads and checks
// them, and package daemon applies a reload.
package live

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatd/cleat/daemon/settings"
)

// Settings are safe for concurrent use, but only one goroutine may call Replace.
type Settings struct{ current atomic.Pointer[Version] }

// Version is an immutable configuration.
type Version struct {
	settings.Config
	replaced chan struct{}
}

// Replaced returns a channel that is closed once a reload has applied the next version.
func (v *Version) Replaced() <-chan struct{} { return v.replaced }

// New returns settings whose first version is c.
func New(c settings.Config) *Settings {
	s := new(Settings)
	s.current.Store(&Version{Config: c, replaced: make(chan struct{})})
	return s
}

// Current returns the active version.
func (s *Settings) Current() *Version { return s.current.Load() }

// Config returns the active configuration, which the caller must not change.
func (s *Settings) Config() *settings.Config { return &s.Current().Config }

// Replace makes next the active configuration. The caller applies it, and then calls
// announce to wake those that wait for a change.
func (s *Settings) Replace(next settings.Config) (announce func()) {
	old := s.current.Swap(&Version{Config: next, replaced: make(chan struct{})})
	return func() { close(old.replaced) }
}

// Run runs a task, and runs it again when a reload changes one of
// the named settings. It returns when ctx is done or the task fails. A task that
// returns nil has nothing to do until the next change.
func (s *Settings) Run(ctx context.Context, names []string, task func(context.Context, *settings.Config) error) error {
	for ctx.Err() == nil {
		c := s.Current()
		taskCtx, cancel := context.WithCancel(ctx)
		var waiting sync.WaitGroup
		waiting.Go(func() {
			defer cancel()
			s.awaitSettingChange(taskCtx, c, names)
		})
		err := task(taskCtx, &c.Config)
		if err == nil {
			<-taskCtx.Done()
		}
		cancel()
		waiting.Wait()
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitSettingChange returns when one of the named settings has changed, or ctx
// is done.
func (s *Settings) awaitSettingChange(ctx context.Context, old *Version, names []string) {
	for now := old; equalSettings(names, &old.Config, &now.Config); now = s.Current() {
		select {
		case <-ctx.Done():
			return
		case <-now.replaced:
		}
	}
}

func equalSettings(names []string, a, b *settings.Config) bool {
	return !slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return slices.Contains(names, s.Name) && !s.Equal(a, b) })
}
