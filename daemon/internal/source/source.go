// SPDX-License-Identifier: Apache-2.0

// Package source turns what cleatd restore is given, and a moment, into one etcd snapshot.
//
//	snapshot → fetch, decrypt → cut the history ─┐
//	chain    → replay         → backup.Stream ───┴→ an unlinked file → a new member, or [Write]
//
// The invariant: the keys go back to the moment, but the CA does not. A certificate stays
// revoked if a later backup in the place, or the replaced data directory, has its revocation
// (ledger.go). Of several histories, that of the [Member] is chosen, unless another one may
// have later writes (history.go). No revision repeats (revision.go).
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
	"time"

	"filippo.io/age"

	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/backup/s3"
	"github.com/cleatd/cleat/daemon/internal/chain"
	"github.com/cleatd/cleat/daemon/internal/packaged"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/agefile"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/state"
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
	Member        Member
	ClusterKey    []byte                 // must open the CA; may be nil
	Opens         func(*pki.Backup) bool // whether a cluster key for that CA is at hand; may be nil
	KeysOnly      bool                   // the result needs no ledger
	Config        *settings.Config       // for a bucket
	Done, Total   *atomic.Int64          // bytes; Total includes two reads of the result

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
	Start      int64  // the first revision that repeats none; 0 for only snapshots without At
	Warnings   []string

	// Ledger replaces that of the snapshot. These are zero with KeysOnly.
	Ledger      state.LedgerCopy
	CA          *pki.Backup        // of Ledger
	Revocations int                // that were added to those of the CA's backup
	Proofs      []state.LedgerItem // see [backups.Proof]
}

// Open checks only the checksum of a snapshot that it does not cut.
func Open(ctx context.Context, r Request) (_ *Result, err error) {
	var p *place
	if err := packaged.AsCaller(func() (err error) { p, err = openPlace(ctx, r); return err }); err != nil {
		return nil, err
	}
	chosen, err := p.choose(ctx)
	if err != nil {
		return nil, err
	}
	result := &Result{Name: p.path(chosen), Cluster: chosen.cluster, DatedLater: p.datedLater}
	defer func() {
		if err != nil {
			result.Close()
		}
	}()
	if !chosen.isChain() {
		result.snapshot, err = p.open(ctx, chosen, 2)
		if err != nil {
			return nil, err
		}
	}
	if err := p.checkSecrets(ctx, chosen, result); err != nil {
		return nil, err
	}
	if !p.isWhole(chosen) {
		if err := p.convert(ctx, chosen, result); err != nil {
			return nil, err
		}
	}
	if !r.KeysOnly {
		if err := p.finishLedger(ctx, chosen, result); err != nil {
			return nil, err
		}
	}
	p.compareMember(chosen, result)
	result.Start = p.raise(chosen, time.Now())
	result.Warnings = p.warnings
	return result, nil
}

// isWhole reports whether the request is for a snapshot as it is.
func (r *Request) isWhole(c *candidate) bool { return r.At == Moment{} && !c.isChain() }

// checkSecrets finds a wrong cluster key, or the lack of the newest backup's identity, before
// the replay or the cut. A replay checks the identity of its own objects first.
func (p *place) checkSecrets(ctx context.Context, chosen *candidate, result *Result) (err error) {
	switch {
	case p.KeysOnly:
		return nil
	case !chosen.isChain():
		chosen.ledger, err = snapshotLedger(result.Name, result.Reader)
		if err != nil {
			return err
		}
	case p.wantsEnd(chosen) && p.ClusterKey == nil, !p.wantsEnd(chosen) && !chosen.covers(p.At): // the latter fails at once
		return nil
	}
	l, err := p.chooseCA(ctx, chosen)
	if err != nil {
		return err
	}
	return p.checkKey(l)
}

// compareMember warns of what the replaced directory has and the result lacks.
func (p *place) compareMember(chosen *candidate, result *Result) {
	m, end := p.Member, chosen.end.Revision
	if m.warning != "" {
		p.warn("%s", m.warning)
	}
	same := chosen.cluster == m.Cluster
	if chosen.cluster == 0 { // a snapshot's lineage has its own cluster, too
		lineage, _ := backup.ReadLineage(result.Reader, maxRevision) // backup.Check reports a corrupt file
		end, same = lineage[m.Cluster]
	} else if m.Cluster != 0 && m.changed.After(chosen.end.Time) && p.At == (Moment{}) &&
		!slices.ContainsFunc(p.all, func(c *candidate) bool { return c.cluster == m.Cluster }) && !same {
		p.warn("the replaced member has later changes, up to revision %d, but its cluster %016x has no backup there: to save them, run cleatd salvage on its data, which moves to kept/",
			m.revision, m.Cluster)
	}
	if same && p.At == (Moment{}) && m.Cluster != 0 && end > 0 && m.revision > end {
		p.warn("the replaced member has revision %d of cluster %016x, but the backup only %d: to save the later changes, run cleatd salvage on its data, which moves to kept/",
			m.revision, m.Cluster, end)
	}
}

// convert makes the snapshot of the requested moment.
func (p *place) convert(ctx context.Context, chosen *candidate, result *Result) (err error) {
	if chosen.isChain() {
		result.snapshot, result.Reached, err = p.replay(ctx, chosen)
	} else {
		whole := result.snapshot
		result.snapshot, result.Reached, err = p.cut(whole, chosen)
		whole.Close()
	}
	if errors.Is(err, chain.ErrOutOfRange) {
		return fmt.Errorf("%w%s", err, p.alternatives(chosen))
	}
	if broken, ok := errors.AsType[*chain.BrokenError](err); ok {
		return p.adviseOnBroken(broken)
	}
	if err == nil && !p.At.Time.IsZero() && result.Reached.Revision >= chosen.end.Revision && (p.named != nil || chosen == p.family[len(p.family)-1]) {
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
	return settings.Refusef("%w; %s", err, advice)
}

// Write saves the snapshot of a request as a new file, which exists only after a success. The
// scratch files are beside it.
func Write(ctx context.Context, r Request, path string) (_ *Result, err error) {
	if _, err := os.Lstat(path); err == nil {
		return nil, settings.Refusef("%q exists: choose another name for --output", path)
	}
	dir, _ := filepath.Split(path)
	r.Scratch = func() (string, error) { return fmt.Sprintf("%s.cleatd-restore-%016x", dir, rand.Uint64()), nil }
	probe, err := r.createUnlinked()
	if err != nil {
		return nil, settings.Refusef("cannot write beside %q: %w; choose another place for --output", path, err)
	}
	_ = probe.Close() // it is empty
	result, err := Open(ctx, r)
	if err != nil {
		return nil, err
	}
	defer func() { result.Close() }() // storeLedger may replace the snapshot
	found, err := backup.Check(result.Reader, 0)
	if err == nil && result.Reached.Revision == 0 {
		result.Reached, err = locate(result.Reader, found, Moment{})
	}
	if err == nil && !r.KeysOnly {
		err = r.storeLedger(result)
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
		{pki.ErrClusterKey, "; --cluster-key needs the key that was in use when the newest backup was saved"},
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
			return settings.Refusef("%w%s", err, known.advice)
		}
	}
	return err
}
