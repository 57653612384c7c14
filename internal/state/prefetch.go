// SPDX-License-Identifier: Apache-2.0

package state

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/internal/protofield"
)

// Every write needs the previous version of its key. In a large store that look-up takes
// most of the time of the one goroutine that applies commands. So Apply reads the keys of the
// next commands, a window, and has the store look them up in parallel first.
//
// The keys are only a hint. A key that is missing or wrong costs time and changes no result,
// so this file checks no permission, and skips what it cannot decode.

// windowKeys limits the keys of a window, and with them the memory of the prefetch. A window
// ends with the command that reaches it, and no command adds more than as many again.
const windowKeys = 1024

// Field numbers of etcd's requests.
const (
	requestKey                   = 1 // of a put and a delete
	putWantsPrevKV, putSameValue = 4, 5
	deleteEnd, deleteWantsPrevKV = 2, 3
	txnCompare, txnSuccess       = 1, 2
	compareKeyField              = 3
	compareValue, compareEnd     = 7, 64
)

// lookahead divides the commands of one Apply into windows. A window may span batches.
type lookahead struct {
	prefetch func(keys [][]byte)
	left     int // the commands of the window that are not applied yet
}

// advance is called before each command, which is entries[0].Commands[first].
func (l *lookahead) advance(entries []Entry, first int) {
	if l.left == 0 {
		var keys [][]byte
		keys, l.left = nextWindow(entries, first)
		l.prefetch(keys)
	}
	l.left--
}

// nextWindow returns the keys of the window that begins with entries[0].Commands[first].
// They share the memory of the commands.
func nextWindow(entries []Entry, first int) (keys [][]byte, commands int) {
	for _, e := range entries {
		for _, c := range e.Commands[first:] {
			if len(keys) >= windowKeys {
				return keys, commands
			}
			keys, commands = appendKeys(keys, c), commands+1
		}
		first = 0
	}
	return keys, commands
}

// appendKeys appends each single key that a command reads only for its revisions and its
// lease. Compression changes only values, so it makes no difference here.
func appendKeys(keys [][]byte, command []byte) [][]byte {
	k, _, body, _ := splitCommand(command) // a malformed one has no kind
	switch k {
	case kindPut:
		return appendKey(keys, writtenKey(opPut, body))
	case kindDeleteRange:
		return appendKey(keys, writtenKey(opDelete, body))
	case kindTxn:
		return appendTxnKeys(keys, body)
	}
	return keys
}

// appendTxnKeys expects the compares to hold, and skips nested transactions. If the compare
// of Kubernetes fails, its get finds the blocks of the same key cached.
func appendTxnKeys(keys [][]byte, txn []byte) [][]byte {
	limit := len(keys) + windowKeys
	for f := range protofield.All(txn) {
		if len(keys) == limit {
			break
		}
		switch f.Number {
		case txnCompare:
			keys = appendKey(keys, keyUnless(f.Bytes, compareKeyField, compareValue, compareEnd))
		case txnSuccess:
			op, _ := protofield.First(f.Bytes) // a malformed one has no number
			keys = appendKey(keys, writtenKey(op.Number, op.Bytes))
		}
	}
	return keys
}

// writtenKey returns the key of a put or a delete, or nil.
func writtenKey(op protowire.Number, request []byte) []byte {
	switch op {
	case opPut:
		return keyUnless(request, requestKey, putWantsPrevKV, putSameValue)
	case opDelete:
		return keyUnless(request, requestKey, deleteEnd, deleteWantsPrevKV)
	}
	return nil
}

// keyUnless returns the key of a message, or nil if it has one of two other fields.
func keyUnless(message []byte, keyField, one, other protowire.Number) (key []byte) {
	for f := range protofield.All(message) {
		switch f.Number {
		case keyField:
			key = f.Bytes
		case one, other:
			return nil
		}
	}
	return key
}

// appendKey skips a key that repeats the last one, as in a compare-and-swap.
func appendKey(keys [][]byte, key []byte) [][]byte {
	if len(key) == 0 || len(keys) > 0 && string(key) == string(keys[len(keys)-1]) {
		return keys
	}
	return append(keys, key)
}
