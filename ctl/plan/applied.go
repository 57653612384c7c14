// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/cleatd/cleat/ctl/keyfile"
)

// Applied records two things about the applies of one file, which the export that the file comes
// from cannot tell a merge:
//
//   - What they have written. As long as nobody has touched such a key since, the file may change
//     it again: a second edit is no conflict, and a reverted edit is a change.
//   - What the file said. A value that is unchanged since the last apply is not an edit, and is not
//     written again. So somebody's rollback to the exported value is kept, and is no conflict.
//
// The second permits a write only over a rollback that the file has followed.
//
// Each key has its own revision. One revision for the whole file would also cover what others
// had changed before it, and the next merge would revert that. Values are kept as hashes, because
// a restored cluster can repeat a revision with another value.
//
// The zero value is an empty record.
type Applied struct {
	written map[string]version
	said    map[string]version
	pending map[string]version // writes whose outcome is unknown; they have no revision
}

// version is the state of a key at a revision.
type version struct {
	revision int64
	hash     string // empty: the key does not exist
}

// hashOf includes the key, so that a record does not show which keys have equal values.
func hashOf(key string, value []byte, exists bool) string {
	if !exists {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(append([]byte(key), value...)))
}

// Reconcile updates the record from the store. It forgets the revisions that a restore has
// removed, and decides the pending writes by their values.
//
// It also forgets the writes that others have replaced. A deleted key has no revision, so their
// later delete could not be told from the recorded one.
func (a *Applied) Reconcile(now *Content) {
	unreached := func(_ string, v version) bool { return v.revision > now.Revision }
	maps.DeleteFunc(a.written, func(key string, v version) bool { return unreached(key, v) || now.hashOf(key) != v.hash })
	maps.DeleteFunc(a.said, unreached)
	for key, intended := range a.pending {
		if now.hashOf(key) == intended.hash {
			a.set(key, version{now.Revision, intended.hash})
		}
	}
	a.pending = nil
}

// Begin makes the writes pending. If the record is saved before they are sent, it stays right
// wherever the process is interrupted.
func (a *Applied) Begin(writes []Write) {
	a.pending = map[string]version{}
	for _, w := range writes {
		a.pending[w.Key] = version{hash: hashOf(w.Key, w.Value, !w.Delete)}
	}
}

// Finish adds the writes that were made, and leaves pending those with an unknown outcome.
func (a *Applied) Finish(writes []Write, done WriteResult) {
	for _, w := range writes[:done.Keys] {
		a.set(w.Key, version{slices.Max(done.Revisions), hashOf(w.Key, w.Value, !w.Delete)})
	}
	a.Begin(writes[done.Keys : done.Keys+done.Unknown])
}

// Complete records what the file says, after an apply has succeeded. before is the store before
// the writes. A key that is as it was exported needs no new record. It keeps an existing one,
// because a revert can bring back the earlier export.
func (a *Applied) Complete(before *Content, entries []keyfile.Entry, exported int64) {
	said := map[string]version{}
	for _, entry := range entries {
		key := before.Prefix + entry.Name
		stored := before.find(key)
		asExported := stored != nil && stored.GetModRevision() <= exported && bytes.Equal(stored.GetValue(), entry.Value)
		hash := hashOf(key, entry.Value, true)
		if !asExported || a.said[key].hash == hash {
			said[key] = version{max(before.Revision, a.written[key].revision), hash}
		}
	}
	a.said = said
}

// Covers reports whether a change replaces what an apply wrote after a revision.
func (a *Applied) Covers(c Change, after int64) bool {
	v := a.written[c.Key]
	untouched := c.Seen <= v.revision && v.hash == hashOf(c.Key, c.Old, c.Kind != Added)
	return v.revision > after && untouched
}

// repeats reports whether a change only brings back what the file said at an apply after a
// revision.
func (a *Applied) repeats(c Change, after int64) bool {
	v := a.said[c.Key]
	return v.revision > after && v.hash == hashOf(c.Key, c.New, c.Kind != Deleted)
}

// agrees reports whether a change replaces a version that the file also had, at an apply after a
// revision. The file's author has then seen that version.
func (a *Applied) agrees(c Change, after int64) bool {
	v := a.said[c.Key]
	return v.revision > after && c.Seen <= v.revision && v.hash == hashOf(c.Key, c.Old, true)
}

// Empty reports whether the record has no keys.
func (a *Applied) Empty() bool { return len(a.written)+len(a.said)+len(a.pending) == 0 }

// set records a write, which is also what the file said.
func (a *Applied) set(key string, v version) {
	if a.written == nil {
		a.written = map[string]version{}
	}
	if a.said == nil {
		a.said = map[string]version{}
	}
	a.written[key], a.said[key] = v, v
}

// appliedJSON has lists, because the names of a JSON object cannot be binary.
type appliedJSON struct {
	Written []versionJSON `json:"written,omitempty"`
	Said    []versionJSON `json:"said,omitempty"`
	Pending []versionJSON `json:"pending,omitempty"`
}

type versionJSON struct {
	Key      []byte `json:"key"`
	Revision int64  `json:"revision,omitempty"`
	Hash     string `json:"sha256,omitempty"`
}

// Encode returns the record as JSON. Equal records have equal encodings.
func (a *Applied) Encode() []byte {
	lists := appliedJSON{listVersions(a.written), listVersions(a.said), listVersions(a.pending)}
	data, _ := json.Marshal(lists) // these types always encode
	return data
}

// DecodeApplied is the inverse of [Applied.Encode].
func DecodeApplied(data []byte) (Applied, error) {
	var decoded appliedJSON
	if err := json.Unmarshal(data, &decoded); err != nil {
		return Applied{}, err
	}
	return Applied{indexVersions(decoded.Written), indexVersions(decoded.Said), indexVersions(decoded.Pending)}, nil
}

func listVersions(versions map[string]version) (list []versionJSON) {
	for _, key := range slices.Sorted(maps.Keys(versions)) {
		list = append(list, versionJSON{[]byte(key), versions[key].revision, versions[key].hash})
	}
	return list
}

func indexVersions(list []versionJSON) map[string]version {
	versions := map[string]version{}
	for _, v := range list {
		versions[string(v.Key)] = version{v.Revision, v.Hash}
	}
	return versions
}

func (content *Content) hashOf(key string) string {
	stored := content.find(key)
	return hashOf(key, stored.GetValue(), stored != nil)
}

// find returns a key of the snapshot, or nil.
func (content *Content) find(key string) *mvccpb.KeyValue {
	i, found := slices.BinarySearchFunc(content.Records, key, func(stored *mvccpb.KeyValue, key string) int {
		return strings.Compare(string(stored.Key), key)
	})
	if !found {
		return nil
	}
	return content.Records[i]
}
