// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"
)

// sendTo starts two transports. receive handles checkpoints sent to the second.
func sendTo(t *testing.T, receive func(ctx context.Context, from uint64, checkpoint io.Reader) error) (from, to *Transport, address string) {
	t.Helper()
	a := newAuthority(t)
	to, address = startWith(t, &identity{authority: a, t: t, member: 2, life: time.Hour}, Services{HandleCheckpoint: receive})
	from, _ = start(t, &identity{authority: a, t: t, member: 1, life: time.Hour}, echo)
	return from, to, address
}

func TestCheckpoint_ArrivesComplete(t *testing.T) {
	checkpoint := bytes.Repeat([]byte("0123456789abcdef"), 100_000)
	got := make(chan []byte, 1)
	from, _, address := sendTo(t, func(_ context.Context, from uint64, checkpoint io.Reader) error {
		data, err := io.ReadAll(checkpoint)
		got <- append(fmt.Appendf(nil, "%d:", from), data...)
		return err
	})
	if err := from.SendCheckpoint(timeout(t), 2, address, bytes.NewReader(checkpoint)); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(<-got, append([]byte("1:"), checkpoint...)) {
		t.Error("the checkpoint arrived changed")
	}
	if n := from.conns.count(func(*conn) bool { return true }); n != 0 {
		t.Errorf("%d connections are still open", n)
	}
}

func TestCheckpoint_RefusalReturnsItsReason(t *testing.T) {
	from, _, address := sendTo(t, func(_ context.Context, _ uint64, checkpoint io.Reader) error {
		if _, err := io.ReadFull(checkpoint, make([]byte, 100)); err != nil {
			return err
		}
		return errors.New("disk full")
	})
	err := from.SendCheckpoint(timeout(t), 2, address, bytes.NewReader(make([]byte, 100<<20)))
	if err == nil || !strings.Contains(err.Error(), "disk full") {
		t.Errorf("send: %v, want the receiver's reason", err)
	}
	if err := from.SendCheckpoint(timeout(t), 3, address, strings.NewReader("x")); err == nil {
		t.Error("sent to a member that is not at this address")
	}
}

// An interrupted checkpoint must never look complete.
func TestCheckpoint_InterruptedIsAnError(t *testing.T) {
	came := make(chan error, 1)
	from, _, address := sendTo(t, func(_ context.Context, _ uint64, checkpoint io.Reader) error {
		_, err := io.Copy(io.Discard, checkpoint)
		came <- err
		return err
	})
	cause := errors.New("gone")
	err := from.SendCheckpoint(timeout(t), 2, address, failingCheckpoint{cause})
	if !errors.Is(err, cause) {
		t.Errorf("send: %v, want the sender's error", err)
	}
	if err := <-came; err == nil {
		t.Error("the receiver took it for complete")
	}
	ctx, cancel := context.WithCancel(timeout(t))
	sent := make(chan error, 1)
	go func() { sent <- from.SendCheckpoint(ctx, 2, address, endlessReader{}) }()
	cancel()
	if err := <-sent; err == nil {
		t.Error("a cancelled send succeeded")
	}
}

type failingCheckpoint struct{ cause error }

func (b failingCheckpoint) WriteTo(to io.Writer) (int64, error) {
	n, err := to.Write(make([]byte, 1<<20))
	return int64(n), errors.Join(err, b.cause)
}

type endlessReader struct{}

func (endlessReader) WriteTo(to io.Writer) (int64, error) {
	for sent := int64(0); ; {
		n, err := to.Write(make([]byte, 1<<20))
		sent += int64(n)
		if err != nil {
			return sent, err
		}
	}
}

// Close aborts a checkpoint that is being sent or received.
func TestCheckpoint_EndsWhenTransportCloses(t *testing.T) {
	for _, side := range []string{"sender", "receiver"} {
		t.Run(side, func(t *testing.T) {
			began, came := make(chan struct{}), make(chan error, 1)
			from, to, address := sendTo(t, func(_ context.Context, _ uint64, checkpoint io.Reader) error {
				close(began)
				_, err := io.Copy(io.Discard, checkpoint)
				came <- err
				return err
			})
			sent := make(chan error, 1)
			go func() { sent <- from.SendCheckpoint(timeout(t), 2, address, endlessReader{}) }()
			<-began
			if side == "sender" {
				_ = from.Close()
			} else {
				_ = to.Close()
			}
			if err := <-came; err == nil {
				t.Error("the receiver took it for complete")
			}
			if err := <-sent; err == nil {
				t.Error("the sender took it for sent")
			}
		})
	}
}
