// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
)

// recordingConn keeps what is written to it, one string for each write.
type recordingConn struct {
	net.Conn
	mu     sync.Mutex
	writes []string
}

func (c *recordingConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writes = append(c.writes, string(b))
	return len(b), nil
}

// take returns what was written since the last call.
func (c *recordingConn) take() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer func() { c.writes = nil }()
	return c.writes
}

// ackOf returns the frame that answers a ping, as gRPC writes it.
func ackOf(t *testing.T, data string) string {
	t.Helper()
	var frame bytes.Buffer
	if err := http2.NewFramer(&frame, nil).WritePing(true, [8]byte([]byte(data))); err != nil {
		t.Fatal(err)
	}
	return frame.String()
}

// responseOf returns a frame with data.
func responseOf(t *testing.T, data string) string {
	t.Helper()
	var frame bytes.Buffer
	if err := http2.NewFramer(&frame, nil).WriteData(1, false, []byte(data)); err != nil {
		t.Fatal(err)
	}
	return frame.String()
}

func TestPingAcks_TravelWithALaterResponse(t *testing.T) {
	const pause = "" // for half of pingAckDelay
	one, two := ackOf(t, "ping one"), ackOf(t, "ping two")
	response, large := responseOf(t, "response"), responseOf(t, strings.Repeat("r", maxPassingBytes))
	third := responseOf(t, strings.Repeat("r", maxPassingBytes/3))
	for name, c := range map[string]struct{ write, want []string }{
		"a response alone":               {[]string{response}, []string{response}},
		"responses at once":              {[]string{one, response, response}, []string{response, response, one}},
		"a later response":               {[]string{one, response, pause, response, response}, []string{response, one + response, response}},
		"many bytes":                     {[]string{one, third, third, third}, []string{third, third, one + third}},
		"a large response":               {[]string{one, large, response}, []string{one, large, response}},
		"a part of a response":           {[]string{one, response[:12], response[12:]}, []string{one + response[:12], response[12:]}},
		"another ping":                   {[]string{one, two, response}, []string{one + two, response}},
		"another ping behind a response": {[]string{one, response + two}, []string{one + response + two}},
		"one behind a response":          {[]string{response + one, response}, []string{response + one, response}},
		"one before a frequent response": {[]string{response, one + response}, []string{response, response, one}},
		"one before a rare response":     {[]string{response, pause, one + response}, []string{response, one + response}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var to recordingConn
				acks := newPingAcks(&to)
				for _, text := range c.write {
					if text == pause {
						time.Sleep(pingAckDelay / 2) // the bubble's clock
						continue
					}
					if n, err := acks.write([]byte(text)); n != len(text) || err != nil {
						t.Errorf("wrote %d of %d bytes, %v", n, len(text), err)
					}
				}
				time.Sleep(2 * pingAckDelay) // the bubble's clock; nothing may follow
				synctest.Wait()
				if got := to.take(); !slices.Equal(got, c.want) {
					t.Errorf("wrote %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestPingAcks_AreSentWithoutAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var to recordingConn
		acks := newPingAcks(&to)
		for _, data := range []string{"ping one", "ping two"} {
			if _, err := acks.write([]byte(ackOf(t, data))); err != nil {
				t.Fatal(err)
			}
			time.Sleep(pingAckDelay - time.Nanosecond) // the bubble's clock
			synctest.Wait()
			if got := to.take(); len(got) != 0 {
				t.Errorf("%q was written too soon", got)
			}
			time.Sleep(time.Nanosecond) // also the bubble's
			synctest.Wait()
			if got := to.take(); !slices.Equal(got, []string{ackOf(t, data)}) {
				t.Errorf("wrote %q, want the answer to %q", got, data)
			}
		}
	})
}

// gRPC writes whenever its buffer is full, also within a frame. Neither an answer that is
// sent alone nor data that look like one may change the order of bytes there.
func TestPingAcks_KeepFramesWhole(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			to := slowConn{random: rand.New(rand.NewPCG(seed, 1))}
			acks := newPingAcks(&to)
			buffer := bufio.NewWriterSize(writerFunc(acks.write), 16+random.IntN(64))
			var want struct{ data, acks []string }
			for i := range 300 {
				frame := ackOf(t, fmt.Sprintf("%08d", i))
				if random.IntN(2) == 0 {
					want.acks = append(want.acks, frame[frameHeaderBytes:])
				} else {
					data := strings.Repeat(frame, 1+random.IntN(3))
					want.data = append(want.data, data)
					frame = responseOf(t, data)
				}
				if _, err := buffer.WriteString(frame); err != nil {
					t.Fatal(err)
				}
				if random.IntN(3) > 0 {
					if err := buffer.Flush(); err != nil {
						t.Fatal(err)
					}
					time.Sleep(time.Duration(random.Int64N(int64(2 * pingAckDelay)))) // the bubble's clock
				}
			}
			if err := buffer.Flush(); err != nil {
				t.Fatal(err)
			}
			time.Sleep(3 * pingAckDelay) // also the bubble's
			synctest.Wait()
			var got struct{ data, acks []string }
			for frames := http2.NewFramer(nil, strings.NewReader(strings.Join(to.take(), ""))); ; {
				switch frame, err := frames.ReadFrame(); f := frame.(type) {
				case *http2.PingFrame:
					got.acks = append(got.acks, string(f.Data[:]))
				case *http2.DataFrame:
					got.data = append(got.data, string(f.Data()))
				default:
					if !errors.Is(err, io.EOF) {
						t.Fatalf("seed %d: %v, %v", seed, frame, err)
					}
					if !reflect.DeepEqual(got, want) {
						t.Errorf("seed %d: %d responses and %d answers arrived, not the %d and %d that were sent in order", seed, len(got.data), len(got.acks), len(want.data), len(want.acks))
					}
					return
				}
			}
		})
	}
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// slowConn is a recordingConn whose writes take time.
type slowConn struct {
	recordingConn
	random *rand.Rand
}

func (c *slowConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(c.random.Int64N(int64(pingAckDelay)))) // the bubble's clock
	return c.recordingConn.Write(b)
}

// Otherwise a client that pings and never reads would leave a goroutine behind for each
// answer.
func TestPingAcks_WaitForAClientThatDoesNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to := unreadConn{closed: make(chan struct{})}
		acks := newPingAcks(to)
		if _, err := acks.write([]byte(ackOf(t, "ping one"))); err != nil {
			t.Fatal(err)
		}
		time.Sleep(pingAckDelay) // the bubble's clock
		synctest.Wait()
		written := make(chan struct{}, 1)
		go func() {
			_, _ = acks.write([]byte(ackOf(t, "ping two")))
			written <- struct{}{}
		}()
		synctest.Wait()
		if len(written) != 0 {
			t.Error("the second answer did not wait")
		}
		close(to.closed)
		<-written
	})
}

// unreadConn blocks every write until it is closed.
type unreadConn struct {
	net.Conn
	closed chan struct{}
}

func (c unreadConn) Write([]byte) (int, error) {
	<-c.closed
	return 0, net.ErrClosed
}
