// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// version returns a program of another version.
func version(t *testing.T, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("..", "..", ".build", "versions", name))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		// A source archive has no history to build an older version from.
		t.Skip("there is no cleatd of another version: make versions")
	}
	return path
}

// TestRollingUpgrade_FailsNoRequest upgrades three members of the previous
// version one by one, under load. The data format rises once all have the new
// version, and until then each can go back.
func TestRollingUpgrade_FailsNoRequest(t *testing.T) {
	previous, next := version(t, "previous"), version(t, "next")
	c := startSteady(t, [3]string{previous, previous, next}) // a new version joins an old cluster
	w, stop := c.startWriters()
	defer stop()
	leave := c.startMixedClients(w)
	defer leave()
	restart := func(i int, program string) {
		t.Helper()
		began := time.Now()
		c.members[i].Cleatd = program
		c.members[i].Restart(t)
		back := time.Now()
		c.awaitHealthy()
		w.awaitWrites(t, began, 100)
		w.awaitResponsesFrom(t, c.ids[i], back)
	}
	restart(2, previous)
	restart(0, next)
	restart(1, next)
	if c.formatRose() {
		t.Fatal("the format rose before the last member was upgraded")
	}
	restart(2, next)
	c.awaitFormat()

	c.members[1].Shutdown(t)
	c.checkTooOld(1)
	c.members[1].Start(t)
	c.awaitHealthy()
	stop()
	output := leave()
	if err := w.err(); err != nil {
		t.Errorf("%d of %d requests failed: %v", len(w.failures), len(w.acked)+len(w.failures), err)
	}
	w.checkAcked(c)
	t.Logf("rolling upgrade during %d puts, %s", len(w.acked), output)
}

// formatRose reports whether a running member has raised the data format.
func (c *cluster) formatRose() bool {
	for _, m := range c.members {
		if strings.Contains(m.Log(), "data format upgraded") {
			return true
		}
	}
	return false
}

func (c *cluster) awaitFormat() {
	c.t.Helper()
	deadline := time.After(timeout)
	for !c.formatRose() {
		select {
		case <-deadline:
			c.t.Fatal("the format does not rise")
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// checkTooOld starts the present version, which is older than the data of a
// member. It must say so, and not that the data are corrupt.
func (c *cluster) checkTooOld(i int) {
	c.t.Helper()
	old := *c.members[i]
	old.Cleatd = ""
	old.Launch(c.t)
	if old.BecomesReady(c.t) {
		c.t.Fatal("an older version runs on newer data")
	}
	lines := strings.Split(strings.TrimSpace(old.Log()), "\n")
	last := lines[len(lines)-1]
	if code := old.Wait(); code != 2 || !strings.Contains(last, "install a newer cleatd") || strings.Contains(last, "corrupt") {
		c.t.Errorf("exit code %d, want 2; the last line is %q", code, last)
	}
}
