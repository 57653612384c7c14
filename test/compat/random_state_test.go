// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// marker is put and deleted so that every watcher receives an event at the current
// revision.
const marker = "m"

// useRoot sends the next requests as root.
func (c *comparison) useRoot(t testing.TB) {
	t.Helper()
	c.user = "root"
	if c.authEnabled && c.tokens["root"][0] == "" {
		c.send(t, &pb.AuthenticateRequest{Name: "root", Password: "root"})
	}
}

// compareState compares everything that the servers store.
func (g *generator) compareState(t testing.TB) {
	t.Helper()
	g.useRoot(t)
	for _, r := range []proto.Message{
		put(marker, ""), del(marker, ""), allKeys(), &pb.LeaseLeasesRequest{},
		&pb.AuthStatusRequest{}, &pb.AuthUserListRequest{}, &pb.AuthRoleListRequest{},
	} {
		g.send(t, r)
	}
	g.send(t, &pb.HashKVRequest{})
	g.send(t, &pb.HashKVRequest{Revision: g.revision - (g.revision-g.compacted-1)/2})
	for id := range int64(leases) {
		g.send(t, &pb.LeaseTimeToLiveRequest{ID: id + 1, Keys: true})
	}
	for _, name := range slices.Compact(slices.Clone(users)) {
		g.send(t, &pb.AuthUserGetRequest{Name: name})
	}
	for _, name := range slices.Compact(slices.Clone(roles)) {
		g.send(t, &pb.AuthRoleGetRequest{Role: name})
	}
	for range 2 {
		g.compareHistory(t)
	}
}

// compareHistory compares the events from a random revision on.
func (g *generator) compareHistory(t testing.TB) {
	t.Helper()
	r := &pb.WatchCreateRequest{
		Key: []byte(keys[g.IntN(len(keys)-1)]), RangeEnd: []byte{0}, PrevKv: g.oneIn(2), Fragment: g.oneIn(2),
		StartRevision: max(g.compacted, 1) + g.Int64N(g.revision-1-g.compacted),
	}
	last := g.revision
	switch g.IntN(3) {
	case 0:
		r.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}
	case 1:
		r.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE}
		last--
	}
	history := func(i int) []*mvccpb.Event {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		w, _, err := createWatch(g.withToken(ctx, i), g.servers[i], r)
		if err != nil {
			t.Fatal(err)
		}
		return g.receive(t, i, w, last)
	}
	want, got := history(0), history(1)
	// etcd starts a watcher before it notes prev_kv, and may send old events in between.
	hasPrevious := func(e *mvccpb.Event) bool { return e.PrevKv != nil }
	if slices.ContainsFunc(got, hasPrevious) && !slices.ContainsFunc(want, hasPrevious) {
		want = history(0)
	}
	compareEvents(t, describe(r), got, want)
}

// compareSnapshots compares the contents of two snapshots. The files themselves
// differ in their pages.
func (c *comparison) compareSnapshots(t testing.TB) {
	t.Helper()
	c.useRoot(t)
	// etcd removes compacted revisions in the background, unless the request waits
	// for it.
	c.send(t, &pb.CompactionRequest{Revision: c.revision - 1, Physical: true})
	want, got := c.snapshot(t, 0), c.snapshot(t, 1)
	// etcd writes the flag only after authentication has been enabled once.
	enabled := hex.EncodeToString([]byte("authEnabled"))
	if _, said := want["auth"][enabled]; !said {
		want["auth"][enabled] = `"\x00"`
	}
	for _, name := range sortedKeys(want) {
		if !slices.Contains([]string{"key", "lease", "alarm", "auth", "authUsers", "authRoles"}, name) {
			continue
		}
		if !maps.Equal(got[name], want[name]) {
			t.Errorf("bucket %s of the snapshot at revision %d\ncleatd: %v\n  etcd: %v", name, c.revision, got[name], want[name])
		}
	}
}

// snapshot returns the buckets of a server's snapshot.
func (c *comparison) snapshot(t testing.TB, i int) map[string]map[string]string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	stream, err := pb.NewMaintenanceClient(c.servers[i].conn).Snapshot(c.withToken(ctx, i), &pb.SnapshotRequest{})
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "snapshot.db")
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err == nil {
			_, err = file.Write(m.Blob)
		}
		if err != nil {
			t.Fatalf("%s: snapshot: %v", c.servers[i].name, err)
		}
	}
	defer os.Remove(path)
	return buckets(t, path)
}

// passwordHashes matches a salted password hash.
var passwordHashes = regexp.MustCompile(`\$2a\$04\$[./0-9A-Za-z]{53}`)

func buckets(t testing.TB, path string) map[string]map[string]string {
	t.Helper()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	all := make(map[string]map[string]string)
	err = db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			all[string(name)] = make(map[string]string)
			return b.ForEach(func(k, v []byte) error {
				all[string(name)][hex.EncodeToString(k)] = passwordHashes.ReplaceAllString(fmt.Sprintf("%q", v), "a hash")
				return nil
			})
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}
