// SPDX-License-Identifier: Apache-2.0

// Package source turns what cleatd restore is given, and a moment, into one etcd snapshot.
//
//	snapshot → fetch, decrypt → cut the history ─┐
//	chain    → replay         → backup.Stream ───┴→ an unlinked file → a new member, or [Write]
//
// The invariant: the keys go back to the moment, but the CA does not. The ledger comes from
// the newest readable backup of the cluster, so a revoked certificate stays revoked.
//
// Under sudo, it reads the source as the caller and writes as the service's user. Package
// daemon loads the snapshot.
package source

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"

	"filippo.io/age"

	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/backup/s3"
	"github.com/cleatd/cleat/daemon/internal/packaged"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/agefile"
	"github.com/cleatd/cleat/internal/chain"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki"
)

// Moment is a revision with its time, which may be unknown. In a request, one field is set,
// or none for the latest.
type Moment = chain.Moment

// Describe omits an unknown time.
func Describe(m Moment) string {
	if m.Time.IsZero() {
		return fmt.Sprintf("revision %d", m.Revision)
	}
	return m.String()
}

// Request names a source and a moment.
type Request struct {
	Name          string // a snapshot, a chain, or a directory of them; a path, an s3:// URL or "-"
	At            Moment
	Identities    []age.Identity
	SkipHashCheck bool
	KeysOnly      bool             // the result may have the CA of the moment, which saves a replay
	Config        *settings.Config // for a bucket
	Done, Total   *atomic.Int64    // bytes; Total includes two reads of the result

	// Scratch returns the path of a directory that may be created and deleted. Unlinked files
	// are beside it. It is not called for a plain local snapshot without At.
	Scratch func() (string, error)
}

// Result is an open snapshot, which the caller closes.
type Result struct {
	snapshot
	Name       string // of the backup that it was made of
	DatedLater string // a snapshot that was passed over although its name has a later time
	Cluster    uint64 // 0: unknown
	Reached    Moment // zero for a snapshot without At
	Highest    int64  // the highest revision in or beside the source; 0 for only snapshots without At
	Warnings   []string
}

// Open checks only the checksum of a snapshot that it does not cut.
func Open(ctx context.Context, r Request) (*Result, error) {
	var p *place
	if err := packaged.AsCaller(func() (err error) { p, err = openPlace(ctx, r); return err }); err != nil {
		return nil, err
	}
	chosen, err := p.choose()
	if err != nil {
		return nil, err
	}
	result := &Result{Name: p.path(chosen), Cluster: chosen.cluster, DatedLater: p.datedLater}
	if r.At == (Moment{}) && !chosen.isChain() {
		result.snapshot, err = p.open(ctx, chosen, 2)
	} else {
		err = p.convert(ctx, chosen, result)
	}
	if err != nil {
		return nil, err
	}
	if r.At != (Moment{}) || slices.ContainsFunc(p.family, (*candidate).isChain) {
		result.Highest = p.highest
	}
	result.Warnings = p.warnings
	return result, nil
}

// convert makes the snapshot of the requested moment.
func (p *place) convert(ctx context.Context, chosen *candidate, result *Result) (err error) {
	if chosen.isChain() {
		result.snapshot, result.Reached, err = p.replay(ctx, chosen)
	} else {
		result.snapshot, result.Reached, err = p.cut(ctx, chosen)
	}
	if errors.Is(err, chain.ErrOutOfRange) {
		return fmt.Errorf("%w%s", err, p.alternatives(chosen))
	}
	if broken, ok := errors.AsType[*chain.BrokenError](err); ok {
		return p.adviseOnBroken(broken)
	}
	if err == nil && !p.At.Time.IsZero() && result.Reached.Revision >= p.last && (p.named != nil || chosen == p.all[len(p.all)-1]) {
		p.warn("the backup has no change after %s, so its latest state was restored", result.Reached)
	}
	return err
}

// adviseOnBroken names the latest state that can be restored instead.
func (p *place) adviseOnBroken(err *chain.BrokenError) error {
	advice := "choose another moment or another backup"
	if err.Latest.Revision != 0 {
		advice = fmt.Sprintf("restore it with --at %d", err.Latest.Revision)
	}
	for _, c := range p.family {
		if !c.isChain() && c.end.Revision > err.Latest.Revision { // --at raises the revision
			advice = fmt.Sprintf("restore the later snapshot %q with --at %d, or an earlier moment", p.path(c), c.end.Revision)
		}
	}
	return fmt.Errorf("%w: %w; %s", settings.ErrConfig, err, advice)
}

// newestLedger returns a snapshot with the ledger of the newest readable backup. It returns
// none if that is not newer than what the chosen backup has at the moment.
func (p *place) newestLedger(ctx context.Context, chosen *candidate) (snapshot, error) {
	for rest := slices.Clone(p.family); len(rest) > 0 && !p.KeysOnly; {
		c := rest[len(rest)-1]
		if c == chosen && (!c.isChain() || p.wantsEnd(c)) || !slices.Contains(rest, chosen) && before(c.end, p.At) {
			break
		}
		rest = rest[:len(rest)-1]
		s, err := p.ledgerOf(ctx, c)
		broken, isBroken := errors.AsType[*chain.BrokenError](err)
		switch locked := errors.Is(err, agefile.ErrIdentity); {
		case locked && p.named == nil:
			return s, fmt.Errorf("%w; if that key is lost, accept an older CA by restoring %q", err, p.path(chosen))
		case isBroken && broken.Latest.Revision != 0 && c.limit == Moment{}: // by time, because a revocation raises no revision
			rest = insert(rest, &candidate{name: c.name, chain: c.chain, end: broken.Latest, limit: Moment{Time: broken.Latest.Time}})
		case !locked && !isBroken && !errors.Is(err, file.ErrDamaged) && !errors.Is(err, file.ErrNoChecksum) && !errors.Is(err, file.ErrNotSnapshot):
			return s, err
		}
		p.warn("the CA may lack its last changes, so repeat recent revocations: %v", err)
	}
	return snapshot{}, nil
}

// Write saves the snapshot of a request as a new file, which exists only after a success. The
// scratch files are beside it.
func Write(ctx context.Context, r Request, path string) (_ *Result, err error) {
	if _, err := os.Lstat(path); err == nil {
		return nil, fmt.Errorf("%w: %q exists: choose another name for --output", settings.ErrConfig, path)
	}
	dir, _ := filepath.Split(path)
	r.Scratch = func() (string, error) { return fmt.Sprintf("%s.cleatd-restore-%016x", dir, rand.Uint64()), nil }
	probe, err := r.createUnlinked()
	if err != nil {
		return nil, fmt.Errorf("%w: cannot write beside %q: %w; choose another place for --output", settings.ErrConfig, path, err)
	}
	_ = probe.Close() // it is empty
	result, err := Open(ctx, r)
	if err != nil {
		return nil, err
	}
	defer result.Close()
	found, err := backup.Check(result.Reader, 0)
	if err == nil && result.Reached.Revision == 0 {
		result.Reached, err = locate(result.Reader, found, Moment{})
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", result.Name, err)
	}
	ctx, stop := interruptible(ctx)
	defer stop()
	to, err := durable.Create(path)
	if err != nil {
		return nil, err
	}
	content := archive.WithChecksum(io.NewSectionReader(result.file, 0, result.Size()))
	if _, err := archive.CopyPaced(io.MultiWriter(to, counter{r.Done}), content, ctx.Err); err != nil {
		return nil, errors.Join(err, to.Discard())
	}
	return result, to.Commit()
}

// interruptible catches signals while plaintext is in files that have names. At other times
// a signal terminates the process.
func interruptible(ctx context.Context) (_ context.Context, stop func()) {
	signals := []os.Signal{syscall.SIGTERM, syscall.SIGINT}
	if !signal.Ignored(syscall.SIGHUP) { // as it is under nohup
		signals = append(signals, syscall.SIGHUP)
	}
	return signal.NotifyContext(ctx, signals...)
}

// Advise adds the next step to an error about a source. If the administrator can fix it, the
// result wraps ErrConfig.
func Advise(err error) error {
	switch {
	case errors.Is(err, settings.ErrConfig):
		return err
	case errors.Is(err, backup.ErrNoSpace), errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("%w; free space on the disk for three times the data, and run the same command again", err)
	case errors.Is(err, context.Canceled):
		return errors.New("interrupted; nothing was restored")
	}
	for _, known := range []struct {
		err    error
		advice string
	}{
		{file.ErrNoChecksum, "; if it is such a copy, use --skip-hash-check"},
		{file.ErrNotSnapshot, "; use an uncompressed file from cleatctl snapshot save or etcdctl snapshot save"},
		{file.ErrDamaged, "; copy it again, or use an older one"},
		{backup.ErrNewerVersion, "; install a newer cleatd"},
		{backup.ErrRevisionBump, "; use a smaller --bump-revision"},
		{pki.ErrNoCA, ": it is from etcd or an old version of cleat; without --cluster-key the new cluster creates a new CA"},
		{pki.ErrClusterKey, "; --cluster-key needs the key that was in use when the snapshot was saved, or with --at, the newest backup"},
		{pki.ErrSealed, "; copy it again, or use an older one"},
		{pki.ErrFormat, "; install a newer cleatd"},
		{ErrWhich, ""},
		{chain.ErrOutOfRange, ""},
		{agefile.ErrIdentity, ""},
		{s3.ErrNoKeys, ""},
		{os.ErrNotExist, ""},
		{os.ErrPermission, ""},
	} {
		if errors.Is(err, known.err) {
			return fmt.Errorf("%w: %w%s", settings.ErrConfig, err, known.advice)
		}
	}
	return err
}
