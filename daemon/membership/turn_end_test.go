// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/admin"
)

const commandID = 7

// testDowntime is an incarnation whose member has the turn for commandID.
type testDowntime struct {
	downtime
	t *testing.T
}

func testDowntimes(t *testing.T, tests map[string]func(*testDowntime)) {
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &testDowntime{t: t}
				d.host = host{lockFile: filepath.Join(t.TempDir(), "lock"), runDir: t.TempDir()}
				test(d)
			})
		})
	}
}

// remainsFor checks, as often as Run does, that the turn does not end within a duration.
func (d *testDowntime) remainsFor(duration time.Duration) {
	d.t.Helper()
	for start := time.Now(); time.Since(start) < duration; time.Sleep(pollInterval) {
		if d.ahead(commandID) == "" {
			d.t.Fatalf("the turn ends after %v", time.Since(start))
		}
	}
}

func (d *testDowntime) ends() {
	d.t.Helper()
	if remains := d.ahead(commandID); remains != "" {
		d.t.Fatalf("the turn remains: %s", remains)
	}
}

// during runs do while a file exists in /run.
func (d *testDowntime) during(name string, do func()) {
	d.t.Helper()
	path := filepath.Join(d.host.runDir, name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600)); err != nil {
		d.t.Fatal(err)
	}
	do()
	if err := os.Remove(path); err != nil {
		d.t.Fatal(err)
	}
}

// whileLocked runs do while cleatctl holds the lock file.
func (d *testDowntime) whileLocked(do func()) {
	d.t.Helper()
	_, created := d.host.createLockFile()
	f, opened := os.Open(d.host.lockFile)
	if err := errors.Join(created, opened, syscall.Flock(int(f.Fd()), syscall.LOCK_EX)); err != nil {
		d.t.Fatal(err)
	}
	defer f.Close()
	do()
}

func TestTurn_EndsWithoutARestart(t *testing.T) {
	success := &admin.FinishCommandRequest{Id: commandID}
	failure := &admin.FinishCommandRequest{Id: commandID, Failed: true}
	testDowntimes(t, map[string]func(*testDowntime){
		"at once if no command was permitted": func(d *testDowntime) { d.ends() },
		"at once after a failure": func(d *testDowntime) {
			d.begin(commandID)
			d.finish(failure)
			d.ends()
		},
		"ten minutes after a success": func(d *testDowntime) {
			d.begin(commandID)
			d.remainsFor(time.Hour)
			d.finish(success)
			d.remainsFor(10 * time.Minute)
			d.ends()
		},
		"ten minutes after a command that a shutdown may have killed": func(d *testDowntime) {
			d.begin(commandID)
			d.finish(&admin.FinishCommandRequest{Id: commandID, Failed: true, ShuttingDown: true})
			d.remainsFor(10 * time.Minute)
			d.ends()
		},
		"ten minutes after a scheduled shutdown is canceled": func(d *testDowntime) {
			d.begin(commandID)
			d.finish(success)
			d.during("systemd/shutdown/scheduled", func() { d.remainsFor(time.Hour) })
			d.remainsFor(10*time.Minute - pollInterval)
			d.ends()
		},
		"not during a slow shutdown": func(d *testDowntime) {
			d.begin(commandID)
			d.finish(failure)
			d.during("nologin", func() { d.remainsFor(time.Hour) })
			d.ends()
		},
		"not by the report of another command": func(d *testDowntime) {
			d.begin(commandID)
			d.finish(&admin.FinishCommandRequest{Id: commandID + 1, Failed: true})
			d.remainsFor(time.Hour)
		},
		"not by the failure of a later command in the same turn": func(d *testDowntime) {
			d.begin(commandID + 1)
			d.finish(&admin.FinishCommandRequest{Id: commandID + 1})
			d.begin(commandID)
			d.finish(failure)
			d.remainsFor(10 * time.Minute)
			d.ends()
		},
		"not if the machine cannot be examined": func(d *testDowntime) {
			d.during("systemd", func() { d.remainsFor(time.Hour) }) // it is no directory
		},
	})
}

func TestTurn_EndsAfterARestart(t *testing.T) {
	testDowntimes(t, map[string]func(*testDowntime){
		"once the command has exited": func(d *testDowntime) {
			d.whileLocked(func() {
				d.remainsFor(time.Hour)
				d.finish(&admin.FinishCommandRequest{Id: commandID})
			})
			d.ends()
		},
		"not if the command has then begun a reboot": func(d *testDowntime) {
			d.whileLocked(func() { d.finish(&admin.FinishCommandRequest{Id: commandID, ShuttingDown: true}) })
			d.remainsFor(10 * time.Minute)
			d.ends()
		},
		"not before a scheduled shutdown": func(d *testDowntime) {
			d.during("systemd/shutdown/scheduled", func() { d.remainsFor(time.Hour) })
			d.ends()
		},
	})
}
