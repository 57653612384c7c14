// SPDX-License-Identifier: Apache-2.0

package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Keep says how many backups stay: the newest one of each of the last so many hours, days
// and weeks that have any.
type Keep struct{ Hourly, Daily, Weekly int }

// ParseKeep reads a text such as "24 hourly, 7 daily, 4 weekly".
func ParseKeep(text string) (k Keep, err error) {
	wrong := fmt.Errorf("%q is not a list such as \"24 hourly, 7 daily, 4 weekly\"", text)
	counts := map[string]*int{"hourly": &k.Hourly, "daily": &k.Daily, "weekly": &k.Weekly}
	for part := range strings.SplitSeq(text, ",") {
		words := strings.Fields(part)
		if len(words) != 2 || counts[words[1]] == nil {
			return Keep{}, wrong
		}
		n, err := strconv.Atoi(words[0])
		if err != nil || n < 1 || n > 10_000 {
			return Keep{}, wrong
		}
		*counts[words[1]] = n
		delete(counts, words[1]) // a second one is a mistake
	}
	return k, nil
}

// Surplus returns the backups that need not be kept. The argument is sorted, the oldest
// first. The last one always stays, and so does the one with the highest revision. Manual
// backups stay, and do not count.
func (k Keep) Surplus(all []Backup) []Backup {
	all = slices.DeleteFunc(slices.Clone(all), func(b Backup) bool { return b.Manual })
	stays := map[string]bool{}
	if len(all) > 0 {
		highest := all[0]
		for _, b := range all {
			if b.Revision >= highest.Revision {
				highest = b
			}
		}
		stays[all[len(all)-1].Name()], stays[highest.Name()] = true, true
	}
	for _, class := range []struct {
		count  int
		period func(time.Time) string
	}{
		{k.Hourly, func(t time.Time) string { return t.Format("2006-01-02 15") }},
		{k.Daily, func(t time.Time) string { return t.Format(time.DateOnly) }},
		{k.Weekly, func(t time.Time) string { year, week := t.ISOWeek(); return fmt.Sprint(year, " ", week) }},
	} {
		seen := map[string]bool{}
		for i := len(all) - 1; i >= 0 && len(seen) < class.count; i-- {
			if period := class.period(all[i].Time); !seen[period] {
				seen[period] = true
				stays[all[i].Name()] = true
			}
		}
	}
	var surplus []Backup
	for _, b := range all {
		if !stays[b.Name()] {
			surplus = append(surplus, b)
		}
	}
	return surplus
}

// PruneAfter deletes the backups that are not to be kept now that saved exists, and
// returns their number. before is what s listed before the snapshot of saved was taken.
//
// Only a backup that saved supersedes is deleted: one that is in before, with the same
// version, and has no higher revision. So members that prune at the same time keep each
// other's new backups. The exception is a name that is pruned and reused between the two
// steps of [Store.Remove].
// Manual, diverged and truncated backups are neither deleted nor counted as kept. A manual
// backup supersedes none: it may have been requested after an accident.
func PruneAfter(ctx context.Context, s Store, k Keep, before []Backup, saved Backup) (deleted int, err error) {
	if saved.Manual {
		return 0, nil
	}
	all, err := s.List(ctx)
	if err != nil {
		return 0, err
	}
	all = slices.DeleteFunc(all, func(b Backup) bool { return b.Diverged || b.Truncated() || b.Revision > saved.Revision })
	if !slices.ContainsFunc(all, func(b Backup) bool { return b.Name() == saved.Name() }) {
		return 0, nil // another member has deleted or marked it
	}
	type identity struct{ name, version string }
	superseded := map[identity]bool{}
	for _, b := range before {
		superseded[identity{b.Name(), b.Version}] = b.Name() != saved.Name()
	}
	SortAt(all, saved.Time)
	return remove(ctx, s, slices.DeleteFunc(k.Surplus(all), func(b Backup) bool { return !superseded[identity{b.Name(), b.Version}] }))
}

// Prune deletes the backups that are not to be kept, except diverged ones, and returns
// their number. A caller that has just saved a backup uses [PruneAfter].
func Prune(ctx context.Context, s Store, k Keep) (deleted int, err error) {
	all, err := s.List(ctx)
	if err != nil {
		return 0, err
	}
	return remove(ctx, s, k.Surplus(slices.DeleteFunc(all, func(b Backup) bool { return b.Diverged })))
}

// remove continues after a backup that cannot be deleted, but not if the store seems to be
// down. The error is ErrUndeletable only if all failures were.
func remove(ctx context.Context, s Store, surplus []Backup) (deleted int, err error) {
	const patience = 3 // consecutive failures that are not about the backup
	failures := 0
	for _, b := range surplus {
		failed := s.Remove(ctx, b)
		if failed == nil {
			deleted, failures = deleted+1, 0
			continue
		}
		refused := errors.Is(failed, ErrUndeletable)
		if err == nil || !refused && errors.Is(err, ErrUndeletable) {
			err = fmt.Errorf("delete %s: %w", b.Name(), failed)
		}
		if !refused && !errors.Is(failed, fs.ErrPermission) {
			failures++
		}
		if failures == patience || ctx.Err() != nil {
			break
		}
	}
	return deleted, err
}
