// SPDX-License-Identifier: Apache-2.0

//go:build mutant

package main

import (
	"context"
	"path/filepath"
	"testing"
)

// With the mutant broken_apply, the member hangs when it applies that key.
func TestWatchdog_NotNotifiedByAHungMember(t *testing.T) {
	dir := t.TempDir()
	notified := listenNotify(t, filepath.Join(dir, "notify"))
	p := start(t, dir, []string{"NOTIFY_SOCKET=" + filepath.Join(dir, "notify"), "WATCHDOG_USEC=400000"}).ready()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	client := p.client()
	go func() { _, _ = client.Put(ctx, "broken_apply", "v") }() // is never answered
	const withheld = `watchdog notification withheld[^$]*`
	p.await(withheld + withheld)
	before := fed(notified.all())
	p.await(withheld + withheld + withheld + withheld + withheld + withheld)
	if after := fed(notified.all()); before == 0 || after != before {
		t.Errorf("%d watchdog notifications before it hung, %d since", before, after-before)
	}
}
