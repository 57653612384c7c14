// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// adviseOnDisk adds advice to a disk error of the running member. Such a member
// stops instead of running on without durable writes; everything acknowledged is
// in the log.
func (d *Daemon) adviseOnDisk(err error) error {
	if errors.Is(err, ErrConfig) {
		return err
	}
	return d.adviseOnFullDisk(d.adviseOnBrokenDisk(err))
}

// adviseOnBrokenDisk adds advice to a disk error other than that of a full disk.
func (d *Daemon) adviseOnBrokenDisk(err error) error {
	if errno := syscall.Errno(0); isDiskFull(err) || !errors.As(err, &errno) {
		return err
	}
	return fmt.Errorf("%w; repair the disk of %s (see dmesg) and restart cleatd: no acknowledged write is lost",
		err, d.config().DataDir)
}

// adviseOnDataDir adds advice to errors of a data directory with which no start
// can succeed. They wrap ErrConfig, so that systemd does not restart the member.
func (d *Daemon) adviseOnDataDir(err error) error {
	switch {
	case errors.Is(err, ErrConfig):
		return err
	case errors.Is(err, raft.ErrWrongMember):
		return fmt.Errorf("%w: data directory %s: member.json names another member than the raft log: %w", ErrConfig, d.dir.path, err)
	case isAny(err, kv.ErrDamaged, raft.ErrDamaged):
		return fmt.Errorf("%w: data directory %s: %w; %s", ErrConfig, d.dir.path, err, d.recoverySteps(err))
	}
	return d.adviseOnFormat(err)
}

// recoverySteps tells how to replace a corrupt data directory. It gives the steps for
// both cases if the member cannot know whether there are others.
func (d *Daemon) recoverySteps(cause error) string {
	rejoin := fmt.Sprintf("run cleatctl member remove %s and cleatctl invite on another member, and join again with the printed command",
		hexID(d.dir.memberID()))
	restore := "restore the newest snapshot or backup with cleatd restore (man cleatd-restore)"
	var steps string
	switch {
	case d.node != nil && d.hasPeers():
		steps = rejoin
	case d.node != nil, d.listeners != nil && d.peerAddress() == "" && d.dir.member.Joined == nil:
		steps = restore
	default:
		steps = "in a cluster, " + rejoin + "; for a single member, " + restore
	}
	return fmt.Sprintf("if this is the last copy of the newest data, first %s; to recover otherwise, move the directory away and keep it, then %s",
		d.salvageSteps(cause), steps)
}

// salvageSteps tells how to save what a corrupt data directory still has.
func (d *Daemon) salvageSteps(cause error) string {
	const guide = `see "Salvage a last copy" in /usr/share/doc/cleat/docs/operate/corruption.md`
	note := filepath.Join(d.dir.path, "state", kv.CorruptFile)
	if _, err := os.Stat(note); err != nil || !errors.Is(cause, kv.ErrCorruptFile) {
		return guide
	}
	return fmt.Sprintf("rename %s to %s and start cleatd to save what is readable (%s)",
		note, filepath.Join(filepath.Dir(note), kv.SalvageFile), guide)
}

// adviseOnContent is adviseOnDataDir for an error of any origin, in which
// raft.ErrWrongMember need not be about the directory.
func (d *Daemon) adviseOnContent(err error) error {
	if isAny(err, kv.ErrDamaged, raft.ErrDamaged) {
		return d.adviseOnDataDir(err)
	}
	return d.adviseOnFormat(err)
}

// adviseOnFormat adds advice to the error of a member that is older than its
// data or its cluster. No start can succeed with this version.
func (d *Daemon) adviseOnFormat(err error) error {
	if errors.Is(err, ErrConfig) || !isAny(err, kv.ErrFormat, raft.ErrFormat, state.ErrFormat, lease.ErrFormat) {
		return err
	}
	return fmt.Errorf("%w: data directory %s: %w: install a newer cleatd", ErrConfig, d.dir.path, err)
}

// adviseOnFullDisk adds advice to the error of a full disk.
func (d *Daemon) adviseOnFullDisk(err error) error {
	if !isDiskFull(err) {
		return err
	}
	if d.dir != nil && len(d.dir.keptNames()) > 0 {
		err = fmt.Errorf("%w; %s has the data of former members, which can be moved to another disk", err, d.dir.keptPath(""))
	}
	return fmt.Errorf("%w; free space on the disk of %s and restart cleatd: no acknowledged write is lost",
		err, d.config().DataDir)
}

// adviseToRepeat adds advice to a disk error of a command that can be repeated.
func (d *Daemon) adviseToRepeat(err error) error {
	var errno syscall.Errno
	switch {
	case errors.Is(err, ErrConfig):
		return err
	case errors.Is(err, kv.ErrCorruptFile):
		return d.adviseOnDataDir(err)
	case isDiskFull(err):
		return fmt.Errorf("%w; free space on the disk of %s and run the same command again", err, d.config().DataDir)
	case errors.As(err, &errno):
		return fmt.Errorf("%w; repair the disk of %s (see dmesg) and run the same command again", err, d.config().DataDir)
	}
	return err
}

// unlessFatal runs act and returns its error, or the first fatal error. It does
// not wait for act after a fatal error, because Pebble does not return from one.
func (d *Daemon) unlessFatal(act func() error) error {
	done := make(chan error, 1)
	go func() { done <- act() }()
	select {
	case err := <-done:
		if err == nil {
			return nil
		}
		return cmp.Or(d.takeFatal(), err)
	case err := <-d.fatal:
		return err
	}
}

func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// isDiskFailure reports whether a disk is full or broken. A failed step may have taken
// effect then, such as a rename whose directory could not be synced.
func isDiskFailure(err error) bool {
	return isDiskFull(err) || isAny(err, syscall.EIO, syscall.EROFS)
}

// dataDirError wraps ErrConfig around an error of accessing the data directory, unless
// the disk has failed: a restart may succeed then. A directory that is read-only from the
// start is more likely outside the unit's writable paths.
func dataDirError(err error) error {
	if isDiskFailure(err) && !errors.Is(err, syscall.EROFS) {
		return fmt.Errorf("data-dir: %w", err)
	}
	return fmt.Errorf("%w: data-dir: %v", ErrConfig, err)
}

// oneLine returns the text of an error as one line, for logs and status lines.
// A script with the line ends of Windows adds \r to its last argument.
func oneLine(err error) string {
	return strings.NewReplacer("\n", "; ", "\r", `\r`).Replace(err.Error())
}
