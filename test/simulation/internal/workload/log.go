// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bytes"
	"encoding/binary"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/klauspost/compress/s2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/state"
)

// The kinds of commands, as the log stores them.
const (
	kindExpire     = 8
	kindCheckpoint = 9
	kindAlarmOn    = 17
	kindAlarmOff   = 18
)

// requestKinds are the commands whose body is a request of etcd's API.
var requestKinds = map[byte]proto.Message{
	2: new(pb.PutRequest), 3: new(pb.DeleteRangeRequest), 4: new(pb.TxnRequest), 5: new(pb.CompactionRequest),
	6: new(pb.LeaseGrantRequest), 7: new(pb.LeaseRevokeRequest),
	40: new(pb.AuthEnableRequest), 41: new(pb.AuthDisableRequest),
	43: new(pb.AuthUserAddRequest), 44: new(pb.AuthUserDeleteRequest), 45: new(pb.AuthUserChangePasswordRequest),
	46: new(pb.AuthUserGrantRoleRequest), 47: new(pb.AuthUserRevokeRoleRequest),
	48: new(pb.AuthRoleAddRequest), 49: new(pb.AuthRoleDeleteRequest),
	50: new(pb.AuthRoleGrantPermissionRequest), 51: new(pb.AuthRoleRevokePermissionRequest),
}

// outcome is what a command did in the model.
type outcome struct {
	who      caller
	calls    uint64 // that were sent before it was applied
	response proto.Message
	err      error
	point    int // after it
}

// appliedEntry is what an entry did in the model.
type appliedEntry struct {
	outcomes []*outcome // nil for commands that have no response in the model
	point    int        // after it
	leases   int
}

// logState is how far the model has come in the log.
type logState struct {
	index, term uint64
	entries     map[uint64]appliedEntry
	announced   []state.Entry            // after index: a member was about to apply them
	announcedAt map[uint64]time.Duration // by index, until the model has the entry
	madeAt      []time.Duration          // by revision: no member had it earlier
	alarms      map[alarm]bool
}

// Applied is called after each Apply of any member, also when it replays its log. The
// first member that reports an index defines it, and all are compared with the model.
//
// The call is also made before Apply, with nil results. So the model misses no entry if
// the member dies in between, and knows which entries a response may already reflect.
func (w *Workload) Applied(m *state.Machine, entries []state.Entry, results [][]byte) {
	if len(entries) == 0 {
		return
	}
	index, revision, compacted, leases := m.AppliedIndex(), m.Store().Revision(), m.Store().Compacted(), m.Leases().Len()
	rules := m.Rules()
	w.mu.Lock()
	defer w.mu.Unlock()
	if results == nil {
		w.announceLocked(entries)
		return
	}
	defer w.advanced.Broadcast()
	for _, e := range entries {
		for ; len(w.announced) > 0 && w.announced[0].Index <= e.Index; w.announced = w.announced[1:] {
			if missed := w.announced[0]; missed.Index < e.Index {
				w.executeLocked(missed, make([][]byte, len(missed.Commands)))
			}
		}
		own := results[:len(e.Commands)]
		results = results[len(own):]
		w.executeLocked(e, own)
		w.compareResultsLocked(e.Index, own)
	}
	want, known := w.entries[index]
	switch p := w.points[want.point]; {
	case !known || index != entries[len(entries)-1].Index:
	case revision != p.revision || compacted != p.compacted || leases != want.leases:
		w.failf(ruleState, "after entry %d a member has revision %d, compact revision %d and %d leases; want %d, %d and %d",
			index, revision, compacted, leases, p.revision, p.compacted, want.leases)
	case rules.Revision != p.rules.revision || rules.Enabled != p.rules.enabled:
		w.failf(ruleState, "after entry %d a member has auth revision %d, enabled %t; want %d, %t",
			index, rules.Revision, rules.Enabled, p.rules.revision, p.rules.enabled)
	}
}

// horizonLocked returns the newest entry that a response can reflect.
func (w *Workload) horizonLocked() uint64 {
	if n := len(w.announced); n > 0 {
		return w.announced[n-1].Index
	}
	return w.index
}

func (w *Workload) announceLocked(entries []state.Entry) {
	for _, e := range entries {
		if n := len(w.announced); e.Index > w.index && (n == 0 || e.Index > w.announced[n-1].Index) {
			e.Commands = slices.Clone(e.Commands)
			for i, c := range e.Commands {
				e.Commands[i] = bytes.Clone(c)
			}
			w.announced, w.announcedAt[e.Index] = append(w.announced, e), w.config.Now()
		}
	}
}

// executeLocked adds an entry to the model, unless that has it.
func (w *Workload) executeLocked(e state.Entry, results [][]byte) {
	if e.Index <= w.index {
		return
	}
	if e.Term != w.term {
		for _, g := range w.leases {
			g.age = 0
		}
	}
	w.index, w.term = e.Index, e.Term
	outcomes := make([]*outcome, len(e.Commands))
	for i, c := range e.Commands {
		_, err := state.ParseResult(results[i])
		kind, who, body := splitCommand(c)
		switch {
		case errors.Is(err, state.ErrFormat):
			if c[2]&taggedFlag != 0 {
				w.failf(ruleState, "entry %d has compressed values before the cluster's format allows them", e.Index)
			}
		case errors.Is(err, state.ErrRevocationsChanged) && c[2]&revocationsFlag != 0:
			// The model has no ledger, so it takes the member's word. The command changes nothing,
			// and its member proposes it again: no client may get this result.
			w.config.Reach(reachRevocations)
		case requestKinds[kind] != nil:
			request := requestKinds[kind].ProtoReflect().New().Interface()
			if err := w.decodeRequest(c, body, request); err != nil {
				w.failf(ruleState, "entry %d has a malformed command: %v", e.Index, err)
				continue
			}
			outcomes[i] = w.requestLocked(who, request, err)
		case kind == kindExpire && !errors.Is(err, state.ErrCorrupt):
			w.expireLocked(body)
		case kind == kindCheckpoint:
			w.checkpointLocked(body)
		case (kind == kindAlarmOn || kind == kindAlarmOff) && w.now().rules.mayAdminister(who) == nil:
			w.alarms[alarm{pb.AlarmType(body[0]), binary.BigEndian.Uint64(body[1:])}] = kind == kindAlarmOn
		}
	}
	w.entries[e.Index] = appliedEntry{outcomes, w.newest(), len(w.leases)}
	for int64(len(w.madeAt)) <= w.revision() {
		w.madeAt = append(w.madeAt, w.announcedAt[e.Index])
	}
	delete(w.announcedAt, e.Index)
}

func splitCommand(c []byte) (kind byte, who caller, body []byte) {
	const localFlag, revisionFlag, issuerFlag = 1, 2, 8
	length, n := binary.Uvarint(c[3:])
	body = c[3+n:]
	who, body = caller{local: c[2]&localFlag != 0, name: string(body[:length])}, body[length:]
	if c[2]&revisionFlag != 0 {
		who.revision, n = binary.Uvarint(body)
		body = body[n:]
	}
	if c[2]&issuerFlag != 0 {
		length, n = binary.Uvarint(body)
		who.issuer, body = string(body[n:][:length]), body[n:][length:]
	}
	if c[2]&revocationsFlag != 0 {
		_, n = binary.Uvarint(body)
		body = body[n:]
	}
	return c[1], who, body
}

const (
	taggedFlag      = 4  // the command has compressed values
	revocationsFlag = 16 // it has the version of the revocations that its member knew
)

// decodeRequest decodes the body of a command, and expands its values.
func (w *Workload) decodeRequest(command, body []byte, request proto.Message) (err error) {
	const compressedFormat, plainTag, compressedHeader = 7, 0xfe, 9
	if err := proto.Unmarshal(body, request); err != nil || command[2]&taggedFlag == 0 {
		return err
	}
	if command[0] < compressedFormat {
		return errors.New("compressed values in a command of an older format")
	}
	w.config.Reach(reachCompressed)
	txn, isTxn := request.(*pb.TxnRequest)
	if !isTxn {
		txn = txnOf(putOp(request.(*pb.PutRequest)))
	}
	for _, op := range slices.Concat(txn.Success, txn.Failure) {
		switch put := op.GetRequestPut(); {
		case len(put.GetValue()) == 0:
		case put.Value[0] == plainTag:
			put.Value = put.Value[1:]
		default:
			put.Value, err = s2.Decode(nil, put.Value[compressedHeader:])
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// requestLocked executes a request whose result on the member was err.
func (w *Workload) requestLocked(who caller, request proto.Message, err error) *outcome {
	o := &outcome{who: who, calls: w.calls, err: w.limitLocked(request, err)}
	if o.err == nil {
		if r, ok := request.(*pb.TxnRequest); ok && overlap(w.begin(w.newest()).path(r)) {
			w.config.Reach(reachRepeat)
		}
		o.response, o.err = w.execute(who, request, w.index)
	}
	if r, ok := request.(*pb.LeaseGrantRequest); ok && o.err == nil {
		w.grantAt(r.ID, w.newest()).renewed = w.announcedAt[w.index]
		for _, send := range w.onGrant[r.ID] {
			send()
		}
		delete(w.onGrant, r.ID)
	}
	if r, ok := request.(*pb.CompactionRequest); ok && o.err == nil && who.local && !r.Physical {
		w.checkRetentionLocked(r.Revision)
	}
	o.point = w.newest()
	w.noteCommandLocked(request, o)
	return o
}

// checkRetentionLocked checks an automatic compaction.
func (w *Workload) checkRetentionLocked(revision int64) {
	if w.config.Retention == 0 || revision == 1 {
		return
	}
	if revision >= int64(len(w.madeAt)) || w.config.Now()-w.madeAt[revision] < w.fastest(w.config.Retention*99/100) {
		w.failf(ruleRetention, "entry %d compacts at revision %d, which is younger than %v", w.index, revision, w.config.Retention)
	}
	w.config.Reach(reachRetention)
}

type alarm struct {
	kind   pb.AlarmType
	member uint64
}

// ownAlarm is the alarm that clients raise. No member clears it.
var ownAlarm = alarm{pb.AlarmType_NOSPACE, 0x5eed}

// limitLocked returns the error of a request that an alarm or the read budget refuses.
// The model follows neither the budget nor the members' own alarms exactly, so it
// accepts the member's result where that is plausible.
func (w *Workload) limitLocked(request proto.Message, result error) error {
	raised := func(kind pb.AlarmType) bool {
		for a, on := range w.alarms {
			if on && a.kind == kind {
				return true
			}
		}
		return false
	}
	switch {
	case errors.Is(result, state.ErrCorrupt) && raised(pb.AlarmType_CORRUPT):
		return rpctypes.ErrGRPCCorrupt
	case grows(request) && (w.alarms[ownAlarm] || errors.Is(result, state.ErrNoSpace) && raised(pb.AlarmType_NOSPACE)):
		return rpctypes.ErrGRPCNoSpace
	case errors.Is(result, state.ErrEntryFull):
		w.config.Reach(reachEntryFull)
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return w.budgetLocked(request, result)
}

// grows reports whether the alarm NOSPACE refuses a request.
func grows(request proto.Message) bool {
	switch r := request.(type) {
	case *pb.PutRequest, *pb.LeaseGrantRequest:
		return true
	case *pb.TxnRequest:
		return slices.ContainsFunc(leaves(r), func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil })
	}
	return false
}

// grantsOf decodes a term, then for each grant its ID, its log index and, if timed, a
// number of seconds. It returns those that exist, and none in another term.
func (w *Workload) grantsOf(body []byte, timed bool) iter.Seq2[*grant, int64] {
	next := func() uint64 {
		v, n := binary.Uvarint(body)
		body = body[n:]
		return v
	}
	return func(yield func(*grant, int64) bool) {
		for term := next(); term == w.term && len(body) > 0; {
			g, index, seconds := w.grantAt(int64(next()), w.newest()), next(), uint64(0)
			if timed {
				seconds = next()
			}
			if g != nil && g.index == index && !yield(g, int64(seconds)) {
				return
			}
		}
	}
}

// checkpointLocked records the time with which the next leader starts.
func (w *Workload) checkpointLocked(body []byte) {
	for g, remaining := range w.grantsOf(body, true) {
		if now := w.config.Now(); remaining > g.ttl || w.fastest(time.Duration(g.ttl-remaining)*time.Second) > now-g.renewed {
			w.failf(ruleLease, "lease %x with TTL %d has %d seconds left at %v, but was granted or renewed after %v", g.id, g.ttl, remaining, now, g.renewed)
		}
		if g.remaining > 0 && g.remaining < g.ttl && remaining == g.ttl {
			w.config.Reach(reachCheckpoint)
		}
		g.remaining = remaining
	}
}

func (w *Workload) expireLocked(body []byte) {
	if term, _ := binary.Uvarint(body); term != w.term {
		w.config.Reach(reachStaleExpiry)
	}
	for g := range w.grantsOf(body, false) {
		before := w.now()
		_ = w.revoke(g.id) // it exists
		w.addPoint(before, change{expired: true})
		g.expired = w.config.Now()
		if w.early(g, g.renewed) {
			w.failf(ruleLease, "lease %x with TTL %d expired at %v, but was granted or renewed after %v", g.id, g.ttl, g.expired, g.renewed)
		}
		if w.revision() > before.revision {
			w.config.Reach(reachExpiry)
		}
	}
}

func (w *Workload) compareResultsLocked(index uint64, results [][]byte) {
	for i, want := range w.entries[index].outcomes {
		if want == nil || i >= len(results) || len(results[i]) == 0 { // empty: applied before a restart
			continue
		}
		reply, err := state.ParseResult(results[i])
		revision := w.points[want.point].revision
		if !errors.Is(err, state.ErrNoResponse) && ((err == nil) != (want.err == nil) || err == nil && reply.Revision != revision) {
			w.failf(ruleState, "command %d of entry %d ends at revision %d with error %v; want %d and %v", i, index, reply.Revision, err, revision, want.err)
		}
	}
}
