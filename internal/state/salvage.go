// SPDX-License-Identifier: Apache-2.0

package state

import (
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// The parts of the state beside the keys, as a person reads them.
const (
	partLeases  = "leases"
	partAuth    = "users and roles"
	partLedger  = "CA and certificates"
	partMembers = "list of members"
	partOrigins = "times and users of revisions"
)

// SalvageView returns a view in which each side table is whole or empty, and a sentence
// for each part that is missing. Without its table, authentication is enabled.
func SalvageView(keys *kv.View) (v View, missing []string) {
	v.View = keys
	check := func(err error, what string, tables ...byte) {
		if err != nil {
			v.lost, missing = v.lost+string(tables), append(missing, "The "+what+".")
		}
	}
	skip := func(_, _ []byte) error { return nil }
	_, err := v.Leases()
	check(err, partLeases+": their keys no longer expire", tableLease)
	_, err = v.Rules()
	check(err, partAuth+": authentication is enabled, so add them again through the socket", tableAuth)
	check(v.Ledger(skip), partLedger+": every client needs a new certificate", tableLedger)
	_, err = v.Membership()
	check(err, partMembers+", which a restore replaces", tableMeta, tableAlarm, tableMember, tableRemoved)
	if err = v.Origins(time.Time{}, skip); keys.Index() == 0 && keys.Compacted() > 0 {
		err = kv.ErrUnreadable // they may reach beyond the revision, which is unknown
	}
	check(err, partOrigins, tableTime, tableUser)
	return v, missing
}

// Scan is [kv.View.Scan]. A table that [SalvageView] could not read is empty.
func (v View) Scan(table byte, prefix []byte, fn func(key, value []byte) error) error {
	if v.lacks(table) {
		return nil
	}
	return v.View.Scan(table, prefix, fn)
}

func (v View) lacks(table byte) bool { return strings.IndexByte(v.lost, table) >= 0 }

// Writes calls fn with ranges that cover the keys which a command may change if it is applied
// to a store. It returns what else the command changes that users would miss, or "".
func Writes(s *kv.Store, command []byte, fn func(kv.Range)) (other string) {
	k, _, body, err := splitCommand(command)
	leased := func(id int64) {
		if id != 0 && err == nil {
			err = lease.ScanKeys(LeaseReader(s), id, func(_ int64, key []byte) error { fn(kv.Range{Key: key}); return nil })
		}
	}
	switch {
	case k == kindPut:
		put := new(pb.PutRequest)
		err = proto.Unmarshal(body, put)
		fn(kv.Range{Key: put.Key})
	case k == kindDeleteRange:
		del := new(pb.DeleteRangeRequest)
		err = proto.Unmarshal(body, del)
		fn(kv.Range{Key: del.Key, End: del.RangeEnd})
	case k == kindTxn:
		txn := new(pb.TxnRequest)
		err = proto.Unmarshal(body, txn)
		txnWrites(txn, fn)
	case k == kindLeaseGrant:
		other = partLeases
	case k == kindLeaseRevoke:
		revoke := new(pb.LeaseRevokeRequest)
		err, other = proto.Unmarshal(body, revoke), partLeases
		leased(revoke.ID)
	case k == kindLeaseRevokeOwned:
		var ids []uint64
		_, ids, err = decodeRevokeOwned(body)
		for _, id := range ids {
			leased(int64(id))
		}
		other = partLeases
	case k == kindLeaseExpire:
		var numbers []uint64 // the term, and pairs that begin with an ID
		numbers, err = readUvarints(body, 1)
		for i := 1; i < len(numbers); i += 2 {
			leased(int64(numbers[i]))
		}
		other = partLeases
	case k == kindLedgerCommit:
		other = partLedger
	case k.isAuth() && k != kindAuthenticate:
		other = partAuth
	case k >= kindFollow:
		err = ErrCommand // the changes of another cluster are not decoded
	}
	if err != nil {
		fn(kv.Range{End: []byte{0}})
	}
	return other
}

func txnWrites(r *pb.TxnRequest, fn func(kv.Range)) {
	for _, op := range append(r.GetSuccess(), r.GetFailure()...) {
		if put := op.GetRequestPut(); put != nil {
			fn(kv.Range{Key: put.Key})
		} else if del := op.GetRequestDeleteRange(); del != nil {
			fn(kv.Range{Key: del.Key, End: del.RangeEnd})
		}
		txnWrites(op.GetRequestTxn(), fn)
	}
}
