// SPDX-License-Identifier: Apache-2.0

package fence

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

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
)

// Users of etcd restore a snapshot on every machine. Here each restore makes a cluster of one
// member with a new cluster ID, so that habit would leave several clusters at the old addresses.
// Such clusters are siblings: their snapshots have a member ID in common.
//
// A restored member is undecided until it first serves. Before that, it asks in rounds at the
// addresses where a sibling may run, and yields if one serves. Siblings that start together choose
// one among them by Burns' mutual exclusion algorithm, with the cluster ID as the priority:
//
//	waiting ◄──► claiming ──► serving
//
// A member begins as claiming. It is waiting while its last round has found an undecided sibling
// with a lower cluster ID. It serves after a round that it began as claiming, and that has found no
// sibling which serves, is claiming, or has a lower ID.
//
// Of two siblings that ask and reach each other, at most one serves. Suppose that both did, and
// that A began its last round no later than B. From the beginning of that round on, A is claiming
// or serving. B's last round asks A after that, so B finds one of these phases and does not serve.
// One of them does serve: the lowest ID never waits, and all others stop claiming once they find it.
// The exception is deliberate: B ignores A if A has a member at B's address; see Detector.siblings.
//
// Yielding loses no write, because an undecided member has accepted none. It may have the newer
// backup, though, since the order of the starts and the IDs decide, and not the revision. It
// therefore keeps its data, and leaves the next step to the operator.
//
// Siblings may share no CA, so nothing authenticates a response. That is why a member decides only
// once: a forged response can keep a restore from serving, but cannot stop a cluster that is in use.
// Siblings that do not reach each other in time all serve. The probes report that fault once they
// get through.
type phase string

const (
	notSibling phase = ""
	waiting    phase = "waiting"
	claiming   phase = "claiming"
	serving    phase = "serving"
)

// A restore stores two items in the ledger. The next restore keeps neither.
const (
	restoreBucket = "members/restore"

	// originKey has the peer addresses of the snapshot's members by their IDs, in JSON.
	originKey = "origin"

	// undecidedKey has the restored cluster's ID, and is deleted before the member serves. A
	// recovery changes the cluster's ID, so a recovered member is not undecided.
	undecidedKey = "undecided"
)

const (
	// decisionTimeout is how long an undecided member waits for an address that neither
	// responds nor refuses connections. Its sibling may be restarting, or not yet in DNS.
	decisionTimeout = 10 * time.Second

	// decisionPoll is the delay between two rounds.
	decisionPoll = 100 * time.Millisecond
)

// NoteRestore records the members of the snapshot, and that the restored cluster is undecided.
// The machine must have applied no command.
func NoteRestore(m *state.Machine, clusterID uint64, members []state.Member) error {
	origin := map[uint64]string{}
	for _, member := range members {
		for _, text := range member.PeerURLs {
			u, err := url.Parse(text)
			isUsable := err == nil && u.Port() != ""
			if isUsable && origin[member.ID] == "" {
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
		id := []byte(hexid.Padded(clusterID))
		return add(state.LedgerItem{Bucket: restoreBucket, Key: []byte(undecidedKey), Value: id})
	})
}

// origin returns the addresses of the snapshot's members by their IDs, or nil.
func (d *Detector) origin() (addresses map[uint64]string) {
	text, _ := d.Machine.LedgerGet(time.Time{}, restoreBucket, []byte(originKey)) // the store reports its own failure

	_ = json.Unmarshal(text, &addresses) // a cluster that was never restored has none
	return addresses
}

// originIDs returns the IDs of the snapshot's members.
func (d *Detector) originIDs() []uint64 { return slices.Collect(maps.Keys(d.origin())) }

// Undecided reports whether this member was restored and has never served. A single member must
// have applied its log before the call, because the decision is an entry there.
func (d *Detector) Undecided() bool {
	id, _ := d.Machine.LedgerGet(time.Time{}, restoreBucket, []byte(undecidedKey)) // the store reports its own failure
	return string(id) == hexid.Padded(d.ClusterID) && d.isAlone()
}

func (d *Detector) isAlone() bool { return len(d.Node.Members()) == 1 }

// Decide returns true if this member has yielded to a sibling. It must then restart, and finds
// datadir.SupersededNote. Otherwise it may serve. The peer listener must be open, so that the
// siblings find this member while it looks for them.
func (d *Detector) Decide(ctx context.Context, setWaiting func(string)) (yielded bool, err error) {
	if !d.Undecided() {
		return false, nil
	}
	defer setWaiting("")
	setWaiting("checking whether the backup was also restored on the machines of its other members")
	for {
		beganClaiming := !d.waiting.Load()
		found := d.siblings(ctx)
		if ctx.Err() != nil { // the round may have missed a sibling
			return false, context.Cause(ctx)
		}
		if at := slices.IndexFunc(found, sibling.serves); at >= 0 {
			return true, d.config.Dir.NoteSupersession(yieldNote(found[at]))
		}

		outranked := slices.ContainsFunc(found, func(s sibling) bool { return s.cluster < d.ClusterID })
		contested := slices.ContainsFunc(found, func(s sibling) bool { return s.Phase == claiming })
		d.waiting.Store(outranked)
		if beganClaiming && !outranked && !contested {
			return false, d.commitToServe(ctx)
		}
		_ = backoff.Sleep(ctx, decisionPoll) // the next round returns the error
	}
}

// commitToServe ends the undecided state durably. It precedes the first write of a client in the
// log, so a member that has accepted a write does not decide again after a restart.
func (d *Detector) commitToServe(ctx context.Context) error {
	deletion := state.Op{Bucket: restoreBucket, Key: []byte(undecidedKey)}
	_, err := cluster.Committed(d.Node.Propose(ctx, state.LedgerCommand(time.Now(), []state.Op{deletion})))
	return err
}

// yieldNote returns the note of a member that yields to a sibling.
func yieldNote(to sibling) datadir.Supersession {
	message := fmt.Sprintf("a backup of the same cluster was also restored at %s, which serves as cluster %s, "+
		"so this member accepts no writes and no clients from the network. "+
		"To join that cluster, run cleatctl invite there, and its command here with --discard. "+
		"If this machine has the better backup, stop cleatd there and here, and restore it again here",
		to.address, hexid.Padded(to.cluster))
	return datadir.Supersession{Cause: datadir.ByRestore, Message: message}
}

// siblings makes one round of requests, and returns the siblings that compete with this member.
//
// A sibling that has a member at this one's address does not compete. This machine was in that
// cluster, and the operator has restored it in order to replace that cluster.
func (d *Detector) siblings(ctx context.Context) (competing []sibling) {
	addresses := d.siblingAddresses(ctx)
	ctx, cancel := context.WithTimeout(ctx, decisionTimeout)
	defer cancel()
	responses := make([]sibling, len(addresses))
	var calls sync.WaitGroup
	for i, address := range addresses {
		calls.Go(func() { responses[i] = d.askUntilReachable(ctx, address) })
	}
	calls.Wait()

	for _, s := range responses {
		isSelf := s.cluster == d.ClusterID // under another name
		if s.Phase != notSibling && !s.HasCaller && !isSelf {
			competing = append(competing, s)
		}
	}
	return competing
}

// askUntilReachable retries while it is unknown whether anything listens at an address. After any
// other failure, and when ctx is done, the machine counts as no sibling.
func (d *Detector) askUntilReachable(ctx context.Context, address string) sibling {
	for {
		s, err := d.askSibling(ctx, address)
		if !unreachable(err) {
			return s
		}
		if err := backoff.Sleep(ctx, probeInterval); err != nil {
			return s
		}
	}
}

// siblingAddresses returns the addresses at which a sibling may run: those of the snapshot's
// members, and those in the setting join. A cluster that was never restored has none.
//
// Either list counts only if it has this member's own address. Elsewhere, as in a drill, no client
// takes the restored cluster for the old one, and it must be able to serve beside it.
func (d *Detector) siblingAddresses(ctx context.Context) []string {
	origin := d.origin()
	own := d.config.Listeners.PeerAddress()
	if len(origin) == 0 || own == "" {
		return nil
	}
	var all []string
	for _, list := range [][]string{slices.Collect(maps.Values(origin)), d.joinAddresses()} {
		if includesAddress(ctx, list, own) {
			all = append(all, list...)
		}
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(a string) bool { return a == own || isDisplaced(a) })
}

// includesAddress reports whether a list has an address, possibly under another host name. It looks
// up only the names that have the address's port.
func includesAddress(ctx context.Context, list []string, address string) bool {
	if slices.Contains(list, address) {
		return true
	}
	_, port, _ := net.SplitHostPort(address) // it is that of a listener
	var samePort []string
	for _, each := range list {
		if strings.HasSuffix(each, ":"+port) {
			samePort = append(samePort, each)
		}
	}
	return len(samePort) > 0 && overlap(resolve(ctx, samePort...), resolve(ctx, address))
}

func overlap[T comparable](a, b []T) bool {
	return slices.ContainsFunc(a, func(x T) bool { return slices.Contains(b, x) })
}

// rivalsRestore reports whether a member of another cluster at one of siblingAddresses is a fault.
// The probes ask that after this member has decided, so the result only goes into the status.
func (d *Detector) rivalsRestore(ctx context.Context, member uint64, address string) bool {
	s, err := d.askSibling(ctx, address)
	if s.Phase != notSibling { // an undecided one accepts no writes, and is about to yield
		return s.serves()
	}
	if _, wasInSnapshot := d.origin()[member]; wasInSnapshot { // the old cluster still runs
		return true
	}
	// The cluster is unrelated. While this member is alone, the machine is presumably meant to join
	// it, and has founded a cluster instead. Once this cluster has grown, the address has a new use.
	responded := err == nil
	return responded && d.isAlone()
}
