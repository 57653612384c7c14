// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/compressed"
	"github.com/cleatd/cleat/kv"
)

func machineOfFormat(t *testing.T, format uint32) *Machine {
	t.Helper()
	m := openWith(t, kv.Options{FS: vfs.NewMem()})
	mustApply(t, m, 1, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: format}), FormatCommand(format))
	return m
}

// compressiblePut has a value that shrinks to about an eighth.
func compressiblePut(size int) *pb.PutRequest {
	value := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value[:size/8]) // never fails
	return &pb.PutRequest{Key: []byte("k"), Value: value}
}

func TestCompress_ChangesNoResultOrHash(t *testing.T) {
	old, current := machineOfFormat(t, compressedFormat-1), machineOfFormat(t, compressedFormat)
	random, shrunk := rand.New(rand.NewPCG(1, 7)), 0
	for index := uint64(2); index < 1000; index++ {
		command := workload{random, old.Store().Revision(), true}.command()
		short := Compress(command)
		if len(short) < len(command) {
			shrunk++
		}
		if got, want := mustApply(t, current, index, short)[0], mustApply(t, old, index, command)[0]; !bytes.Equal(got, want) {
			t.Fatalf("entry %d has the result %q, want %q", index, got, want)
		}
	}
	if got, want := hashOf(t, current), hashOf(t, old); got != want || shrunk < 50 {
		t.Errorf("hash %v, want %v; %d commands have shrunk", got, want, shrunk)
	}
}

func TestCompress_RequiresItsFormat(t *testing.T) {
	old, command := machineOfFormat(t, compressedFormat-1), PutCommand(Identity{Root: true}, compressiblePut(4000))
	if _, err := ParseResult(mustApply(t, old, 2, Compress(command))[0]); !errors.Is(err, ErrFormat) {
		t.Errorf("got %v, want ErrFormat", err)
	}
}

func TestCompress_DoesNotLowerTheCostOfReads(t *testing.T) {
	const size = 1 << 20
	m, put := machineOfFormat(t, compressedFormat), &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: compressiblePut(size)}}
	reads := times(MaxReadCost/size, getOp(&pb.RangeRequest{Key: []byte("k")}))
	for i, c := range []struct {
		ops  []*pb.RequestOp
		want error
	}{{append(times(1, put), reads...), ErrReadLimit}, {times(1, put), nil}, {reads, ErrReadLimit}} {
		command := Compress(TxnCommand(Identity{Root: true}, &pb.TxnRequest{Success: c.ops}))
		if _, err := ParseResult(mustApply(t, m, uint64(2+i), command)[0]); !errors.Is(err, c.want) || len(command) > size/2 {
			t.Errorf("command %d of %d bytes: %v, want %v", i, len(command), err, c.want)
		}
	}
}

func TestApply_RefusesAValueThatWasCorruptedBeforeTheLog(t *testing.T) {
	m, r := machineOfFormat(t, compressedFormat), compressiblePut(compressed.MinLen)
	for bit := range 8 * len(compressed.Compress(r.Value)) {
		put := Compress(PutCommand(Identity{Root: true}, r))
		put[len(put)-1-bit/8] ^= 1 << (bit % 8)
		if _, err := ParseResult(mustApply(t, m, uint64(2+bit), put)[0]); !errors.Is(err, errCorruptValue) || m.Store().Revision() != 1 {
			t.Fatalf("bit %d: %v at revision %d, want errCorruptValue and no change", bit, err, m.Store().Revision())
		}
	}
}

// The other members apply the command, and the digest would not show the difference.
func TestUntag_StopsAMemberWhoseOwnCopyIsCorrupt(t *testing.T) {
	r := &pb.PutRequest{Value: compressed.Compress(compressiblePut(4000).Value)}
	body, _ := proto.Marshal(r)
	r.Value[len(r.Value)/2]++
	if _, err := untag(r, body); err == nil || isRequestError(err) {
		t.Errorf("got %v, want an error that is no result", err)
	}
}

func TestCompare_ReservesTheMemoryOfACompressedRecord(t *testing.T) {
	const size = 1 << 20
	m, reserved := machineOfFormat(t, compressedFormat), 0
	mustApply(t, m, 2, Compress(PutCommand(Identity{Root: true}, compressiblePut(size))))
	r := &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("k"), RangeEnd: []byte("l"), Target: pb.Compare_VALUE}}}
	if _, err := m.Txn(Identity{Root: true}, r, func(n int) error { reserved += n; return nil }); err != nil || reserved < size {
		t.Errorf("%d bytes are reserved, %v", reserved, err)
	}
}

// Expanding this corrupt value would stop the machine.
func TestApply_ExpandsNoValueThatItDoesNotNeed(t *testing.T) {
	m, key, end := machineOfFormat(t, compressedFormat), []byte("k"), []byte("l")
	value, b := compressed.Compress(compressiblePut(4000).Value), m.Store().NewBatch()
	defer b.Close()
	value[len(value)/2]++
	txn := b.Begin()
	txn.PutCompressed(key, value, 0)
	txn.End()
	if err := b.Commit(2); err != nil {
		t.Fatal(err)
	}
	results := mustApply(t, m, 3, TxnCommand(Identity{Root: true}, &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: key, RangeEnd: end, Target: pb.Compare_VERSION, Result: pb.Compare_GREATER}},
		Success: []*pb.RequestOp{getOp(&pb.RangeRequest{Key: key, CountOnly: true}), getOp(&pb.RangeRequest{Key: key, RangeEnd: end, KeysOnly: true})},
	}))
	if reply, err := ParseResult(results[0]); err != nil || !bytes.Contains(reply.Payload, key) {
		t.Errorf("the response %q lacks the key, %v", reply.Payload, err)
	}
}

func FuzzCompressor(f *testing.F) {
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: compressiblePut(compressed.MinLen)}}
	seed, _ := proto.Marshal(&pb.TxnRequest{Success: times(1, put), Failure: times(1, nestedOp(&pb.TxnRequest{Success: times(1, put)}))})
	f.Add(seed)
	f.Fuzz(func(t *testing.T, body []byte) {
		var c compressor
		want, got := new(pb.TxnRequest), new(pb.TxnRequest)
		if !c.compress(body, txnValuePath) || proto.Unmarshal(body, want) != nil {
			return
		}
		_, _ = untag(proto.Clone(want), body) // must not panic
		if err := proto.Unmarshal(c.rewrite(nil, body, txnValuePath), got); err != nil {
			t.Fatal(err)
		}
		puts, err := untag(got, nil)
		for put := range puts {
			put.Value, _ = compressed.Value(put.Value).AppendTo(nil)
		}
		if err != nil || !proto.Equal(got, want) {
			t.Errorf("%v became %v, %v", want, got, err)
		}
	})
}
