// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"bytes"
	"net"
	"slices"
	"testing"

	"golang.org/x/net/http2"
)

type collectingConn struct {
	net.Conn
	sent bytes.Buffer
}

func (c *collectingConn) Write(b []byte) (int, error) { return c.sent.Write(b) }

func TestDrainable_SendsGoAwayBetweenFrames(t *testing.T) {
	var frames bytes.Buffer
	w := http2.NewFramer(&frames, nil)
	_ = w.WriteSettings() // a buffer takes all
	_ = w.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{1}})
	_ = w.WriteContinuation(1, true, []byte{2})
	_ = w.WriteData(1, true, make([]byte, 20))
	want := []http2.FrameType{http2.FrameSettings, http2.FrameHeaders, http2.FrameContinuation, http2.FrameData}
	for at := range frames.Len() + 1 {
		for _, size := range []int{1, 7, 100} {
			conn := new(collectingConn)
			d := &Drainable{Conn: conn}
			write := func(b []byte) {
				for piece := range slices.Chunk(b, size) {
					_, _ = d.Write(piece) // as above
				}
			}
			write(frames.Bytes()[:at])
			d.GoAway()
			write(frames.Bytes()[at:])
			var got []http2.FrameType
			for r := http2.NewFramer(nil, &conn.sent); conn.sent.Len() > 0; {
				f, err := r.ReadFrame()
				if err != nil {
					t.Fatalf("after %d bytes in writes of %d: %v", at, size, err)
				}
				got = append(got, f.Header().Type)
			}
			if i := slices.Index(got, http2.FrameGoAway); i < 1 || !slices.Equal(slices.Concat(got[:i], got[i+1:]), want) {
				t.Errorf("after %d bytes in writes of %d: %v", at, size, got)
			}
		}
	}
}
