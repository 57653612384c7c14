// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/terminal"
)

// A result is usually empty because the user has left out --prefix, or a slash. The functions
// here look for the keys that were meant. They send the user's own requests, so they find
// nothing that the user may not read.

// noEnd is the end of a range without an upper bound.
const noEnd = "\x00"

// selection is the keys that a command was asked for, as etcd's requests name them.
type selection struct{ key, end string }

func prefixSelection(prefix string) selection {
	if prefix == "" {
		return selection{noEnd, noEnd}
	}
	return selection{prefix, clientv3.GetPrefixRangeEnd(prefix)}
}

func (k selection) isAll() bool { return k == prefixSelection("") }

func (k selection) isPrefix() bool { return k == prefixSelection(k.key) }

// absence says that the selection has no keys.
func (k selection) absence() string {
	switch {
	case k.end == "":
		return fmt.Sprintf("the key %q does not exist", k.key)
	case k.isAll():
		return "there are no keys"
	case k.isPrefix():
		return fmt.Sprintf("no keys begin with %q", k.key)
	case k.end == noEnd:
		return fmt.Sprintf("there are no keys from %q on", k.key)
	case k.end <= k.key:
		return fmt.Sprintf("the range is empty, because RANGE_END %q does not come after KEY %q", k.end, k.key)
	}
	return fmt.Sprintf("there are no keys from %q up to %q", k.key, k.end)
}

// finder reports whether a selection has keys. A failure counts as none.
type finder func(*connect.Session, selection) bool

func hasKeys(s *connect.Session, k selection) bool { return hadKeysAt(0)(s, k) }

// hadKeysAt finds the keys of a revision. Zero is the current one.
func hadKeysAt(revision int64) finder {
	return func(s *connect.Session, k selection) bool {
		response, err := firstKey(s, k, revision)
		return err == nil && len(response.Kvs) > 0
	}
}

func firstKey(s *connect.Session, k selection, revision int64) (*clientv3.GetResponse, error) {
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	return s.Get(ctx, k.key, clientv3.WithRange(k.end), clientv3.WithRev(revision),
		clientv3.WithKeysOnly(), clientv3.WithLimit(1), clientv3.WithSerializable())
}

// hasKeysOrHistory also finds deleted keys.
func hasKeysOrHistory(s *connect.Session, k selection) bool {
	if hasKeys(s, k) {
		return true
	}
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	request := &admin.ChangesRequest{Key: []byte(k.key), RangeEnd: []byte(k.end), Limit: 1}
	found := false
	changes := admin.NewHistoryClient(s.ActiveConnection()).Changes
	_ = connect.ReceiveAll(ctx, changes, request, func(response *admin.ChangesResponse) error { // a failure finds none
		found = found || len(response.GetChanges()) > 0
		return nil
	})
	return found
}

// needsPrefix reports whether k is a single key with which other keys begin.
func (k selection) needsPrefix(s *connect.Session, has finder) bool {
	return k.end == "" && has(s, selection{k.key + "\x00", clientv3.GetPrefixRangeEnd(k.key)})
}

// alternative continues a sentence with the keys that the user may have meant, or is empty.
func (k selection) alternative(s *connect.Session, has finder) string {
	if k.needsPrefix(s, has) {
		return ", but other keys begin with it: add --prefix"
	}
	if k.end != "" && !k.isPrefix() || k.isAll() {
		return ""
	}
	if stem, isPattern := strings.CutSuffix(k.key, "*"); isPattern && stem != "" && has(s, prefixSelection(stem)) {
		return fmt.Sprintf(", and * is no wildcard: use --prefix with %q", stem)
	}
	other, hadSlash := strings.CutPrefix(k.key, "/")
	if !hadSlash {
		other = "/" + k.key
	}
	switch {
	case other == "":
		if has(s, prefixSelection("")) {
			return ", but there are keys without a leading slash: cleatctl ls lists them"
		}
	case k.end == "" && has(s, selection{key: other}):
		return fmt.Sprintf(", but there is the key %q", other)
	case has(s, prefixSelection(other)):
		return fmt.Sprintf(", but there are keys with the prefix %q", other)
	}
	return ""
}

// noteAbsence says that the selection has no keys, and which ones the user may have meant.
func (k selection) noteAbsence(s *connect.Session, has finder) {
	terminal.Note(s.CLI, "%s%s", k.absence(), k.alternative(s, has))
}

func selectionOf(op clientv3.Op) selection {
	return selection{string(op.KeyBytes()), string(op.RangeBytes())}
}
