// SPDX-License-Identifier: Apache-2.0

package process

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/raft"
)

// An [Advisor] adds advice to the errors with which cleatd exits.
//
// An error wraps settings.ErrConfig only if no restart can succeed, because systemd then
// gives up. Callers pass the Advisor the errors of kv, raft and datadir, and package
// lifecycle has the states that those errors show.

// Advisor knows the circumstances of an error.
type Advisor struct {
	Path     string          // of the data directory
	Dir      *datadir.Dir    // nil until it is open
	Standing func() Standing // nil: Unknown
}

// Standing tells whether a member has others from which it can get its data again.
type Standing int

// The values of Standing.
const (
	StandingUnknown Standing = iota
	StandingAlone
	StandingInCluster
)

// Refusal returns the error of a member that does not start because of what its notes say.
// It returns nil for a member that may run.
func (a Advisor) Refusal(f lifecycle.Facts) error {
	switch f.Reason() {
	case lifecycle.RemovedRecovering:
		cause := fmt.Errorf("%w of a member that was removed", raft.ErrRecovering)
		return a.ToFinishRecovery(cause, "run cleatd join with the arguments that cleatctl invite prints there")
	case lifecycle.Removed:
		return a.Dir.RemovedError()
	case lifecycle.Outdated:
		return settings.Refusef("%s", f.WhyOutdated)
	case lifecycle.LogMissing:
		logDir := filepath.Join(a.Dir.Path(), "raft")
		cause := fmt.Errorf("%w: the log %s is missing, but the member has had one", raft.ErrDamaged, logDir)
		return a.toReplace(cause)
	}
	return nil
}

// OnDisk adds advice to a disk error of the running member. Such a member
// stops instead of running on without durable writes; everything acknowledged is
// in the log, unless that has disappeared.
func (a Advisor) OnDisk(err error) error {
	if errors.Is(err, settings.ErrConfig) {
		return err
	}
	memberLacksFile := errors.Is(err, fs.ErrNotExist) && a.Dir != nil && a.Dir.HasIdentity()
	if memberLacksFile && !raft.HasFiles(filepath.Join(a.Path, "raft")) {
		return settings.Refusef("data directory %s was deleted, moved or unmounted (%w): "+
			"put it back, and start cleatd; if it is lost, %s", a.Path, err, a.replacementSteps())
	}
	return a.OnFullDisk(a.OnBrokenDisk(err))
}

// OnBrokenDisk adds advice to a disk error other than that of a full disk.
func (a Advisor) OnBrokenDisk(err error) error {
	if errno := syscall.Errno(0); datadir.IsDiskFull(err) || !errors.As(err, &errno) {
		return err
	}
	return fmt.Errorf("%w; repair the disk of %s (see dmesg) and restart cleatd: no acknowledged write is lost",
		err, a.Path)
}

// OnDataDir adds advice to errors of a data directory with which no start
// can succeed. They wrap ErrConfig, so that systemd does not restart the member.
func (a Advisor) OnDataDir(err error) error {
	switch {
	case errors.Is(err, settings.ErrConfig):
		return err
	case errors.Is(err, raft.ErrWrongMember):
		return settings.Refusef("data directory %s: member.json names another member than the raft log: %w", a.Path, err)
	case IsAny(err, kv.ErrDamaged, raft.ErrDamaged):
		return a.toReplace(err)
	}
	return a.OnFormat(err)
}

// corruptError is the refusal of a corrupt member.
type corruptError struct {
	error
	cause error // without advice
}

func (e corruptError) Unwrap() error { return e.error }

// CauseOf returns the corruption that a refusal reports, without the advice.
func CauseOf(err error) error {
	if corrupt, is := errors.AsType[corruptError](err); is {
		return corrupt.cause
	}
	return err
}

// toReplace adds the next step for a corrupt data directory.
func (a Advisor) toReplace(cause error) error {
	return corruptError{settings.Refusef("data directory %s: %w; %s", a.Path, cause, a.nextStep()), cause}
}

// Unrepaired returns the error of a corrupt member that gives up its repair. advice may be empty.
func (a Advisor) Unrepaired(cause, reason, advice string) error {
	return settings.Refusef("data directory %s: %s; it is not repaired: %s; %s",
		a.Path, cause, reason, cmp.Or(advice, a.nextStep()))
}

// nextStep tells a corrupt member how to get its data back. Its files stay where they are.
func (a Advisor) nextStep() string {
	salvage := "save what is readable with " + a.SalvageCommand() +
		", then restore that file or a backup with cleatd restore"
	if a.standing() == StandingAlone {
		return salvage
	}
	return "if the other members have a leader, " + a.rejoinSteps() + "; otherwise " + salvage
}

// SalvageCommand returns the command that saves the readable data as a snapshot.
func (a Advisor) SalvageCommand() string {
	return "cleatd salvage '" + strings.ReplaceAll(a.Path, "'", `'\''`) + "' salvaged.db"
}

func (a Advisor) rejoinSteps() string {
	return fmt.Sprintf("run cleatctl member remove %s and cleatctl invite on another member, "+
		"and cleatd join with the printed arguments here",
		hexid.Padded(a.Dir.MemberID()))
}

func (a Advisor) standing() Standing {
	if a.Standing == nil {
		return StandingUnknown
	}
	return a.Standing()
}

// replacementSteps tells how a member gets new data. It gives the steps for both cases
// if the member cannot know whether there are others.
func (a Advisor) replacementSteps() string {
	rejoin := a.rejoinSteps()
	restore := "restore the newest snapshot or backup with cleatd restore (man cleatd-restore)"
	switch a.standing() {
	case StandingInCluster:
		return rejoin
	case StandingAlone:
		return restore
	}
	return "in a cluster, " + rejoin + "; for a single member, " + restore
}

// OnContent adds advice to an error that reports corrupt data or a newer format. Unlike
// OnDataDir it ignores raft.ErrWrongMember, which may also come from another member.
func (a Advisor) OnContent(err error) error {
	if IsAny(err, kv.ErrDamaged, raft.ErrDamaged) {
		return a.OnDataDir(err)
	}
	return a.OnFormat(err)
}

// OnFormat adds advice to the error of a member that is older than its
// data or its cluster. No start can succeed with this version.
func (a Advisor) OnFormat(err error) error {
	if errors.Is(err, settings.ErrConfig) || !IsAny(err, kv.ErrFormat, raft.ErrFormat, state.ErrFormat, lease.ErrFormat) {
		return err
	}
	return settings.Refusef("data directory %s: %w: install a newer cleatd", a.Path, err)
}

// OnFullDisk adds advice to the error of a full disk.
func (a Advisor) OnFullDisk(err error) error {
	if !datadir.IsDiskFull(err) {
		return err
	}
	if a.Dir != nil && len(a.Dir.KeptNames()) > 0 {
		err = fmt.Errorf("%w; %s has the data of former members, which cleatctl kept delete removes once cleatd runs",
			err, a.Dir.KeptPath(""))
	}
	return fmt.Errorf("%w; free space on the disk of %s and restart cleatd: no acknowledged write is lost",
		err, a.Path)
}

// ToRepeat adds advice to a disk error of a command that can be repeated.
func (a Advisor) ToRepeat(err error) error {
	var errno syscall.Errno
	switch {
	case errors.Is(err, settings.ErrConfig):
		return err
	case errors.Is(err, kv.ErrCorruptFile):
		return a.OnDataDir(err)
	case datadir.IsDiskFull(err):
		return fmt.Errorf("%w; free space on the disk of %s and run the same command again", err, a.Path)
	case errors.As(err, &errno):
		return fmt.Errorf("%w; repair the disk of %s (see dmesg) and run the same command again", err, a.Path)
	}
	return err
}

// OneLine returns the text of an error as one line, for logs and status lines.
// A script with the line ends of Windows adds \r to its last argument.
func OneLine(err error) string {
	return strings.NewReplacer("\n", "; ", "\r", `\r`).Replace(err.Error())
}

// ToFinishRecovery adds advice to raft.ErrRecovering. No start can succeed
// before one of the two steps.
func (a Advisor) ToFinishRecovery(err error, instead string) error {
	return settings.Refusef("data directory %s: %w; finish the recovery: "+
		"run cleatd recover --force-new-cluster with this member's settings and user; "+
		"if the old cluster has its majority again, instead %s",
		a.Path, err, instead)
}

// IsAny reports whether err is one of the sentinels.
func IsAny(err error, sentinels ...error) bool {
	return slices.ContainsFunc(sentinels, func(s error) bool { return errors.Is(err, s) })
}
