// SPDX-License-Identifier: Apache-2.0

package shell

import (
	"encoding/gob"
	"io"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestGuard_ShortensTheDeadlineOnlyIfTheLockIsFreed(t *testing.T) {
	deadline := sharedClock() + time.Hour
	for loss, isKept := range map[Loss]bool{Unconfirmed: true, Freed: false} {
		g := guard{deadline: deadline}
		g.obey(order{Lost: loss, Deadline: deadline})
		g.obey(order{Deadline: deadline + time.Hour})
		if !g.stopping || g.deadline > deadline || (g.deadline == deadline) != isKept {
			t.Errorf("loss %d moves the deadline by %v; stopping: %t", loss, g.deadline-deadline, g.stopping)
		}
		g.obey(order{Lost: Freed})
		if g.deadline >= deadline {
			t.Errorf("after loss %d, the death of cleatctl does not shorten the deadline", loss)
		}
	}
}

// synctest reports a deadlock if supervise waits for the message.
func TestJob_IsExtendedWhileAMessageBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		extended, printed := make(chan struct{}), make(chan struct{})
		reports, signals := make(chan report), make(chan os.Signal)
		j := Job{Extended: extended, Signaled: func(os.Signal) { <-printed }, Lingering: func([]string) { <-printed }}
		go j.supervise(gob.NewEncoder(io.Discard), reports, signals)
		signals <- syscall.SIGTERM
		reports <- report{Lingering: []string{"sleep"}}
		extended <- struct{}{}
		close(printed)
		reports <- report{Done: true}
	})
}
