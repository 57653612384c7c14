// SPDX-License-Identifier: Apache-2.0

package files

import (
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/plan"
)

// maxLookups is how many keys are looked up one by one. The history of one key is indexed, whereas
// that of a range is a scan of all the cluster's changes.
const maxLookups = 100

// protectDeleted turns the additions of keys that others have deleted after a revision into
// conflicts. Such a delete may be the rollback of an earlier apply of the file. A missing key has no
// revision, so only the history tells it from a key that has never existed.
func protectDeleted(s *connect.Session, m *plan.Merge, since int64, applied *plan.Applied) error {
	var added []string
	for _, c := range m.Ours {
		if c.Kind == plan.Added && !applied.Covers(c, since) {
			added = append(added, c.Key)
		}
	}
	written, err := writtenAfter(s, added, since)
	if status.Code(err) == codes.Unimplemented { // etcd has no such call
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the changes after revision %d: %w", since, err)
	}
	m.Ours = slices.DeleteFunc(m.Ours, func(c plan.Change) bool { return written[c.Key] })
	for key := range written {
		m.Conflicts = append(m.Conflicts, key)
	}
	slices.Sort(m.Conflicts)
	return nil
}

// writtenAfter returns those of the sorted keys that have changed after a revision.
func writtenAfter(s *connect.Session, keys []string, revision int64) (map[string]bool, error) {
	var requests []*admin.ChangesRequest
	if len(keys) > maxLookups {
		first, end := []byte(keys[0]), []byte(keys[len(keys)-1]+"\x00")
		requests = append(requests, &admin.ChangesRequest{Key: first, RangeEnd: end, Since: revision + 1})
	} else {
		for _, key := range keys {
			requests = append(requests, &admin.ChangesRequest{Key: []byte(key), Since: revision + 1, Limit: 1})
		}
	}
	written := map[string]bool{}
	collect := func(response *admin.ChangesResponse) error {
		if response.GetOldest().GetRevision() > revision {
			return rpctypes.ErrCompacted
		}
		for _, c := range response.GetChanges() {
			if _, found := slices.BinarySearch(keys, string(c.GetKey())); found {
				written[string(c.GetKey())] = true
			}
		}
		return nil
	}
	for _, r := range requests {
		ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
		err := connect.ReceiveAll(ctx, admin.NewHistoryClient(s.ActiveConnection()).Changes, r, collect)
		cancel()
		if err != nil {
			return nil, err
		}
	}
	return written, nil
}
