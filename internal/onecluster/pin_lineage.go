// SPDX-License-Identifier: Apache-2.0

package onecluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/rpcerror"
)

const (
	// askTimeout limits one request for a lineage, and askDelay is the time until the next one.
	askTimeout = 30 * time.Second
	askDelay   = time.Second

	emptyRevision = 1 // of a cluster that has never had a key
)

// Rule says in which other cluster a command can resume. Both rules rest on the lineage that a
// recovery, a restore and a take-over record, so a cluster without one, such as etcd, is refused.
type Rule int

const (
	// SharesHistory is for a command that reads again whatever depends on revisions. The other
	// cluster must come from the former one, or from one of its ancestors. If the former cluster was
	// empty, as that of a new machine before it joins, nothing is left behind, and any cluster will do.
	SharesHistory Rule = iota

	// LostNothing is for a command that does not repeat its work. The other cluster must continue
	// the former one, and have kept every revision that a response has shown.
	LostNothing
)

// Run calls work, which uses conn, and returns its result. When another cluster responds, it
// cancels work, and calls it again for that cluster if the rule allows it. Otherwise it returns
// a [ChangedError].
func (p *Pin) Run(ctx context.Context, conn grpc.ClientConnInterface, rule Rule, work func(context.Context) error) error {
	var accepted error // the last change that the rule has allowed
	for {
		working, stop := context.WithCancel(ctx)
		var result error
		done := make(chan struct{})
		go func() {
			defer close(done)
			result = work(working)
		}()
		change, changed := p.await(done)
		stop()
		<-done
		if !changed && accepted != nil && errors.Is(result, accepted) {
			// etcd's client gives a new watch the error of a stream that it is still closing.
			accepted = nil
			continue
		}
		if !changed || ctx.Err() != nil {
			return result
		}
		err := p.checkSuccessor(ctx, conn, change, rule)
		if ctx.Err() != nil {
			return result
		}
		if err != nil {
			return err
		}
		p.cluster.Store(change.To)
		accepted = change
	}
}

// await returns the next change of the cluster, or false once done is closed without one.
func (p *Pin) await(done <-chan struct{}) (ChangedError, bool) {
	for {
		var change ChangedError
		select {
		case change = <-p.changed:
		case <-done:
			if len(p.changed) == 0 { // check reports a change before it fails the call
				return ChangedError{}, false
			}
			continue
		}
		if change.From == p.cluster.Load() { // otherwise Run has dealt with it
			return change, true
		}
	}
}

// checkSuccessor returns nil if the rule allows the change.
func (p *Pin) checkSuccessor(ctx context.Context, conn grpc.ClientConnInterface, change ChangedError, rule Rule) error {
	p.mu.Lock()
	revision, former := p.revision, p.lineage
	p.mu.Unlock()
	if rule == SharesHistory && revision <= emptyRevision {
		return nil
	}
	other, err := askLineage(ctx, conn)
	switch {
	case rpcerror.Code(err) == codes.Unimplemented:
		return change
	case err != nil:
		return fmt.Errorf("%w (%v)", change, err)
	case other.ClusterId != change.To:
		return fmt.Errorf("%w, and the endpoints belong to more than one cluster", change)
	}
	allowed := keeps(other, change.From, revision)
	if rule == SharesHistory {
		allowed = keeps(other, change.From, 0) || former.GetClusterId() == change.From && restoresAncestor(other, former)
	}
	if !allowed {
		return change
	}
	return nil
}

// keeps reports whether a lineage has the history of a cluster up to a revision.
func keeps(lineage *admin.LineageResponse, cluster uint64, revision int64) bool {
	return slices.ContainsFunc(lineage.Histories, func(kept *admin.KeptHistory) bool {
		return kept.ClusterId == cluster && kept.Revision >= revision
	})
}

// restoresAncestor reports whether the other cluster has data of one that the former one comes
// from. That ancestor itself does not count: it was given up, and has the data from before.
func restoresAncestor(other, former *admin.LineageResponse) bool {
	if keeps(former, other.ClusterId, 0) {
		return false
	}
	return slices.ContainsFunc(former.Histories, func(ancestor *admin.KeptHistory) bool {
		return keeps(other, ancestor.ClusterId, emptyRevision+1)
	})
}

// LearnLineage waits for the lineage of the present cluster. Without it, [SharesHistory] refuses
// the restore of a backup from before that cluster began, such as a second attempt at a restore.
func (p *Pin) LearnLineage(ctx context.Context, conn grpc.ClientConnInterface) {
	lineage, err := askLineage(ctx, conn)
	if err != nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lineage = lineage
}

// askLineage asks until a cluster responds, which need not be the pinned one.
func askLineage(ctx context.Context, conn grpc.ClientConnInterface) (*admin.LineageResponse, error) {
	for {
		limited, cancel := context.WithTimeout(ctx, askTimeout)
		lineage, err := admin.NewSourceClient(conn).Lineage(limited, new(admin.LineageRequest), grpc.WaitForReady(true))
		cancel()
		if !rpcerror.Unserved(err) {
			return lineage, err
		}
		if stopped := backoff.Sleep(ctx, askDelay); stopped != nil {
			return nil, errors.Join(err, stopped)
		}
	}
}
