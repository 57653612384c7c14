// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/test/support/testcluster"
)

// TestFsync_PrecedesEveryResponse counts the fsyncs of the log with strace: one
// before each response to a single client, and one for each log entry when many
// clients write.
func TestFsync_PrecedesEveryResponse(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root may trace cleatd, which forbids it to other processes: run the tests as root, too")
	}
	m := newMember(t)
	m.Start(t)
	c := m.Client(t)
	defer c.Close()
	put := func(from, n int) error {
		for i := range n {
			if _, err := c.Put(t.Context(), fmt.Sprint("key", from+i), "value"); err != nil {
				return err
			}
		}
		return nil
	}

	const alone = 100
	synced := countSyncs(t, m, func() error { return put(0, alone) })
	if synced < alone {
		t.Errorf("%d fsyncs of the log for %d sequential answers", synced, alone)
	}

	const clients, each = 50, 40
	batches := 0
	synced = countSyncs(t, m, func() error {
		before := countLogEntries(t, m)
		var all errgroup.Group
		for i := range clients {
			all.Go(func() error { return put(i*each, each) })
		}
		err := all.Wait()
		batches = countLogEntries(t, m) - before
		return errors.Join(err, put(0, 1)) // the member also writes entries of its own: all that were counted are synced now
	})
	if synced < batches {
		t.Errorf("%d fsyncs of the log for %d log entries", synced, batches)
	}
	if batches == 0 || batches >= clients*each {
		t.Errorf("%d concurrent puts made %d log entries, want them grouped", clients*each, batches)
	}
	t.Logf("%d puts of %d clients: %d log entries, %d fsyncs", clients*each, clients, batches, synced)
}

// countSyncs returns the number of fsyncs of the log while fn runs.
func countSyncs(t *testing.T, m *testcluster.Member, fn func() error) (n int) {
	t.Helper()
	out := filepath.Join(t.TempDir(), "syncs")
	trace := exec.Command("strace", "-f", "-y", "-e", "trace=fsync,fdatasync", "-o", out, "-p", fmt.Sprint(m.PID()))
	trace.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	output, err := trace.StderrPipe()
	if err == nil {
		err = trace.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(output).ReadString('\n'); err != nil || !strings.Contains(line, "attached") {
		t.Fatalf("strace: %v: %s", err, line)
	}
	failed := fn()
	_ = trace.Process.Signal(os.Interrupt) // strace detaches and flushes its output
	_ = trace.Wait()                       // reports the signal as an error
	if failed != nil {
		t.Fatal(failed)
	}
	lines, err := os.ReadFile(out)
	if err != nil {
		t.Fatal(err)
	}
	for line := range bytes.Lines(lines) {
		if bytes.Contains(line, []byte("sync(")) && bytes.Contains(line, []byte("/raft/")) {
			n++
		}
	}
	return n
}

// countLogEntries returns how many log entries the member has made from its
// clients' commands.
func countLogEntries(t *testing.T, m *testcluster.Member) (n int) {
	t.Helper()
	c := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", m.Socket())
	}}}
	defer c.CloseIdleConnections()
	r, err := c.Get("http://cleat/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	const name = "\ncleat_raft_group_commands_count "
	_, rest, _ := strings.Cut(string(text), name)
	if _, err := fmt.Sscan(rest, &n); err != nil {
		t.Fatalf("no cleat_raft_group_commands_count in the metrics: %v", err)
	}
	return n
}
