// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/unraced"
)

// commitDisk adds up the sizes of the files that large deletes write.
type commitDisk struct {
	vfs.FS
	bytes atomic.Int64
}

func (d *commitDisk) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, category)
	if err != nil || !strings.Contains(name, "/ingest/") {
		return f, err
	}
	return commitFile{f, d}, nil
}

type commitFile struct {
	vfs.File
	disk *commitDisk
}

func (f commitFile) Close() error {
	if info, err := f.Stat(); err == nil {
		f.disk.bytes.Add(info.Size())
	}
	return f.File.Close()
}

// Deletes are not measured while the disks have WorstDeleteFactor times the store's size free.
func TestLargeDelete_WritesLessThanTheWorstDeleteFactor(t *testing.T) {
	unraced.Skip(t, "writes many long keys")
	random := rand.NewChaCha8([32]byte{})
	noise := func(n int) []byte {
		b := make([]byte, n)
		_, _ = random.Read(b) // never fails
		return b
	}
	common, labels, zeros := noise(250), strings.Repeat("label=value,", 83), make([]byte, 64<<10)
	for shape, c := range map[string]struct {
		keys int
		key  func(i int) []byte
	}{
		"repetitive tails":  {4000, func(i int) []byte { return fmt.Appendf(nil, "%06d%s", i, labels) }},
		"huge, empty tails": {200, func(i int) []byte { return fmt.Appendf(nil, "%06d%s", i, zeros) }},
		"a common tail":     {8000, func(i int) []byte { return fmt.Appendf(nil, "%06d%s", i, common) }},
		"a common prefix":   {8000, func(i int) []byte { return fmt.Appendf(bytes.Clone(common), "%06d", i) }},
		"random keys":       {8000, func(int) []byte { return noise(250) }},
	} {
		for _, leases := range []int{0, 1, manyLeases} {
			t.Run(fmt.Sprintf("%s, %d leases", shape, leases), func(t *testing.T) {
				checkDeleteFactor(t, c.keys, c.key, leases)
			})
		}
	}
}

// checkDeleteFactor deletes all keys in one entry: by their leases, which interleave, or as a range.
func checkDeleteFactor(t *testing.T, keys int, key func(i int) []byte, leases int) {
	disk, root := &commitDisk{FS: vfs.NewMem()}, Identity{Root: true}
	m := openWith(t, kv.Options{FS: disk, MemtableBytes: 256 << 10})
	fill := [][]byte{MemberSetCommand(root, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format)}
	var deletes [][]byte
	for id := range int64(leases) {
		fill = append(fill, LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: id + 1, TTL: 10}))
		deletes = append(deletes, LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: id + 1}))
	}
	if leases == 0 {
		deletes = append(deletes, DeleteRangeCommand(root, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}))
	}
	for i := range keys {
		put := &pb.PutRequest{Key: key(i)}
		if leases > 0 {
			put.Lease = int64(1 + i%leases)
		}
		fill = append(fill, PutCommand(root, put))
	}
	mustApply(t, m, 1, fill...)
	if err := m.Store().Flush(); err != nil {
		t.Fatal(err)
	}
	_, size := m.Store().Size()
	mustApply(t, m, 2, deletes...)
	written := disk.bytes.Load()
	if written == 0 || written > WorstDeleteFactor*size {
		t.Errorf("the delete has written %d bytes for a store of %d", written, size)
	}
}
