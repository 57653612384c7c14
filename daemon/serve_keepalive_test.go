// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"crypto/tls"
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"golang.org/x/net/http2"
)

// connectIdle starts a member, and opens an HTTP/2 connection without streams to its
// client listener.
func connectIdle(t *testing.T, o Options) *http2.Framer {
	t.Helper()
	m := startMember(t, o)
	config := m.issue()
	config.NextProtos = []string{"h2"}
	conn, err := tls.Dial("tcp", m.d.process.Listeners.Status().Client, config)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() }) // the member may have closed it
	_, err = io.WriteString(conn, http2.ClientPreface)
	frames := http2.NewFramer(conn, conn)
	must(t, err, conn.SetDeadline(time.Now().Add(testTimeout)), frames.WriteSettings())
	return frames
}

// pingRepeatedly returns the reason in the member's GOAWAY, or "" if it sends none.
func pingRepeatedly(t *testing.T, frames *http2.Framer) string {
	t.Helper()
	for acks := 0; acks < 20; {
		frame, err := frames.ReadFrame()
		must(t, err)
		switch f := frame.(type) {
		case *http2.GoAwayFrame:
			return string(f.DebugData())
		case *http2.PingFrame:
			acks++
		case *http2.SettingsFrame:
			if !f.IsAck() {
				continue
			}
		default:
			continue
		}
		_ = frames.WritePing(false, [8]byte{}) // a GOAWAY may be in flight
	}
	return ""
}

func TestKeepalive_LimitsPingsOnAnIdleConnection(t *testing.T) {
	for _, c := range []struct {
		idle    string
		minTime time.Duration
		want    string
	}{{"refuse", 0, "too_many_pings"}, {"allow", time.Hour, "too_many_pings"}, {"allow", 0, ""}} {
		o := testOptions(t, shortDir(t))
		o.Config.KeepaliveIdlePings, o.Config.KeepaliveMinTime = c.idle, c.minTime
		o.Config.KeepaliveInterval = 0
		if got := pingRepeatedly(t, connectIdle(t, o)); got != c.want {
			t.Errorf("%+v: GOAWAY with %q", c, got)
		}
	}
}

func TestKeepalive_ClosesTheConnectionOfASilentClient(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.KeepaliveInterval, o.Config.KeepaliveTimeout = time.Second, time.Second
	frames := connectIdle(t, o)
	for pinged := false; ; {
		frame, err := frames.ReadFrame()
		if errors.Is(err, os.ErrDeadlineExceeded) || err != nil && !pinged {
			t.Fatalf("pinged: %v, then %v", pinged, err)
		}
		if err != nil {
			return
		}
		pinged = pinged || frame.Header().Type == http2.FramePing
	}
}
