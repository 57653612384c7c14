// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"io"
	"net"
)

// Network connects the members. It authenticates both ends: whatever arrives
// with a member's id was sent by that member. All methods may be called
// concurrently.
//
// The Node closes its Network when it stops, and when Open fails.
type Network interface {
	// Dial opens a stream for raft's messages to a member. It fails if another
	// member listens at the address; member 0 accepts any. A connection that is
	// an [ExpiringConn] is replaced in time.
	Dial(ctx context.Context, member uint64, address string) (net.Conn, error)

	// Accept returns the streams that other members opened, and net.ErrClosed
	// once the network is closed.
	Accept() (net.Conn, error)

	// Call passes a request to that member's [Node.HandleCall] and returns the
	// response. It fails with [ErrUnreachable] if the request certainly did not
	// arrive; after any other error it may have been carried out. Member 0
	// accepts any.
	Call(ctx context.Context, member uint64, address string, request []byte) ([]byte, error)

	// SendCheckpoint passes a checkpoint to that member's
	// [Node.ReceiveCheckpoint] and returns its error. It is aborted when ctx
	// is done.
	SendCheckpoint(ctx context.Context, member uint64, address string, state io.WriterTo) error

	// Close closes all connections, and waits for the handlers of incoming calls.
	// Responses that this member has sent still arrive.
	Close() error
}

// ExpiringConn is a connection whose certificates expire.
type ExpiringConn interface {
	// Expiring says that the connection should be replaced: it stays in use
	// until the new one is open, and is closed then.
	Expiring() bool
}
