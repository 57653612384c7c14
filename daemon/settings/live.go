// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
)

// [Live] holds the settings of a running process. A reload replaces them as a whole,
// so a reader never sees a mix of two configurations. Package daemon applies a reload.

// Live are safe for concurrent use, but only one goroutine may call Replace.
type Live struct{ current atomic.Pointer[LiveVersion] }

// LiveVersion is an immutable configuration.
type LiveVersion struct {
	Config
	replaced chan struct{}
}

// Replaced returns a channel that is closed once a reload has applied the next version.
func (v *LiveVersion) Replaced() <-chan struct{} { return v.replaced }

// NewLive returns settings whose first version is c.
func NewLive(c Config) *Live {
	s := new(Live)
	s.current.Store(&LiveVersion{Config: c, replaced: make(chan struct{})})
	return s
}

// Current returns the active version.
func (s *Live) Current() *LiveVersion { return s.current.Load() }

// Config returns the active configuration, which the caller must not change.
func (s *Live) Config() *Config { return &s.Current().Config }

// Replace makes next the active configuration. The caller applies it, and then calls
// announce to wake those that wait for a change.
func (s *Live) Replace(next Config) (announce func()) {
	old := s.current.Swap(&LiveVersion{Config: next, replaced: make(chan struct{})})
	return func() { close(old.replaced) }
}

// Run runs a task, and runs it again when a reload changes one of
// the named settings. It returns when ctx is done or the task fails. A task that
// returns nil has nothing to do until the next change.
func (s *Live) Run(ctx context.Context, names []string, task func(context.Context, *Config) error) error {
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
func (s *Live) awaitSettingChange(ctx context.Context, old *LiveVersion, names []string) {
	for now := old; equalSettings(names, &old.Config, &now.Config); now = s.Current() {
		select {
		case <-ctx.Done():
			return
		case <-now.replaced:
		}
	}
}

func equalSettings(names []string, a, b *Config) bool {
	return !slices.ContainsFunc(All(), func(s Setting) bool { return slices.Contains(names, s.Name) && !s.Equal(a, b) })
}
