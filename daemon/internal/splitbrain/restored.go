// SPDX-License-Identifier: Apache-2.0

package splitbrain

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/state"
)

// Users of etcd restore a snapshot on every machine, which here makes one cluster each.
// Such clusters are siblings: their snapshots have a member ID in common. Before a restored
// member first serves, it asks at the addresses of the snapshot's members, and yields to a
// sibling that serves. Those that start together run Burns' mutual exclusion algorithm:
//
//	waiting ◄──► claiming ──► serving
//
// A member waits while a sibling with a lower cluster ID is undecided. It serves after a
// round of requests that it began as claiming, and in which no sibling was claiming.
//
// Siblings may share no CA, so nothing authenticates a response. A member therefore decides
// once, before it has accepted a write, and afterwards only reports what it finds.
type phase string

const (
	waiting  phase = "waiting"
	claiming phase = "claiming"
	serving  phase = "serving"
)

// A restore stores two items in the ledger. The next restore keeps neither.
const (
	restoreBucket = "members/restore"
	originKey     = "origin"    // the peer addresses of the snapshot's members by their IDs, in JSON
	undecidedKey  = "undecided" // the restored cluster's ID, until it serves; a recovery changes that ID
)

const (
	// decisionTimeout is how long an undecided member waits for an address that neither
	// responds nor refuses connections. Its sibling may be restarting, or not yet in DNS.
	decisionTimeout = 10 * time.Second
	decisionPoll    = 100 * time.Millisecond
)

// NoteRestore records the members of the snapshot in a machine that has applied no command.
func NoteRestore(m *state.Machine, clusterID uint64, members []state.Member) error {
	origin := map[uint64]string{}
	for _, member := range members {
		for _, text := range member.PeerURLs {
			if u, err := url.Parse(text); err == nil && u.Port() != "" && origin[member.ID] == "" {
				origin[member.ID] = u.Host
			}
		}
	}
	text, err := json.Marshal(origin)
	if err != nil {
		return err
	}
	return m.LoadLedger(func(add func(state.LedgerItem) error) error {
		if err := add(state.LedgerItem{Bucket: restoreBucket, Key: []byte(originKey), Value: text}); err != nil {
			return err
		}
		return add(state.LedgerItem{Bucket: restoreBucket, Key: []byte(undecidedKey), Value: []byte(hexid.Padded(clusterID))})
	})
}

// origin returns what NoteRestore has recorded, or nil.
func (d *Detector) origin() (addresses map[uint64]string) {
	text, _ := d.Machine.LedgerGet(time.Time{}, restoreBucket, []byte(originKey)) // the store reports its own failure
	_ = json.Unmarshal(text, &addresses)                                          // a cluster that was never restored has none
	return addresses
}

// Undecided reports whether this member was restored and has never served. A single member
// must have applied its log.
func (d *Detector) Undecided() bool {
	id, _ := d.Machine.LedgerGet(time.Time{}, restoreBucket, []byte(undecidedKey)) // the store reports its own failure
	return string(id) == hexid.Padded(d.ClusterID) && len(d.Node.Members()) == 1
}

// siblingAddresses returns the other addresses of the snapshot's members, and those in the
// setting join. Either list counts only if it has this member's address: elsewhere, as in a
// drill, no client takes the restored cluster for the old one.
func (d *Detector) siblingAddresses(ctx context.Context) (all []string) {
	origin, own := d.origin(), d.config.Listeners.PeerAddress()
	if len(origin) == 0 || own == "" {
		return nil
	}
	resolve := func(addresses ...string) []string {
		return listen.ResolveAll(ctx, addresses, net.DefaultResolver.LookupHost)
	}
	join, _ := credential.JoinAddresses(d.config.Settings.Config()) // a restored member needs none
	for _, list := range [][]string{slices.Collect(maps.Values(origin)), join} {
		_, port, _ := net.SplitHostPort(own)
		samePort := slices.DeleteFunc(slices.Clone(list), func(a string) bool { return !strings.HasSuffix(a, ":"+port) })
		if slices.Contains(list, own) || len(samePort) > 0 && overlap(resolve(samePort...), resolve(own)) {
			all = append(all, list...)
		}
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(a string) bool { return a == own || isDisplaced(a) })
}

func overlap[T comparable](a, b []T) bool {
	return slices.ContainsFunc(a, func(x T) bool { return slices.Contains(b, x) })
}

// siblings asks at all addresses. It omits a sibling that has a member at this one's
// address: this machine was in that cluster, and the restore is meant to replace it.
func (d *Detector) siblings(ctx context.Context) []sibling {
	addresses := d.siblingAddresses(ctx)
	ctx, cancel := context.WithTimeout(ctx, decisionTimeout)
	defer cancel()
	found := make([]sibling, len(addresses))
	var calls sync.WaitGroup
	for i, address := range addresses {
		calls.Go(func() {
			var err error
			for found[i], err = d.askSibling(ctx, address); unreachable(err) && backoff.Sleep(ctx, probeInterval) == nil; {
				found[i], err = d.askSibling(ctx, address)
			}
		})
	}
	calls.Wait()
	return slices.DeleteFunc(found, func(s sibling) bool { return s.Phase == "" || s.HasCaller || s.cluster == d.ClusterID })
}

// Decide returns true if this member has yielded to a sibling. It must then restart, and finds
// datadir.SupersededNote. Otherwise it may serve. The peer listener must be open.
func (d *Detector) Decide(ctx context.Context, setWaiting func(string)) (yielded bool, err error) {
	if !d.Undecided() {
		return false, nil
	}
	defer setWaiting("")
	setWaiting("checking whether the backup was also restored on the machines of its other members")
	for {
		found := d.siblings(ctx)
		if ctx.Err() != nil {
			return false, context.Cause(ctx)
		}
		if at := slices.IndexFunc(found, sibling.serves); at >= 0 {
			return true, d.config.Dir.NoteSupersession(yieldNote(found[at]))
		}
		defers := slices.ContainsFunc(found, func(s sibling) bool { return s.cluster < d.ClusterID })
		contested := slices.ContainsFunc(found, func(s sibling) bool { return s.Phase == claiming })
		if waited := d.defers.Swap(defers); !waited && !defers && !contested {
			decided := state.LedgerCommand(time.Now(), []state.Op{{Bucket: restoreBucket, Key: []byte(undecidedKey)}})
			_, err := cluster.Committed(d.Node.Propose(ctx, decided))
			return false, err
		}
		_ = backoff.Sleep(ctx, decisionPoll) // the next round returns the error
	}
}

// yieldNote returns the note of a member that yields to a sibling.
//
// This version takes the state from the cause. The message must still begin as it does, up to the
// address, because older versions take the state from those words after a downgrade.
func yieldNote(to sibling) datadir.Supersession {
	message := fmt.Sprintf("a backup of the same cluster was also restored at %s, which serves as cluster %s, "+
		"so this member accepts no writes and no clients from the network. "+
		"To join that cluster, run cleatctl invite there, and its command here with --discard. "+
		"If this machine has the better backup, stop cleatd there and here, and restore it again here",
		to.address, hexid.Padded(to.cluster))
	return datadir.Supersession{Cause: datadir.ByRestore, Message: message}
}

// IsYield reports whether the message of datadir.SupersededNote comes from Decide. New callers
// use lifecycle.Facts.Yielded, which does not depend on the wording.
func IsYield(message string) bool { return datadir.IsOldYieldMessage(message) }

// rivalsRestore reports whether another cluster at one of siblingAddresses is a fault. Once
// this cluster has grown, an unrelated one is taken for a new use of the address.
func (d *Detector) rivalsRestore(ctx context.Context, member uint64, address string) bool {
	s, err := d.askSibling(ctx, address)
	if s.Phase != "" {
		return s.serves()
	}
	_, old := d.origin()[member]
	return old || err == nil && len(d.Node.Members()) == 1
}
