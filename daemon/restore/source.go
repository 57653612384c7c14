// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"sync/atomic"
	"syscall"

	"filippo.io/age"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/daemon/systemd"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/s3"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
)

// Moment is a revision with its time, which may be unknown. In a request, one field is set,
// or none for the latest state.
type Moment = chain.Moment

// DescribeMoment formats a moment, and omits an unknown time.
func DescribeMoment(m Moment) string {
	if m.Time.IsZero() {
		return fmt.Sprintf("revision %d", m.Revision)
	}
	return m.String()
}

// isBefore reports whether m is earlier than a requested moment. The field that the request leaves
// zero never decides, because nothing is earlier than zero.
func isBefore(m, requested Moment) bool {
	return m.Revision < requested.Revision || m.Time.Before(requested.Time)
}

// SourceRequest names a source and a moment.
type SourceRequest struct {
	Name          string // a snapshot, a chain, or a directory of them; a path, an s3:// URL or "-"
	At            Moment
	Identities    []age.Identity // decrypt the backups
	SkipHashCheck bool
	Member        StoredMember
	ClusterKey    []byte           // must open the CA; may be nil
	KeysOnly      bool             // the result needs no ledger, so steps 4 to 6 are skipped
	Config        *settings.Config // for a bucket
	Done, Total   *atomic.Int64    // progress in bytes; Total includes two reads of the result

	// Opens reports whether a cluster key that opens a CA is at hand. It is nil if that is not
	// known yet, as when the result is written to a file.
	Opens func(*pki.Backup) bool

	// Scratch returns the path of a directory that may be created and deleted. Unlinked files
	// are beside it. It is not called for a plain local snapshot without At.
	Scratch func() (string, error)
}

func (r *SourceRequest) hasMoment() bool { return r.At != Moment{} }

// wantsAsSaved reports whether c is a snapshot that the request takes with all its revisions.
func (r *SourceRequest) wantsAsSaved(c *candidate) bool { return !r.hasMoment() && !c.isChain() }

// wantsEndOf reports whether the request is for the latest state of the chain c.
func (r *SourceRequest) wantsEndOf(c *candidate) bool {
	return !r.hasMoment() || r.At.Time.After(c.end.Time)
}

// Source is an open snapshot, which the caller closes.
type Source struct {
	snapshot
	Name       string // of the backup that it was made of
	DatedLater string // a snapshot that was passed over although its name has a later time
	Cluster    uint64 // that saved the backup; zero if the name does not tell
	Reached    Moment // zero for a snapshot without At
	Highest    int64  // the highest revision of the replaced member, and of all backups in the source
	Warnings   []string

	// Ledger replaces that of the snapshot. These are zero with KeysOnly.
	Ledger      state.LedgerCopy
	CA          *pki.Backup        // of Ledger
	Revocations int                // how many were added to those of the CA's backup
	Proofs      []state.LedgerItem // see [backups.Proof]
}

// sourceSearch is the state of one call of [OpenSource].
type sourceSearch struct {
	SourceRequest

	// Step 1 sets these.
	dir     string       // the path or URL that has the backups; empty, or with a slash at its end
	bucket  *s3.Bucket   // nil for a local directory
	backups []*candidate // all in dir, by revision and then by time
	named   *candidate   // the backup that the user has named; nil if the source is a directory

	// chooseBackup sets these.
	chosenHistory []*candidate // the chosen backup and the others of its history, ordered as backups
	datedLater    string       // see Source.DatedLater

	warnings []string
}

// OpenSource takes the steps of source_doc.go. It returns [ErrWhichBackup] if the user must choose.
//
// Of a snapshot that is restored without a moment, it verifies only the checksum. The caller
// checks the contents.
func OpenSource(ctx context.Context, request SourceRequest) (_ *Source, err error) {
	r := &sourceSearch{SourceRequest: request}
	err = systemd.AsCaller(func() error { return r.listBackups(ctx) }) // step 1
	if err != nil {
		return nil, err
	}
	chosen, err := r.chooseBackup(ctx) // step 2
	if err != nil {
		return nil, err
	}
	result := &Source{Name: r.path(chosen), Cluster: chosen.cluster, DatedLater: r.datedLater}
	defer func() {
		if err != nil {
			result.Close()
		}
	}()
	err = r.readKeys(ctx, chosen, result) // step 3
	if err != nil {
		return nil, err
	}
	if !r.KeysOnly {
		err = r.buildLedger(ctx, chosen, result) // steps 4 to 6
		if err != nil {
			return nil, err
		}
	}
	r.warnIfMemberIsAhead(chosen, result)
	result.Highest = r.highestKnown(chosen) // step 7
	result.Warnings = r.warnings
	return result, nil
}

// readKeys is step 3. It sets the result's snapshot to the state of the chosen backup at the moment.
func (r *sourceSearch) readKeys(ctx context.Context, chosen *candidate, result *Source) (err error) {
	if !chosen.isChain() {
		result.snapshot, err = r.openSnapshot(ctx, chosen, resultReads)
		if err != nil {
			return err
		}
	}
	if !r.KeysOnly {
		err = r.checkSecretsEarly(ctx, chosen, result)
		if err != nil {
			return err
		}
	}
	if r.wantsAsSaved(chosen) {
		return nil
	}
	if chosen.isChain() {
		result.snapshot, result.Reached, err = r.replay(ctx, chosen)
	} else {
		saved := result.snapshot
		result.snapshot, result.Reached, err = r.truncate(saved, chosen)
		saved.Close()
	}
	if err != nil {
		return r.suggestAlternatives(err, chosen)
	}
	r.warnIfTimeIsPastTheEnd(chosen, result.Reached)
	return nil
}

// warnIfTimeIsPastTheEnd warns if a request for a time has left out no change. With a mistyped
// time, the result still has the very change that was to be undone. If an older snapshot was chosen
// automatically, its end is not the latest state, and there is no warning.
func (r *sourceSearch) warnIfTimeIsPastTheEnd(chosen *candidate, reached Moment) {
	wantsTime := !r.At.Time.IsZero()
	reachedEnd := reached.Revision >= chosen.end.Revision
	endIsLatest := r.named != nil || chosen == highestRevision(r.chosenHistory)
	if wantsTime && reachedEnd && endIsLatest {
		r.warn("the backup has no change after %s, so its latest state was restored", reached)
	}
}

// warn adds a warning to the result, unless it has that already.
func (r *sourceSearch) warn(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if !slices.Contains(r.warnings, text) {
		r.warnings = append(r.warnings, text)
	}
}

// interruptible turns signals into the cancellation of a context. It is for the times when
// plaintext is in files that have names, which the process must delete before it exits. At other
// times a signal terminates the process, and the kernel frees the unlinked files.
func interruptible(ctx context.Context) (_ context.Context, stop func()) {
	signals := []os.Signal{syscall.SIGTERM, syscall.SIGINT}
	if !signal.Ignored(syscall.SIGHUP) { // as it is under nohup
		signals = append(signals, syscall.SIGHUP)
	}
	return signal.NotifyContext(ctx, signals...)
}
