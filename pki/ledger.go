// SPDX-License-Identifier: Apache-2.0

package pki

import "github.com/cleatd/cleat/pki/internal/ledger"

type (
	// Ledger is the replicated storage of the CA. Its reads are linearizable.
	Ledger = ledger.Ledger
	// Replica is this member's copy of the ledger. It needs no quorum, but may be stale.
	Replica = ledger.Replica
	// Item is a key with its value.
	Item = ledger.Item
	// Op is one operation of a commit.
	Op = ledger.Op
	// Condition must hold for a commit to be applied.
	Condition = ledger.Condition
)

// The conditions of an [Op].
const (
	Always = ledger.Always
	Absent = ledger.Absent // the key has no value
	Equals = ledger.Equals // the key's value is Op.Old
)
