// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// setup has the Options that only this package needs, with their defaults.
type setup struct {
	level        *slog.LevelVar
	logs         *process.LogQueue // that of the process's logger
	embedded     bool
	initIfEmpty  bool
	version      string
	stopTimeout  time.Duration
	closeTimeout time.Duration
	faults       faults
	probe        Probe // nil in cleatd
	steps        Steps
}

func newSetup(o Options, logs *process.LogQueue) *setup {
	return &setup{
		level:        o.Level,
		logs:         logs,
		embedded:     o.Embedded,
		initIfEmpty:  o.InitIfEmpty || len(o.Trial) > 0,
		version:      o.Version,
		stopTimeout:  cmp.Or(o.stopTimeout, defaultStopTimeout),
		closeTimeout: cmp.Or(o.closeTimeout, defaultCloseTimeout),
		faults:       o.faults,
		probe:        o.Probe,
		steps:        o.Steps,
	}
}

func newProcess(o Options) *process.Process {
	newestFormat := cmp.Or(o.newestFormat, state.Format)
	if o.Probe != nil {
		newestFormat = cmp.Or(o.Probe.NewestFormat(), newestFormat)
	}
	return process.New(process.Options{
		Config:         o.Config,
		Logger:         o.Logger,
		NewestFormat:   newestFormat,
		Embedded:       o.Embedded,
		Trial:          o.Trial,
		SharesRuntime:  o.Embedded || o.Probe != nil,
		DiskSpace:      o.faults.diskSpace,
		ConfigureStore: o.configureStore,
	})
}

// configureStore lets a test or the simulator change the options of the store.
func (o Options) configureStore(store *kv.Options) {
	store.FS = o.faults.state
	if o.faults.kv != nil {
		o.faults.kv(store)
	}
	if o.Probe != nil {
		o.Probe.ConfigureStore(store)
	}
}

// step is one step of a start. Its name appears in systemctl status, and in its error.
type step struct {
	name string
	do   func() error
}

func runSteps(p *process.Process, advisor func() process.Advisor, steps []step) error {
	for _, s := range steps {
		p.StartProgress.SetStep(s.name)
		if err := s.do(); err != nil {
			return advisor().OnFullDisk(fmt.Errorf("%s: %w", s.name, advisor().OnContent(err)))
		}
	}
	return nil
}
