// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/unraced"
)

// fed counts the watchdog notifications.
func fed(messages []string) (count int) {
	for _, m := range messages {
		if strings.Contains(m, "WATCHDOG=1") {
			count++
		}
	}
	return count
}

// systemd would kill each member in the middle of a large delete, and again after
// each restart, if only whole entries counted as progress.
func TestWatchdog_NotifiedWithinALargeEntry(t *testing.T) {
	unraced.Skip(t, "deletes 100,000 keys within the time for a request")
	dir := t.TempDir()
	notified := listenNotify(t, filepath.Join(dir, "notify"))
	run := func() *process {
		return start(t, dir, []string{"NOTIFY_SOCKET=" + filepath.Join(dir, "notify"), "WATCHDOG_USEC=40000"}, "--max-txn-ops", "20000").ready()
	}
	p := run()
	client := p.client()
	const keys = 100_000
	for n := 0; n < keys; {
		var puts []clientv3.Op
		for range 20_000 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("key/%07d", n), "v"))
			n++
		}
		if _, err := client.Txn(limited(t)).Then(puts...).Commit(); err != nil {
			t.Fatal(err)
		}
	}
	before := fed(notified.all())
	r, err := client.Delete(limited(t), "key/", clientv3.WithPrefix())
	if err != nil || r.Deleted != keys {
		t.Fatalf("deleted %v, %v", r, err)
	}
	if during := fed(notified.all()) - before; during < 5 {
		t.Errorf("%d watchdog notifications while one entry was applied", during)
	}

	p.end(syscall.SIGKILL)
	earlier := len(notified.all())
	run()
	messages := notified.all()[earlier:]
	if at := slices.IndexFunc(messages, func(m string) bool { return strings.HasPrefix(m, "READY=1") }); at >= 0 {
		messages = messages[:at]
	}
	if len(messages) == 0 || fed(messages) != 0 || !strings.HasPrefix(messages[0], "EXTEND_TIMEOUT_USEC=") {
		t.Errorf("before READY=1 systemd received %q", messages)
	}
}
