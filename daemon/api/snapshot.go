// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/daemon/api/wire"
)

// Snapshot is a file that is sent to a client. It is read once, in order.
type Snapshot interface {
	Size() int64
	io.ReaderAt
	io.Closer
}

// snapshotBytes is the memory of a snapshot while it is sent, for a store of up to 32 GiB.
const snapshotBytes = 10 << 20

// snapshotChunkBytes is the same as etcd's.
const snapshotChunkBytes = 32 << 10

// snapshotBlockBytes are read and hashed at a time.
const snapshotBlockBytes = 8 * snapshotChunkBytes

// snapshot sends this member's state in etcd's file format, followed by its
// SHA-256, with which client tools verify it.
func (s *maintenanceServer) snapshot(stream *rpcStream) (err error) {
	defer func() {
		if s.snapshotDenials.allow(err) {
			logAdministration(stream.ctx, s.log, &stream.Caller, "", accesslog.Grant{}, err)
		}
	}()
	// This comes first, so that the rules that permit the snapshot are as new as its data.
	if err := s.syncIfRequested(stream.ctx); err != nil {
		return err
	}
	if err := stream.awaitAdmin(stream.ctx); err != nil {
		return err
	}
	if err := stream.receive(&pb.SnapshotRequest{}); err != nil {
		return err
	}
	if s.newSnapshot == nil {
		return status.Error(codes.Unimplemented, "cleat: this member makes no snapshots")
	}
	if s.snapshots.Add(1) > 1 { // one is always served, so that an overloaded member gets its backup
		err = stream.held.Grow(snapshotBytes)
	}
	defer s.snapshots.Add(-1)
	if err != nil {
		return err
	}
	began := time.Now()
	saved, err := s.newSnapshot(stream.ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, saved.Close()) }()
	made := time.Now()
	if err := sendSnapshot(stream, saved); err != nil {
		return err
	}
	s.metrics.snapshots.Observe(time.Since(began).Seconds())
	s.log.Info("snapshot sent", "bytes", saved.Size(),
		"making", made.Sub(began).Round(time.Millisecond), "sending", time.Since(made).Round(time.Millisecond))
	return nil
}

// syncIfRequested implements [admin.LinearizableKey].
func (s *maintenanceServer) syncIfRequested(ctx context.Context) error {
	if _, given := metadataValue(ctx, admin.LinearizableKey); !given {
		return nil
	}
	const serializable = false
	if err := s.awaitReadable(ctx, time.Now(), serializable); err != nil {
		return status.Errorf(codes.FailedPrecondition,
			"cleat: this member cannot confirm that its data is current (%s): "+
				"use another member, or add --consistency s to save data that may be stale",
			status.Convert(err).Message())
	}
	return nil
}

// sendSnapshot hashes a block while it sends that and reads the next. Without instructions
// for SHA-256, the hash takes as long as the rest.
func sendSnapshot(stream *rpcStream, saved Snapshot) error {
	hash := sha256.New()
	var hashing sync.WaitGroup
	defer hashing.Wait()
	free, hashed := make([]byte, snapshotBlockBytes), make([]byte, snapshotBlockBytes)
	for left := saved.Size(); left > 0; free, hashed = hashed, free {
		block := free[:min(left, snapshotBlockBytes)]
		if _, err := saved.ReadAt(block, saved.Size()-left); err != nil {
			return err
		}
		hashing.Wait()
		hashing.Go(func() { hash.Write(block) })
		for chunk := range slices.Chunk(block, snapshotChunkBytes) {
			left -= int64(len(chunk))
			if err := sendChunk(stream, chunk, left); err != nil {
				return err
			}
		}
	}
	hashing.Wait()
	return sendChunk(stream, hash.Sum(nil), 0)
}

// sendChunk uses a pooled buffer, or a snapshot would leave its whole size in garbage.
func sendChunk(stream *rpcStream, chunk []byte, left int64) (err error) {
	response := &pb.SnapshotResponse{RemainingBytes: uint64(left), Blob: chunk, Version: storageVersion}
	encoded := wire.Pooled(proto.Size(response), func(b []byte) []byte {
		b, err = proto.MarshalOptions{}.MarshalAppend(b, response)
		return b
	})
	if err != nil {
		wire.Free(encoded)
		return err
	}
	return stream.send(encoded)
}
