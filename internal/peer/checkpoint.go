// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"context"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/cleatd/cleat/internal/pace"
)

// chunkBytes keeps a message within 32 KiB. For a larger one, gRPC clears a buffer of 1 MiB
// on each side.
const chunkBytes = 32<<10 - 16

// SendCheckpoint sends a checkpoint to a member's raft node. It uses a connection of its
// own, so that calls need not wait behind it. That has no keepalive pings: on a slow link
// they would wait behind it too, and time out. ctx must limit a transfer that stalls.
func (t *Transport) SendCheckpoint(ctx context.Context, member uint64, address string, checkpoint io.WriterTo) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(t.lifetime, cancel)
	defer stop()
	own := new(client)
	conn, err := t.connect(own, peerAddress{member, address})
	if err != nil {
		return fmt.Errorf("peer: %w", err)
	}
	defer conn.Close()
	// A transparent retry would repeat the first chunks after writing has failed with io.EOF.
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, sendMethod, grpc.MaxRetryRPCBufferSize(0))
	if err != nil {
		return fmt.Errorf("peer: send a checkpoint: %s", status.Convert(err).Message())
	}
	_, err = checkpoint.WriteTo(streamWriter{stream, own})
	if err != nil && err != io.EOF { // io.EOF: the other side closed the stream, and RecvMsg returns why
		return fmt.Errorf("peer: send a checkpoint: %w", err)
	}
	if err == nil {
		err = stream.CloseSend()
	}
	if refusal := stream.RecvMsg(new(wrapperspb.BytesValue)); refusal != nil {
		return fmt.Errorf("peer: send a checkpoint: %s", status.Convert(refusal).Message())
	}
	return err
}

type streamWriter struct {
	stream grpc.ClientStream
	client *client
}

// RoundTrips implements [pace.Path] for the stream's connection.
func (s streamWriter) RoundTrips() (shortest, recent time.Duration, known bool) {
	c := s.client.conn.Load()
	if path, measures := any(c).(pace.Path); measures && c != nil {
		return path.RoundTrips()
	}
	return 0, 0, false
}

func (s streamWriter) Write(b []byte) (int, error) {
	sent := 0
	for sent < len(b) {
		chunk := b[sent:min(len(b), sent+chunkBytes)]
		if err := s.stream.SendMsg(wrapperspb.Bytes(chunk)); err != nil { // the message is encoded when SendMsg returns
			return sent, err
		}
		sent += len(chunk)
	}
	return sent, nil
}

func handleCheckpoint(to any, stream grpc.ServerStream) error {
	from, err := MemberOf(stream.Context())
	if err != nil {
		return err
	}
	if err := to.(Services).HandleCheckpoint(stream.Context(), from, &streamReader{stream: stream}); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	return stream.SendMsg(new(wrapperspb.BytesValue))
}

type streamReader struct {
	stream grpc.ServerStream
	chunk  []byte // rest of the current chunk
}

func (r *streamReader) Read(b []byte) (int, error) {
	for len(r.chunk) == 0 {
		message := new(wrapperspb.BytesValue)
		if err := r.stream.RecvMsg(message); err != nil {
			return 0, err // io.EOF at the end
		}
		r.chunk = message.Value
	}
	n := copy(b, r.chunk)
	r.chunk = r.chunk[n:]
	return n, nil
}
