// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/file"
)

// snapshot checks the checksum and the content of a snapshot.
func (c *client) snapshot() {
	w, k := c.w, c.newCall(pb.Maintenance_Snapshot_FullMethodName, new(pb.SnapshotRequest))
	var data []byte
	if receive(c, k, func(r *pb.SnapshotResponse) { data = append(data, r.Blob...) }) != nil {
		return
	}
	contents, versions, err := parseSnapshot(data)
	w.verify(ruleSnapshot, k, func() string {
		if err != nil {
			return fmt.Sprintf("gets %d bytes: %v", len(data), err)
		}
		return w.checkSnapshotLocked(contents, versions)
	})
}

// parseSnapshot returns the versions in the order of their revisions.
func parseSnapshot(data []byte) (contents backup.Contents, versions []*mvccpb.KeyValue, err error) {
	size := max(len(data)-sha256.Size, 0)
	if sum := sha256.Sum256(data[:size]); size%512 != 0 || !bytes.Equal(sum[:], data[size:]) {
		return contents, nil, errors.New("wrong length or checksum")
	}
	r, err := file.NewReader(bytes.NewReader(data), int64(size))
	if err == nil {
		contents, err = backup.Check(r, 0)
	}
	if err != nil {
		return contents, nil, err
	}
	err = r.Walk(file.Key, func(key, value []byte) error {
		kv := new(mvccpb.KeyValue)
		main, _, deleted, err := file.ParseRevision(key)
		if err = errors.Join(err, proto.Unmarshal(value, kv)); deleted {
			kv.ModRevision = main
		}
		versions = append(versions, kv)
		return err
	})
	return contents, versions, err
}

// checkSnapshotLocked allows versions that a compaction has discarded but not yet removed.
func (w *Workload) checkSnapshotLocked(s backup.Contents, versions []*mvccpb.KeyValue) string {
	if s.Revision > w.revision() {
		return fmt.Sprintf("gets revision %d, but the log ends at %d", s.Revision, w.revision())
	}
	for revision := int64(2); revision <= s.Revision; revision++ {
		for _, want := range w.changes[revision].kvs {
			switch {
			case len(versions) > 0 && proto.Equal(versions[0], want):
				versions = versions[1:]
			case revision > s.Compacted || w.get(want.Key, s.Compacted) == want:
				return fmt.Sprintf("lacks {%s} at revision %d, compacted at %d", text(want), s.Revision, s.Compacted)
			}
		}
	}
	if len(versions) > 0 {
		return fmt.Sprintf("has the surplus version {%s}", text(versions[0]))
	}
	for at := w.pointOf(s.Revision); at <= w.newest() && w.points[at].revision == s.Revision; at++ {
		if p := w.points[at]; max(p.compacted, 0) == max(s.Compacted, 0) && w.hasLeases(s, at) {
			if s.Compacted > 0 {
				w.config.Reach(reachSnapshot)
			}
			return ""
		}
	}
	return fmt.Sprintf("has the compact revision %d and the leases %v, which revision %d did not have", s.Compacted, s.Leases, s.Revision)
}

func (w *Workload) hasLeases(s backup.Contents, at int) bool {
	var got, want [][2]int64
	for _, l := range s.Leases {
		got = append(got, [2]int64{l.ID, l.TTL})
	}
	for id := range w.grants {
		if g := w.grantAt(id, at); g != nil {
			want = append(want, [2]int64{g.id, g.ttl})
		}
	}
	return len(got) == len(want) && !slices.ContainsFunc(want, func(l [2]int64) bool { return !slices.Contains(got, l) })
}
