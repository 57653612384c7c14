// SPDX-License-Identifier: Apache-2.0

package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/backup/s3"
	"github.com/cleatd/cleat/daemon/internal/backups"
	"github.com/cleatd/cleat/daemon/internal/chain"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/objects"
)

// ErrWhich means that it is not clear what to restore.
var ErrWhich = errors.New("which backup to restore")

// place is the directory or the bucket's prefix that has the source.
type place struct {
	Request
	dir    string     // empty, or with a slash at its end
	bucket *s3.Bucket // nil for a directory
	named  *candidate // nil if the source is the whole place

	all    []*candidate // the oldest first
	family []*candidate // those that share the chosen one's history

	datedLater string
	warnings   []string
}

// candidate is a snapshot or a chain. Of a snapshot with a name of the user's choice, only
// the name is known.
type candidate struct {
	name     string
	cluster  uint64
	end      Moment
	size     int64 // of a chain, from its last base on
	diverged bool
	chain    *chain.Chain
	ledger   *ledger // nil until it is read
}

func (c *candidate) isChain() bool { return c.chain != nil }

func snapshotCandidate(b archive.Backup) *candidate {
	return &candidate{name: b.Name(), cluster: b.Cluster, end: Moment{Revision: b.Revision, Time: b.Time}, size: b.Size, diverged: b.Diverged}
}

// insert keeps candidates in the order of their revisions, and then of their times.
func insert(all []*candidate, c *candidate) []*candidate {
	i := len(all)
	for i > 0 && cmp.Or(cmp.Compare(all[i-1].end.Revision, c.end.Revision), all[i-1].end.Time.Compare(c.end.Time)) > 0 {
		i--
	}
	return slices.Insert(all, i, c)
}

func openPlace(ctx context.Context, r Request) (*place, error) {
	p := &place{Request: r}
	name, err := p.split()
	if err != nil {
		return nil, err
	}
	if name == "" {
		return p, p.list(ctx)
	}
	b, isBackup := archive.ParseName(name)
	p.named = (&candidate{name: name})
	if isBackup {
		p.named = snapshotCandidate(b)
	}
	_, isChain := chain.ParseID(name)
	if isChain || isBackup && r.At != (Moment{}) || name != "-" && !r.KeysOnly {
		err = p.list(ctx)
	}
	switch i := slices.IndexFunc(p.all, func(c *candidate) bool { return c.name == name }); {
	case err == nil && i >= 0:
		p.named = p.all[i]
	case isChain:
		return nil, cmp.Or(err, fmt.Errorf("%w: %s is missing or empty; name the folder above it", ErrWhich, p.Name))
	case err != nil && isBackup && !r.KeysOnly:
		p.warn("cannot look for newer backups, so repeat the revocations since this one: %v", err)
	}
	return p, nil
}

// split sets p.dir and p.bucket, and returns the name of the snapshot or the chain, if the
// source is one.
func (p *place) split() (name string, err error) {
	if p.Name == "-" {
		return p.Name, nil
	}
	p.dir, name = filepath.Split(strings.TrimRight(p.Name, "/"))
	_, isChain := chain.ParseID(name)
	isPlace := !isChain
	if s3.IsURL(p.Name) {
		at, err := s3.ParseURL(p.Name)
		if err != nil {
			return "", fmt.Errorf("%w: %v", settings.ErrConfig, err)
		}
		folder, snapshot := at.SplitFile()
		isPlace = at.Prefix == "" || isPlace && snapshot == ""
		if !isPlace {
			folder.Prefix = strings.TrimSuffix(strings.TrimSuffix(at.Prefix, name), "/")
		}
		p.bucket, err = backups.OpenBucket(p.Config, folder, 0)
		if err != nil {
			return "", err
		}
	} else if info, err := os.Stat(p.Name); err != nil {
		return "", err
	} else if !info.IsDir() {
		isPlace = false
	}
	if isPlace {
		p.dir, name = strings.TrimRight(p.Name, "/")+"/", ""
	}
	return name, nil
}

func (p *place) path(c *candidate) string { return p.dir + c.name }

func (p *place) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(p.warnings, text) {
		p.warnings = append(p.warnings, text)
	}
}

func (p *place) list(ctx context.Context) error {
	var store interface {
		List(context.Context) ([]archive.Backup, error)
		Objects() objects.Store
	} = archive.Folder{Path: p.dir + "."}
	if p.bucket != nil {
		store = p.bucket
	}
	snapshots, err := store.List(ctx)
	if err != nil {
		return err
	}
	archive.SortAt(snapshots, time.Now())
	for _, b := range snapshots {
		p.all = append(p.all, snapshotCandidate(b))
	}
	return p.listChains(ctx, store.Objects())
}

// choose returns the backup that has the moment, or else the closest one, and sets p.family.
func (p *place) choose(ctx context.Context) (*candidate, error) {
	if p.named != nil {
		p.findFamily()
		return p.named, nil
	}
	family, why := p.chooseHistory(ctx)
	if err := p.refuseMixture(ctx, family, why); err != nil {
		return nil, err
	}
	p.family = family
	chosen := family[len(family)-1]
	if p.At == (Moment{}) {
		if latest := latestDated(family); !latest.isChain() && !chosen.isChain() && latest.end.Time.After(chosen.end.Time) {
			p.datedLater = latest.name
		}
		return chosen, nil
	}
	if i := slices.IndexFunc(family, func(c *candidate) bool { return c.covers(p.At) }); i >= 0 {
		return family[i], nil
	}
	for _, c := range slices.Backward(family) { // the first snapshot after the moment is the least compacted
		if before(c.end, p.At) {
			break
		}
		if !c.isChain() {
			chosen = c
		}
	}
	return chosen, nil
}

// before compares m with a request.
func before(m, at Moment) bool { return m.Revision < at.Revision || m.Time.Before(at.Time) }

func latestDated(all []*candidate) *candidate {
	return slices.MaxFunc(all, func(a, b *candidate) int { return a.end.Time.Compare(b.end.Time) })
}

// findFamily looks for the named backup's history beside it.
func (p *place) findFamily() {
	p.family = slices.DeleteFunc(slices.Clone(p.all), func(c *candidate) bool { return c.cluster != p.named.cluster })
	if !slices.Contains(p.family, p.named) || isMixed(p.family) {
		p.family = []*candidate{p.named}
	}
}

// alternatives continues the error about a moment that the chosen backup lacks.
func (p *place) alternatives(chosen *candidate) (text string) {
	earlier := ""
	for _, c := range p.family {
		if c != chosen && c.isChain() {
			text += fmt.Sprintf("; %s has %v", c.name, c.chain.Ranges())
		} else if c != chosen && before(c.end, p.At) {
			earlier = fmt.Sprintf("; the closest earlier snapshot, %s, has revision %d", c.name, c.end.Revision)
		}
	}
	for _, h := range p.histories() {
		if h.cluster != chosen.cluster && p.Member.continues(h.cluster) {
			earlier += fmt.Sprintf("; %s, of the same lineage, ends at %s", h.newest().name, h.newest().end)
		}
	}
	return text + earlier
}
