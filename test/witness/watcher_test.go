// SPDX-License-Identifier: Apache-2.0

package witness

import (
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// cached returns a watcher that has the second version of key a, at revision 10.
func cached() *Watcher {
	w := NewWatcher(nil, "")
	w.replace(map[string]version{"a": {revision: 8, number: 2}}, 10)
	return w
}

func TestWatcher_NoticesGapsAndRepeatedRevisions(t *testing.T) {
	for _, c := range []struct {
		name             string
		kind             mvccpb.Event_EventType
		key              string
		revision, number int64
		want             error
	}{
		{"the next version", mvccpb.PUT, "a", 11, 3, nil},
		{"a new key", mvccpb.PUT, "b", 11, 1, nil},
		{"a deletion", mvccpb.DELETE, "a", 11, 0, nil},
		{"a version is skipped", mvccpb.PUT, "a", 11, 4, ErrMissed},
		{"a lost key is created again", mvccpb.PUT, "a", 11, 1, ErrMissed},
		{"an unknown key is deleted", mvccpb.DELETE, "b", 11, 0, ErrMissed},
		{"a known revision", mvccpb.PUT, "b", 10, 1, ErrRepeated},
	} {
		w := cached()
		kv := &mvccpb.KeyValue{Key: []byte(c.key), ModRevision: c.revision, Version: c.number}
		w.apply([]*clientv3.Event{{Type: c.kind, Kv: kv}})
		if got := w.compare(w.keys, c.revision); !errors.Is(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestWatcher_NoticesAReadAtAnEarlierRevision(t *testing.T) {
	w := cached()
	w.replace(nil, 9)
	if err := w.compare(nil, 9); !errors.Is(err, ErrRepeated) {
		t.Errorf("got %v, want ErrRepeated", err)
	}
}

func TestWatcher_NoticesAKeyThatTheClusterHasLost(t *testing.T) {
	if err := cached().compare(nil, 12); err == nil {
		t.Error("the cache passes for current")
	}
}
