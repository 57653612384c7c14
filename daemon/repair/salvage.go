// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// Salvage salvages a directory into a new file, which exists only after a success. Its temporary
// files are beside that. If their disk fails, it leaves goroutines behind, because Pebble may
// be blocked.
func Salvage(ctx context.Context, dir, file string) (_ *SalvageReport, err error) {
	outputDir, name := filepath.Split(file) // filepath.Dir would shorten link/../file to the wrong directory
	outputDir, err = filepath.EvalSymlinks(outputDir + ".")
	if err != nil {
		return nil, cannotWrite(file, err)
	}
	if err := checkPaths(dir, outputDir, file); err != nil {
		return nil, settings.Refusef("%w", err)
	}
	unlock, err := lockAgainstMember(dir)
	if err != nil {
		return nil, err
	}
	defer unlock()
	scratch, err := os.MkdirTemp(outputDir, ".cleatd-salvage-")
	if err != nil {
		return nil, cannotWrite(file, err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()

	written := filepath.Join(scratch, "snapshot")
	report, err := untilFatal(func(fatal func(error)) (*SalvageReport, error) {
		return save(ctx, dir, written, fatal)
	})
	switch {
	case errors.Is(err, settings.ErrConfig):
		return nil, err
	case errors.Is(err, backup.ErrNoSpace), errors.Is(err, syscall.ENOSPC):
		return nil, fmt.Errorf("%q was not written: %w; choose a disk with room for twice the data", file, err)
	case err != nil:
		return nil, fmt.Errorf("%q was not written: %w", file, err)
	}
	report.File, report.Kept = file, datadir.IsKept(dir)
	return report, publish(written, filepath.Join(outputDir, name))
}

func cannotWrite(file string, err error) error {
	return settings.Refusef("cannot write beside %q: %w; choose another place for the file", file, err)
}

// untilFatal returns the result of work, or the error with which work calls fatal, whichever comes
// first. A store calls fatal if it cannot write, and Pebble may then block forever. So work runs on
// its own goroutine, which is abandoned in that case.
func untilFatal[T any](work func(fatal func(error)) (T, error)) (T, error) {
	type result struct {
		value T
		err   error
	}
	first := make(chan result, 1)
	finish := func(r result) {
		select {
		case first <- r:
		default:
		}
	}
	go func() {
		value, err := work(func(err error) { finish(result{err: err}) })
		finish(result{value, err})
	}()
	r := <-first
	return r.value, r.err
}

// save takes steps 2 to 5 of salvage_doc.go, except that it does not publish the file.
func save(ctx context.Context, dir, file string, fatal func(error)) (*SalvageReport, error) {
	best, err := chooseVersion(ctx, dir, kv.Options{Dir: filepath.Dir(file), Fatal: fatal})
	if err != nil {
		return nil, adviseOnFormat(err)
	}
	defer best.close()
	best.ClusterKey = best.findClusterKey(dir)
	if best.isWorthless() {
		return nil, settings.Refusef("nothing in %q can be salvaged: the member had not received its data yet, "+
			"or the manifest or a table that spans all keys is unreadable and the log cannot replace it; "+
			"use another member's directory, or restore a backup", dir)
	}
	best.Doubts = datadir.Doubts(dir, best.knowsMember)
	if len(best.Doubts) > 0 {
		// The membership may be stale, too. For example, the log of a member that has not caught
		// up begins when the founder was alone.
		best.Alone = false
	}
	err = best.write(ctx, file)
	best.Revision = best.view.Revision()
	return &best.SalvageReport, err
}

// chooseVersion is steps 2 and 3. It returns the version of the store to save, which the caller
// closes. That is the newest one, unless it is not intact and an older one can replace it.
func chooseVersion(ctx context.Context, dir string, o kv.Options) (_ *attempt, err error) {
	var best *attempt
	defer func() {
		if err != nil && best != nil {
			best.close()
		}
	}()
	for store, openErr := range kv.Salvage(filepath.Join(dir, "state"), o) {
		if store == nil {
			return nil, openErr
		}
		a := newAttempt(store, openErr)
		// A member applies only committed entries. So what the newest version had applied is
		// committed, even if the log does not say so.
		committed := a.storedIndex
		if best != nil {
			committed = best.storedIndex
		}
		if err := a.read(ctx, dir, committed); err != nil {
			a.close()
			return nil, err
		}
		switch {
		case best == nil:
			best = a
		case a.canReplace(best):
			best.close()
			best = a
		default:
			a.close()
		}
		// An older version needs all entries that this one needs, and more. If some are unreadable,
		// it cannot catch up, and is only of use if the alternative is no keys at all.
		olderIsFutile := a.LogCut && !best.keyless
		if best.intact || olderIsFutile {
			break
		}
	}
	return best, nil // kv.Salvage yields at least once
}

func adviseOnFormat(err error) error {
	if errors.Is(err, kv.ErrFormat) || errors.Is(err, state.ErrFormat) {
		return settings.Refusef("%w; install a newer cleatd", err)
	}
	return err
}
