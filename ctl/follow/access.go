// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"cmp"
	"context"
	"sync"
)

// A watch reports keys, but not who may read them. The usual way to shut somebody out is to remove
// the access first, and to change the secret afterwards. So no revision is replayed before this
// cluster has all changes of users, roles and revocations that precede it at the source.
//
// A linearizable read of those reflects all that precedes a revision, if the source had that
// revision before the read began. An event proves this for its own revision, and the header of a
// response for all up to the source's. So each check also covers the backlog that the one before it
// has seen, and a busy source costs one check for each round trip, not one for each event. The
// header of a check's own response proves nothing: it may be read after the users.
//
// Not covered: etcd 3.4, which does not tell when its users have changed.

// accessCheck tracks the checks of one watch.
type accessCheck struct {
	*Follower
	covered int64 // revisions up to this one may be replayed
	seen    int64 // the source had this revision at the end of the last check
}

// cover returns nil if the changes up to a revision, which the watch has delivered, may be
// replayed. It fails with errNeedsSnapshot if the users must be loaded first.
func (a *accessCheck) cover(ctx context.Context, revision int64) error {
	if revision <= a.covered {
		return nil
	}
	var requests sync.WaitGroup
	var notCopied error
	if a.revocations != nil { // otherwise the source reports none
		requests.Go(func() { a.revocations, notCopied = a.copyRevocations(ctx, a.revocations) })
	}
	seen, err := a.compareUsers(ctx)
	requests.Wait()
	if err := cmp.Or(err, notCopied); err != nil {
		return err
	}
	a.covered, a.seen = max(revision, a.seen), seen
	return nil
}
