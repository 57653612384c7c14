// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"golang.org/x/net/http2"
)

func frame(kind http2.FrameType, flags http2.Flags, stream uint32, payload string) []byte {
	b := append(binary.BigEndian.AppendUint32(nil, uint32(len(payload)))[1:], byte(kind), byte(flags))
	return append(binary.BigEndian.AppendUint32(b, stream), payload...)
}

// grpcMessage returns the beginning of a message.
func grpcMessage(length, present int) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(length)), make([]byte, present)...)
}

type recorded struct {
	data  []byte
	ended int
}

func (r *recorded) Data(b []byte) error { r.data = append(r.data, b...); return nil }
func (r *recorded) End()                { r.ended++ }

// x/net's framer decides what the data of each stream is.
func FuzzMeter_AgreesWithAFramer(f *testing.F) {
	f.Add(slices.Concat(
		frame(http2.FrameHeaders, http2.FlagHeadersEndHeaders, 1, "h"), frame(http2.FrameData, 0, 1, "one"),
		frame(http2.FrameHeaders, 0, 3, "h"), frame(http2.FrameContinuation, http2.FlagContinuationEndHeaders, 3, "h"),
		frame(http2.FrameData, http2.FlagDataPadded, 3, "\x02threepp"), frame(http2.FrameData, 0, 1, ""),
		frame(http2.FrameRSTStream, 0, 1, "code"), frame(http2.FrameData, 0, 1, "late"), frame(http2.FrameData, 0, 5, "unknown"),
	))
	f.Add(frame(http2.FrameData, http2.FlagDataPadded, 1, "\xc8x"))
	f.Fuzz(func(t *testing.T, frames []byte) {
		input := append([]byte(http2.ClientPreface), frames...)
		for _, from := range []io.Reader{bytes.NewReader(input), iotest.OneByteReader(bytes.NewReader(input))} {
			m := NewServerMeter(from)
			readAhead := bufio.NewReader(m)
			if _, err := readAhead.Discard(len(http2.ClientPreface)); err != nil {
				t.Fatal(err)
			}
			compareWithFramer(t, m, http2.NewFramer(nil, readAhead))
			if _, err := io.Copy(io.Discard, m); err != nil {
				t.Error(err)
			}
		}
	})
}

func compareWithFramer(t *testing.T, m *Meter, framer *http2.Framer) {
	got, want := map[uint32]*recorded{}, map[uint32]*recorded{}
	framer.SetMaxReadFrameSize(16 << 10)
	for {
		f, err := framer.ReadFrame()
		if err != nil {
			return
		}
		id := f.Header().StreamID
		switch f := f.(type) {
		case *http2.HeadersFrame:
			got[id], want[id] = new(recorded), new(recorded)
			if m.Add(got[id]) != id {
				t.Fatalf("stream %d was taken for another", id)
			}
		case *http2.DataFrame:
			if w := want[id]; w != nil && w.ended == 0 {
				w.data = append(w.data, f.Data()...)
			}
		case *http2.RSTStreamFrame:
			if w := want[id]; w != nil {
				w.ended = 1
			}
		}
		if g, w := got[id], want[id]; w != nil && (!bytes.Equal(g.data, w.data) || g.ended != w.ended) {
			t.Fatalf("stream %d: got %+v, want %+v", id, g, w)
		}
	}
}

// gRPC writes whenever its buffer is full, and a payload may look like a frame.
func TestMeter_EndsAStreamWithItsLastSentFrame(t *testing.T) {
	reset, trailers := frame(http2.FrameRSTStream, 0, 1, "code"), frame(http2.FrameHeaders, http2.FlagHeadersEndStream, 1, "h")
	before := slices.Concat(frame(http2.FrameHeaders, 0, 1, "h"), frame(http2.FrameData, 0, 1, string(reset)),
		frame(http2.FrameHeaders, http2.FlagHeadersEndStream, 3, ""))
	for _, last := range [][]byte{reset, trailers} {
		for _, size := range []int{1, 7, 1000} {
			m, s := NewServerMeter(nil), new(recorded)
			m.opened = 1
			m.Add(s)
			for ended, sent := range [][]byte{before, last} {
				for piece := range slices.Chunk(sent, size) {
					m.Sent(piece)
				}
				if s.ended != ended {
					t.Errorf("ended %d times after %x in pieces of %d", s.ended, sent, size)
				}
			}
		}
	}
}

func TestMeter_LimitsTheRefusalsBehindABlockedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const accepted, streams = 2 * maxRefused, 6 * maxRefused
		input := []byte(http2.ClientPreface)
		for i := range uint32(streams) {
			input = append(input, frame(http2.FrameHeaders, http2.FlagHeadersEndHeaders, 2*i+1, "h")...)
			input = append(input, frame(http2.FrameRSTStream, 0, 2*i+1, "code")...) // it does not remove the refusal
		}
		m, read := NewServerMeter(bytes.NewReader(input)), atomic.Int64{}
		m.Sent(nil)
		go func() {
			_, _ = io.CopyN(io.Discard, m, int64(len(http2.ClientPreface))) // the framer fails, too
			framer := http2.NewFramer(nil, m)
			for f, err := framer.ReadFrame(); err == nil; f, err = framer.ReadFrame() {
				if f.Header().Type == http2.FrameHeaders && read.Add(1) <= accepted {
					m.Add(new(recorded))
				}
			}
		}()
		synctest.Wait()
		if got := read.Load(); got != accepted+maxRefused {
			t.Errorf("%d streams were read during the write", got)
		}
		m.Written() // gRPC never answers the streams that follow its GOAWAY
		synctest.Wait()
		if got := read.Load(); got != streams {
			t.Errorf("%d streams were read after the write", got)
		}
	})
}

func TestMeter_CloseEndsEveryStreamOnce(t *testing.T) {
	m, before, after := NewServerMeter(nil), new(recorded), new(recorded)
	m.Add(before)
	m.Close()
	m.Add(after)
	m.Close()
	if before.ended != 1 || after.ended != 1 {
		t.Errorf("ended %d and %d times", before.ended, after.ended)
	}
}
