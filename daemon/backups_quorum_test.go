// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
)

func TestBackups_ManualOnesNeedAQuorum(t *testing.T) {
	to := t.TempDir()
	members := startThreeWith(t, func(o *Options) { continuously(o, to) })
	m := members[0]
	m.awaitArchived()
	must(t, members[1].shutdown(), members[2].shutdown())

	_, err := m.member().services.backups.Admin().Make(testContext(t), new(atomic.Int64), new(atomic.Int64))
	if !strings.Contains(fmt.Sprint(err), "snapshot save --consistency s") {
		t.Errorf("a manual backup: %v", err)
	}
	must(t, m.backUpNow()) // a scheduled one displaces nothing
}
