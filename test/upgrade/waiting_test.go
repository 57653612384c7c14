// SPDX-License-Identifier: Apache-2.0

//go:build integration

package upgrade

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestWipedDirectory_IsServedOnlyAfterARecovery(t *testing.T) {
	t.Parallel()
	h := newWaitingHost(t, "wiped")
	for range 2 { // the first start changes nothing
		m := h.newMember(t)
		m.Flags = append(m.Flags, "--init-if-empty") // the directory is not empty
		m.StartWaiting(t)
		h.checkWaits(t, "cleatd recover --force-new-cluster")
		if out, err := h.ctl("init"); err == nil || !strings.Contains(err.Error(), "cleatctl init --force-new-cluster") {
			t.Errorf("init printed %q, %v; want a refusal", out, err)
		}
		m.Shutdown(t)
	}
	h.checkRecoversTheWrite(t)
}

func TestWipedDirectory_MovesToKept(t *testing.T) {
	for name, command := range map[string]func(*testing.T) []string{
		"init": func(*testing.T) []string { return []string{"init", "--force-new-cluster"} },
		"join": func(t *testing.T) []string {
			other := newEmptyHost(t)
			m := other.newMember(t)
			m.Flags = append(m.Flags, "--name=other")
			m.StartWaiting(t)
			other.must(t, "init")
			return strings.Fields(other.must(t, "invite"))[1:]
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newWaitingHost(t, "wiped")
			former := h.clusterID(t)
			m := h.newMember(t)
			m.StartWaiting(t)
			h.must(t, command(t)...)
			if got := h.must(t, "get", "only"); got != "" || h.clusterID(t) == former {
				t.Errorf("cluster %s has become cluster %s, which has %q", former, h.clusterID(t), got)
			}
			if status, _ := h.ctl("status"); !strings.Contains(status, "cleatctl kept delete") {
				t.Errorf("the status names no kept data:\n%s", status)
			}
			m.Kill()

			kept, err := filepath.Glob(filepath.Join(m.DataDir(), "kept", "*"))
			if err != nil || len(kept) != 1 {
				t.Fatalf("kept/ has %q, %v", kept, err)
			}
			reader := newEmptyHost(t)
			if err := os.Rename(kept[0], filepath.Join(reader.dir, "data")); err != nil {
				t.Fatal(err)
			}
			reader.checkRecoversTheWrite(t)
		})
	}
}

// 0.1.0 chose the IDs before it waited for its peers, so copies of that disk have the same ones.
func TestInterruptedBootstrap_FoundsNothing(t *testing.T) {
	t.Parallel()
	h := newWaitingHost(t, "bootstrap")
	chosen := h.clusterID(t)
	h.newMember(t).StartWaiting(t)
	h.checkWaits(t, "cleatctl init")

	h.must(t, "init")
	h.must(t, "put", "k", "v")
	if h.clusterID(t) == chosen {
		t.Errorf("init has reused the cluster ID %s", chosen)
	}
	if status := h.must(t, "status"); strings.Contains(status, "kept") {
		t.Errorf("the status names kept data, but there was none:\n%s", status)
	}
}

// newWaitingHost unpacks an archive that write-waiting.sh has made.
func newWaitingHost(t *testing.T, name string) *host {
	t.Helper()
	h := newHost(t, "testdata/"+name+".tar.gz")
	h.log = "wal"
	return h
}

func newEmptyHost(t *testing.T) *host { return &host{dir: testprocess.TempDir(t), log: "wal"} }

// checkWaits checks that cleatd serves no data, and advises a command.
func (h *host) checkWaits(t *testing.T, advice string) {
	t.Helper()
	for _, line := range []string{"status", "get only --consistency=s", "put only other"} {
		out, err := h.ctl(strings.Fields(line)...)
		if err == nil || !strings.Contains(out+err.Error(), advice) {
			t.Errorf("%s printed %q, %v; want the advice %q", line, out, err, advice)
		}
	}
}

// checkRecoversTheWrite recovers the stopped member, which must have the write of write-waiting.sh.
func (h *host) checkRecoversTheWrite(t *testing.T) {
	t.Helper()
	data := "--data-dir=" + filepath.Join(h.dir, "data")
	if out, err := h.run("cleatd", "recover", "--force-new-cluster", "--name=one", data, "--socket="+h.socket()); err != nil {
		t.Fatalf("recover: %v %s", err, out)
	}
	h.start(t)
	if got := h.must(t, "get", "only"); got != "only\nhere\n" {
		t.Errorf("the recovered member has %q", got)
	}
	h.must(t, "put", "k", "v")
}

// clusterID returns the one in member.json.
func (h *host) clusterID(t *testing.T) string {
	t.Helper()
	var member struct {
		Cluster string `json:"cluster_id"`
	}
	text, err := os.ReadFile(filepath.Join(h.dir, "data", "member.json"))
	if err == nil {
		err = json.Unmarshal(text, &member)
	}
	if err != nil || member.Cluster == "" {
		t.Fatalf("member.json is %q: %v", text, err)
	}
	return member.Cluster
}
