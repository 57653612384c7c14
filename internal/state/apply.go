// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
)

// Entry is an entry of the raft log, with the commands that it contains.
type Entry struct {
	Index, Term uint64
	Commands    [][]byte

	// Unawaited reports that nobody waits for the result of a command. The
	// result may then be ErrNoResponse; the effects are the same. Nil means that
	// all results are awaited.
	Unawaited func(command []byte) bool
}

// maxBatchBytes is the size from which Apply commits a batch before the next
// entry, so that a member that replays its log needs no more memory than one that
// follows it.
const maxBatchBytes = 4 << 20

// Apply applies entries in order and commits their effects together with the
// newest index, in one batch unless they are very large. It returns one result
// for each command. Entries that were applied before a restart are skipped, and
// their results are empty. After a disk error Apply returns nil, Config.Fatal has
// been called, and no effect of the failed batch is visible.
func (m *Machine) Apply(entries []Entry) [][]byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil || len(entries) == 0 {
		return nil
	}
	ahead := lookahead{prefetch: m.store.Prefetch}
	defer m.store.Prefetch(nil)
	var results [][]byte
	for len(entries) > 0 && m.failed == nil {
		results, entries = m.applyBatchLocked(results, entries, &ahead)
	}
	return results
}

// applyBatchLocked applies the first entries in one batch, appends their results
// and returns the other entries. After an error it returns nothing.
func (m *Machine) applyBatchLocked(results [][]byte, entries []Entry, ahead *lookahead) (_ [][]byte, rest []Entry) {
	cluster, active := m.cluster.Load(), m.rules.Load()
	a := applier{
		machine: m, batch: m.store.NewBatch(),
		format: cluster.format, source: cluster.source, fence: cluster.fence, alarms: newAlarmState(cluster.alarms),
		rules: active.Rules, revocations: active.revocations,
	}
	defer a.batch.Close()
	applied := m.store.AppliedIndex()
	for _, result := range results {
		a.resultBytes += len(result)
	}
	for i, e := range entries {
		if a.batch.Size() >= maxBatchBytes {
			rest = entries[i:]
			break
		}
		if e.Index <= applied {
			results = append(results, make([][]byte, len(e.Commands))...)
			continue
		}
		a.index, a.term, a.unawaited, a.entrySpent = e.Index, e.Term, e.Unawaited, 0
		for j, c := range e.Commands {
			if m.until != 0 && a.revision() >= m.until {
				break
			}
			ahead.advance(entries[i:], j)
			a.digestCommand(c)
			result, err := a.apply(c)
			if err != nil {
				_ = m.failLocked(fmt.Errorf("apply entry %d: %w", e.Index, err)) // failLocked calls Fatal
				return nil, nil
			}
			results, a.resultBytes = append(results, result), a.resultBytes+len(result)
		}
		a.endUsers()
		applied = e.Index
		m.digests.add(applied, m.digest)
	}
	a.storeDigest()
	if err := a.commit(applied); err != nil {
		_ = m.failLocked(fmt.Errorf("commit up to entry %d: %w", applied, err)) // failLocked calls Fatal
		return nil, nil
	}
	if a.lastChange != 0 {
		m.noteChange(a.lastChange)
	}
	if a.clusterChanged || m.loadingDiffers(a.changedBuckets) {
		if err := m.reloadCluster(); err != nil {
			_ = m.failLocked(err) // failLocked calls Fatal
			return nil, nil
		}
	}
	m.ledgerWaiters.notify(a.changedBuckets)
	for _, c := range a.compactions {
		m.trackCompaction(c.revision, c.done)
	}
	return results, rest
}

// applier applies the commands of one batch. It also collects what must be done after the
// batch is committed.
type applier struct {
	machine        *Machine
	batch          *kv.Batch
	index, term    uint64 // of the entry being applied
	lastChange     uint64 // see Machine.LastChange; zero: none in this batch
	compactions    []compaction
	clusterChanged bool            // members, alarms, format or fence have changed
	changedBuckets map[string]bool // of the ledger
	format         uint32          // the cluster's format
	source         uint64          // the cluster that this one follows, or zero
	fence          Fence
	alarms         alarmState
	caller         auth.Caller
	rules          *auth.Rules  // including the changes by the batch's commands so far
	revocations    *Revocations // likewise
	scratch        [4]byte      // of digestCommand

	command     []byte                    // the current one
	compressed  compressedPuts            // of the current command
	response    *response                 // its payload, if the reply has none yet
	unawaited   func(command []byte) bool // of the current entry
	entrySpent  int64                     // what its commands have read (see budget.go)
	resultBytes int                       // of this call of Apply
}

// commit commits the batch, and makes its changes of users, roles and revocations
// visible at the same moment.
func (a *applier) commit(applied uint64) error {
	active := a.machine.rules.Load()
	if a.rules == active.Rules && a.revocations == active.revocations {
		return a.batch.Commit(applied)
	}
	finish := a.machine.beginRulesChange()
	err := a.batch.Commit(applied)
	finish(&activeRules{Rules: a.rules, revocations: a.revocations})
	return err
}

type compaction struct {
	revision int64
	done     <-chan struct{}
}

// apply applies one command. It returns an error only if the disk fails or this
// member cannot decode the command; the member then stops.
func (a *applier) apply(command []byte) (result []byte, err error) {
	if len(command) > 0 && uint32(command[0]) > a.format {
		return errorResult(ErrFormat), nil // other members may not be able to decode it
	}
	k, id, body, err := splitCommand(command)
	if err != nil {
		return nil, err
	}
	a.caller, a.command, a.compressed, a.response = auth.Caller(id), command, nil, nil
	if !isRoutine(k, body) {
		a.lastChange = a.index
	}
	var reply Reply
	err = a.checkRevocations(id)
	if err == nil {
		err = a.rules.CheckLocal(a.caller)
	}
	if err == nil {
		err = a.alarms.forbids(k, body)
	}
	if err == nil {
		err = a.checkSource(k)
	}
	if err == nil {
		err = a.checkFence(k, body)
	}
	if err == nil && k.needsAdmin() {
		err = a.rules.CheckAdmin(a.caller)
	}
	if err == nil {
		before := a.batch.Revision()
		reply, err = a.dispatch(k, body)
		a.recordUser(k, before)
		if err == nil && k.needsTime() {
			a.machine.untimed.Store(true)
		}
	}
	if err == nil && a.response != nil {
		return a.response.appendTo(appendReply(make([]byte, 0, 12+a.response.size), reply)), nil
	}
	if err == nil {
		return appendReply(make([]byte, 0, 12+len(reply.Payload)), reply), nil
	}
	if errors.Is(err, ErrNoResponse) {
		return noResponseResult, nil
	}
	if isRequestError(err) {
		return errorResult(err), nil
	}
	return nil, err
}

func (a *applier) dispatch(k kind, body []byte) (Reply, error) {
	switch k {
	case kindPut:
		return withValues(a, body, new(pb.PutRequest), a.put)
	case kindTxn:
		return withValues(a, body, new(pb.TxnRequest), a.txn)
	case kindDeleteRange:
		return with(body, new(pb.DeleteRangeRequest), a.deleteRange)
	case kindCompact:
		return with(body, new(pb.CompactionRequest), a.compact)
	case kindLeaseGrant:
		return with(body, new(pb.LeaseGrantRequest), a.grant)
	case kindLeaseRevoke:
		return with(body, new(pb.LeaseRevokeRequest), a.revokeRequest)
	case kindLeaseRevokeOwned:
		return a.revokeOwned(body)
	case kindLeaseExpire:
		return a.expire(body)
	case kindLeaseCheckpoint:
		return a.checkpoint(body)
	case kindLedgerCommit:
		return a.ledgerCommit(body)
	case kindLedgerExpire:
		return a.ledgerExpire(body)
	case kindForm:
		return a.formCluster(body)
	case kindMemberAdd, kindMemberSet, kindMemberClaim:
		return a.memberSet(body, k)
	case kindMemberPromote:
		return a.memberChange(body, func(m *Member) { m.Learner = false })
	case kindMemberRemove:
		return a.memberRemove(body)
	case kindMemberLeave:
		return a.memberChange(body, func(m *Member) { m.Leaving = true })
	case kindMemberStay:
		return a.memberChange(body, func(m *Member) { m.Leaving = false })
	case kindFormat:
		return a.raiseFormat(body)
	case kindRecover:
		return a.recoverCluster(body)
	case kindTime:
		return a.recordTime(body)
	case kindAlarmOn:
		return a.alarm(body, true)
	case kindAlarmOff:
		return a.alarm(body, false)
	case kindFence:
		return a.changeFence(body)
	}
	if k.isAuth() {
		return a.dispatchAuth(k, body)
	}
	if k == kindFollow || k.isReplay() {
		return a.dispatchFollow(k, body)
	}
	return Reply{}, outdatedError{fmt.Sprintf("the log has commands of kind %d, which this version does not know", k)}
}

// with decodes body into r and calls fn with it.
func with[M proto.Message](body []byte, r M, fn func(M) (Reply, error)) (Reply, error) {
	if err := proto.Unmarshal(body, r); err != nil {
		return Reply{}, fmt.Errorf("state: decode %T: %w", r, err)
	}
	return fn(r)
}

func (a *applier) put(r *pb.PutRequest) (Reply, error) {
	if err := a.authorizer().put(r); err != nil {
		return Reply{}, err
	}
	if r.PrevKv || r.IgnoreValue {
		return a.single(&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}})
	}
	t := a.batch.Begin()
	defer t.End()
	if err := checkPut(txnView{t}, a.machine.leases, r); err != nil {
		return Reply{}, err
	}
	err := txnWriter{applier: a, txn: t}.put(r)
	return Reply{Revision: t.Revision()}, err
}

func (a *applier) deleteRange(r *pb.DeleteRangeRequest) (Reply, error) {
	if err := a.authorizer().deleteRange(r); err != nil {
		return Reply{}, err
	}
	return a.single(&pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}})
}

// wantsResponse reports whether somebody may wait for the response to the current
// command.
func (a *applier) wantsResponse() bool {
	return a.resultBytes < maxResultBytes && (a.unawaited == nil || !a.unawaited(a.command))
}

func (a *applier) compact(r *pb.CompactionRequest) (Reply, error) {
	done, err := a.batch.Compact(r.Revision)
	if err != nil {
		return Reply{}, err
	}
	a.compactions = append(a.compactions, compaction{r.Revision, done})
	return Reply{Revision: a.revision()}, a.compactOrigins(r.Revision)
}

// formCluster sets the cluster's ID. Repeating it with the same ID changes
// nothing.
func (a *applier) formCluster(body []byte) (Reply, error) {
	if len(body) != 8 || binary.BigEndian.Uint64(body) == 0 {
		return Reply{}, fmt.Errorf("state: form with a cluster id of %d bytes", len(body))
	}
	have, err := a.batch.Get(tableMeta, metaCluster)
	if err != nil {
		return Reply{}, err
	}
	if have != nil && string(have) != string(body) {
		return Reply{}, ErrFormed
	}
	a.batch.Set(tableMeta, metaCluster, body)
	return Reply{Revision: a.revision()}, nil
}

// revision returns the current revision including the batch's changes.
func (a *applier) revision() int64 { return a.batch.Revision() }
