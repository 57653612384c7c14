// SPDX-License-Identifier: Apache-2.0

//go:build integration

package upgrade

import (
	"errors"
	"io/fs"
	"os"
	"testing"
	"time"
)

// faulty is cleatd with a clock that can be moved.
const faulty = "../../.build/faults/cleatd"

// shifted unpacks an archive on a host whose clock is some time after the moment
// at which the archive was written.
func shifted(t *testing.T, archive string, by time.Duration) *host {
	t.Helper()
	if _, err := os.Stat(faulty); errors.Is(err, fs.ErrNotExist) {
		t.Skip("there is no cleatd with a clock that can be moved: make faulty")
	}
	h := newHost(t, archive)
	h.program, h.shift = faulty, time.Until(h.written.Add(by))
	return h
}

// An hour after they were written all tokens, certificates and audit records are
// there. Five years later the member's certificate has expired, and it makes
// itself another.
func TestDataDirectory_IsServedAtAnyDate(t *testing.T) {
	for _, archive := range archives(t) {
		for name, by := range map[string]time.Duration{"an hour later": time.Hour, "five years later": 5 * 366 * 24 * time.Hour} {
			t.Run(archive+" "+name, func(t *testing.T) {
				t.Parallel()
				h := shifted(t, archive, by)
				h.start(t)
				h.compare(t, recordsOf(t, archive))
			})
		}
	}
}
