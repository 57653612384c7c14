// SPDX-License-Identifier: Apache-2.0

package activity

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
)

// WatcherList has the watchers with the most lag first.
type WatcherList struct {
	Watchers []Watcher `json:"watchers"`
	Count    int64     `json:"count"` // before the limit
	Missing  []Missing `json:"missing"`
}

// Watcher is one watch of a client.
type Watcher struct {
	Client
	Member   string `json:"member"`
	Key      string `json:"key"`
	RangeEnd string `json:"range_end"` // empty for one key, and for a prefix
	Prefix   bool   `json:"prefix"`
	Start    int64  `json:"start_revision"`
	Lag      int64  `json:"lag"` // in revisions
}

// Watchers lists the watchers whose key has the prefix. The limit is from 1 to [MaxLimit].
func Watchers(ctx context.Context, conn grpc.ClientConnInterface, prefix string, limit int) (WatcherList, error) {
	response, err := admin.NewActivityClient(conn).Report(ctx, &admin.ReportRequest{WatcherLimit: int64(limit), WatcherPrefix: []byte(prefix)})
	if err != nil {
		return WatcherList{}, Explain("list the watchers", err)
	}
	list := WatcherList{Watchers: []Watcher{}, Missing: MissingOf(response.Missing)}
	for _, m := range response.Members {
		list.Count += m.WatcherCount
		for _, w := range m.Watchers {
			list.Watchers = append(list.Watchers, watcherOf(w, memberName(m.Name, m.Id)))
		}
	}
	slices.SortStableFunc(list.Watchers, func(a, b Watcher) int {
		return cmp.Or(cmp.Compare(b.Lag, a.Lag), cmp.Compare(a.Key, b.Key), a.compare(b.Client))
	})
	list.Watchers = list.Watchers[:min(limit, len(list.Watchers))]
	return list, nil
}

func watcherOf(w *admin.Watcher, member string) Watcher {
	key, end := string(w.Key), string(w.RangeEnd)
	if key == "\x00" && end == "\x00" {
		key = ""
	}
	isPrefix := end == clientv3.GetPrefixRangeEnd(key)
	if isPrefix {
		end = ""
	}
	return Watcher{Client: clientOf(w.Client, member), Member: member, Key: text(key), RangeEnd: text(end), Prefix: isPrefix, Start: w.StartRevision, Lag: w.Lag}
}

// LeaseList has leases by ID.
type LeaseList struct {
	Leases  []Lease   `json:"leases"`
	Count   int64     `json:"count"` // before the limit
	Missing []Missing `json:"missing"`
}

// Lease is a lease with its keys and its owner.
type Lease struct {
	ID        string   `json:"id"` // hexadecimal
	TTL       int64    `json:"ttl_seconds"`
	Remaining int64    `json:"remaining_seconds"` // -1: unknown
	Owner     Client   `json:"owner"`             // who was granted it
	KeyCount  int64    `json:"key_count"`
	Keys      []string `json:"keys"` // the first three
}

// Leases lists the first leases, or all if the limit is zero.
func Leases(ctx context.Context, conn grpc.ClientConnInterface, limit int) (LeaseList, error) {
	list := LeaseList{Leases: []Lease{}, Missing: []Missing{}}
	limit = cmp.Or(limit, math.MaxInt)
	var index uint64
	for after, more := int64(0), true; more && len(list.Leases) < limit; {
		page, err := admin.NewActivityClient(conn).Leases(ctx, &admin.LeasesRequest{After: after, Index: index, Limit: int64(min(MaxLimit, limit-len(list.Leases)))})
		if err != nil {
			return LeaseList{}, Explain("list the leases with their owners", err)
		}
		for _, l := range page.Leases {
			list.Leases, after = append(list.Leases, LeaseOf(l)), l.Id
		}
		for _, m := range MissingOf(page.Missing) {
			if !slices.ContainsFunc(list.Missing, func(known Missing) bool { return known.Member == m.Member }) {
				list.Missing = append(list.Missing, m)
			}
		}
		list.Count, more, index = page.Count, page.More, cmp.Or(index, page.Index)
	}
	return list, nil
}

// LeaseOf converts a lease of a response.
func LeaseOf(d *admin.LeaseDetail) Lease {
	l := Lease{ID: fmt.Sprintf("%016x", d.GetId()), TTL: d.GetTtl(), Remaining: -1, Owner: clientOf(d.GetOwner(), text(d.GetMember())), KeyCount: d.GetKeyCount(), Keys: []string{}}
	if d.GetRemaining() != nil {
		l.Remaining = d.Remaining.Seconds
	}
	for _, key := range d.GetKeys() {
		l.Keys = append(l.Keys, text(key))
	}
	return l
}
