// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/tlsconn"
	"github.com/cleatd/cleat/internal/usertext"
)

const (
	// One mistyped command retries a few times within seconds. So failures are reported if
	// a few span a longer time, or if there are many.
	fewFailures, minSpan = 3, 10 * time.Second
	manyFailures         = 20

	// A report clears when the client has been quiet for several times its longest pause,
	// since gRPC's backoff grows. A successful handshake proves nothing: it may be that of
	// another application on the same host.
	quietPauses        = 3
	minQuiet, maxQuiet = time.Minute, 10 * time.Minute

	maxSources     = 1024
	maxDetailBytes = 256
)

// failureSource is a host whose handshakes fail for one cause.
type failureSource struct {
	host string
	tlsconn.Diagnosis
}

// streak counts the consecutive failures of a source. A gap longer than maxQuiet resets it.
type streak struct {
	failureSource
	count        int
	first, last  time.Time
	longestPause time.Duration
	detail       string // of the last error, which may name the certificate
}

func (s *streak) repeats(now time.Time) bool {
	often := s.count >= manyFailures || s.count >= fewFailures && s.last.Sub(s.first) >= minSpan
	return often && now.Sub(s.last) < min(max(quietPauses*s.longestPause, minQuiet), maxQuiet)
}

// failures has the recent failures of handshakes. The zero value is empty.
type failures struct {
	mu      sync.Mutex
	streaks map[failureSource]*streak // under mu
}

func (f *failures) add(now time.Time, reason, remote string, err error) {
	from := failureSource{hostOf(remote), tlsconn.DiagnoseHandshake(tlsconn.ClientListener, reason, err)}
	if from.Routine {
		return
	}
	detail := err.Error()
	detail = strings.Clone(detail[:min(len(detail), maxDetailBytes)])

	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.streaks[from]
	if s == nil && !f.makeRoomLocked(now) {
		return
	}
	if s == nil || now.Sub(s.last) > maxQuiet {
		s = &streak{failureSource: from, first: now, last: now}
		f.streaks[from] = s
	}
	s.count++
	s.longestPause, s.last, s.detail = max(s.longestPause, now.Sub(s.last)), now, detail
}

// makeRoomLocked evicts a streak if the table is full, but none that is being reported, so
// that a scan from many addresses hides no client. It looks at a few random ones.
func (f *failures) makeRoomLocked(now time.Time) bool {
	if f.streaks == nil {
		f.streaks = map[failureSource]*streak{}
	}
	if len(f.streaks) < maxSources {
		return true
	}
	tries := 8
	for from, s := range f.streaks {
		if !s.repeats(now) {
			delete(f.streaks, from)
			return true
		}
		tries--
		if tries == 0 {
			break
		}
	}
	return false
}

// repeated returns the streaks to report, by cause, and the longest first.
func (f *failures) repeated(now time.Time) (all []streak) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.streaks {
		if s.repeats(now) {
			all = append(all, *s)
		}
	}
	slices.SortFunc(all, func(a, b streak) int {
		return cmp.Or(cmp.Compare(a.Cause, b.Cause), a.first.Compare(b.first), cmp.Compare(a.host, b.host))
	})
	return all
}

// failureNotices returns a notice for each cause of the sorted streaks.
func failureNotices(all []streak) (notices []*admin.Notice) {
	for len(all) > 0 {
		first, n := all[0], 1
		for n < len(all) && all[n].Cause == first.Cause {
			n++
		}
		hosts := list(all[:n], func(s streak) string { return s.host })
		notices = append(notices, health.HandshakesFail.Finding(
			hosts, first.Cause, first.host, first.count, first.first.UTC(), usertext.Line(first.detail), first.Advice))
		all = all[n:]
	}
	return notices
}
