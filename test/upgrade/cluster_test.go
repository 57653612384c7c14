// SPDX-License-Identifier: Apache-2.0

//go:build integration

package upgrade

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// oldClusters has the prefixes of the keys in each archive of write-clusters.sh.
var oldClusters = map[string][]string{"cluster": {"old"}, "pinned": {"old", "pinned"}}

var memberNames = []string{"one", "two", "three"}

func TestCluster_MigratesOnceAllMembersRun(t *testing.T) {
	for archive, prefixes := range oldClusters {
		t.Run(archive, func(t *testing.T) {
			t.Parallel()
			c := newOldCluster(t, archive)
			c.startWithoutThree(t, prefixes)
			c.start(t, "three")
			for _, name := range memberNames {
				c.hosts[name].checkMigrated(t, prefixes)
			}
		})
	}
}

func TestCluster_MigratesOnceALostMemberIsRemoved(t *testing.T) {
	for archive, prefixes := range oldClusters {
		t.Run(archive, func(t *testing.T) {
			t.Parallel()
			c := newOldCluster(t, archive)
			c.startWithoutThree(t, prefixes)
			mayBeDone := false // an attempt with an unknown outcome may have removed it
			testprocess.Eventually(t, "three is removed", func() error {
				_, err := c.hosts["one"].ctl("member", "remove", "three", "--yes")
				if !strings.Contains(fmt.Sprint(err), `no member has the name or ID "three"`) {
					mayBeDone = true
				} else if mayBeDone {
					return nil
				}
				return err
			})
			c.hosts["one"].checkMigrated(t, prefixes)
			c.hosts["two"].checkMigrated(t, prefixes)
		})
	}
}

func TestCluster_MigratesOnceAMemberIsRecovered(t *testing.T) {
	t.Parallel()
	h := newOldCluster(t, "cluster").hosts["one"]
	data := "--data-dir=" + filepath.Join(h.dir, "data")
	out, err := h.run("cleatd", "recover", "--force-new-cluster", "--name=one", data, "--socket="+h.socket())
	if err != nil {
		t.Fatalf("recover: %v %s", err, out)
	}
	h.start(t)
	h.must(t, "put", "first", "value") // without a retry: the only member migrates before it serves
	h.checkMigrated(t, oldClusters["cluster"])
}

// oldCluster is a stopped cluster. Its members get new peer addresses, because those in the
// archive may be taken.
type oldCluster struct {
	hosts map[string]*host
	peers map[string]string
}

func newOldCluster(t *testing.T, archive string) oldCluster {
	t.Helper()
	root := newHost(t, "testdata/"+archive+".tar.gz").dir
	c := oldCluster{hosts: map[string]*host{}, peers: map[string]string{}}
	for _, name := range memberNames {
		c.hosts[name] = &host{dir: filepath.Join(root, name), log: "wal"}
		c.peers[name] = testprocess.FreeAddress(t)
	}
	return c
}

func (c oldCluster) start(t *testing.T, name string) {
	t.Helper()
	join := strings.Join([]string{c.peers["one"], c.peers["two"], c.peers["three"]}, ",")
	m := c.hosts[name].newMember(t)
	m.Flags = append(m.Flags, "--name="+name, "--listen-peer="+c.peers[name], "--join="+join)
	m.Launch(t)
}

// startWithoutThree starts a majority. It must serve the old keys, and refuse writes because of three.
func (c oldCluster) startWithoutThree(t *testing.T, prefixes []string) {
	t.Helper()
	c.start(t, "one")
	c.start(t, "two")
	h := c.hosts["one"]
	testprocess.Eventually(t, "the status names the missing member", func() error {
		if status, err := h.ctl("status"); !strings.Contains(status, "data format   1; upgrading or removing three") {
			return fmt.Errorf("%s%v", status, err)
		}
		return nil
	})
	testprocess.Eventually(t, "a write is refused for the format", func() error {
		_, err := h.ctl("put", "early", "value")
		if err == nil {
			t.Fatal("a write was accepted in format 1")
		}
		if !strings.Contains(err.Error(), "old data format") {
			return err
		}
		return nil
	})
	h.checkOldKeys(t, prefixes)
}

// checkMigrated waits for the newest format. It then checks that the member has the old keys, and accepts writes.
func (h *host) checkMigrated(t *testing.T, prefixes []string) {
	t.Helper()
	testprocess.Eventually(t, "the format is the newest", func() error {
		if status, err := h.ctl("status"); !strings.Contains(status, fmt.Sprintf("data format   %d\n", state.Format)) {
			return fmt.Errorf("%s%v", status, err)
		}
		return nil
	})
	testprocess.Eventually(t, "a write is accepted", func() error {
		_, err := h.ctl("put", "new", "value")
		return err
	})
	h.checkOldKeys(t, prefixes)
}

func (h *host) checkOldKeys(t *testing.T, prefixes []string) {
	t.Helper()
	for _, prefix := range prefixes {
		for _, name := range memberNames {
			key := prefix + "/" + name
			if got := h.must(t, "get", key); got != key+"\nwritten at "+name+"\n" {
				t.Errorf("get %s printed %q", key, got)
			}
		}
	}
	var leased struct{ Kvs []struct{ Lease int64 } }
	out := h.must(t, "-w", "json", "get", "old/leased")
	if err := json.Unmarshal([]byte(out), &leased); err != nil || len(leased.Kvs) != 1 || leased.Kvs[0].Lease == 0 {
		t.Errorf("the key with a lease is %s: %v", out, err)
	}
}
