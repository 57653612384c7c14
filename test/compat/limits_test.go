// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The default limits of both servers.
const (
	maxRequest = 1536 << 10
	overhead   = 512 << 10 // gRPC accepts messages that are so much larger
)

func bytesOfSize(n int) []byte { return bytes.Repeat([]byte{'x'}, n) }

// Requests around the limits of raft entries and of gRPC messages. The size of an
// entry exceeds that of its request by less than slack, which differs between the
// servers.
func TestRequestSize(t *testing.T) { compareWithEtcd(t, grpcVariants, requestSizes) }

func requestSizes(s *server) {
	const slack = 128
	for _, n := range []int{maxRequest - slack, maxRequest, maxRequest + slack, maxRequest + overhead - slack, maxRequest + overhead - 9} {
		s.send(&pb.PutRequest{Key: []byte("a"), Value: bytesOfSize(n)})
		s.send(&pb.PutRequest{Key: bytesOfSize(n)})
		s.send(txnThen(op(&pb.PutRequest{Key: []byte("b"), Value: bytesOfSize(n)})))
		s.send(del(string(bytesOfSize(n)), ""))
		s.send(get(string(bytesOfSize(n)), ""), txnThen(opGet(string(bytesOfSize(n)), "")))
		s.send(allKeys())
	}
	s.send(put("a", "small"), allKeys())
}

// gRPC refuses larger messages with an error that names the size.
func TestMessageSize(t *testing.T) {
	compareWithEtcd(t, cleatVariants, func(s *server) {
		for _, n := range []int{maxRequest + overhead - 10, maxRequest + overhead - 9, maxRequest + overhead - 8, maxRequest + overhead, 4 << 20, 16 << 20} {
			s.send(&pb.PutRequest{Key: []byte("a"), Value: bytesOfSize(n)}, get(string(bytesOfSize(n)), ""), &pb.RangeRequest{Key: bytesOfSize(n)})
		}
		w := s.openWatch()
		w.create(&pb.WatchCreateRequest{Key: bytesOfSize(maxRequest)})
		w.finish()
		s.send(allKeys())
	})
}

// The size of a response is not limited.
func TestResponseSize(t *testing.T) {
	compareWithEtcd(t, []variant{cleatSocket}, func(s *server) {
		for i := range 12 {
			s.send(&pb.PutRequest{Key: fmt.Appendf(nil, "k%02d", i), Value: bytesOfSize(1 << 20)})
		}
		s.send(allKeys(), txnThen(opGet("k", "l"), opGet("k", "l")), &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true})
	})
}

func TestLimits_ConfiguredByFlags(t *testing.T) {
	compareWithFlags(t, []variant{cleatSocket}, []string{"--max-txn-ops=3", "--max-request-bytes=4096"}, func(s *server) {
		for n := range 6 {
			r := &pb.TxnRequest{}
			for i := range n {
				r.Success = append(r.Success, opPut(fmt.Sprint("k", i), ""))
			}
			s.send(r, txnThen(op(r)), txnThen(op(txnThen(op(r)))))
		}
		for _, n := range []int{4096 - 200, 4096, 8192} {
			s.send(put("a", string(bytesOfSize(n))))
		}
		s.send(put("a", string(bytesOfSize(4096+overhead))), allKeys())
	})
}

// Writes that are too large for a request take nothing from the storage quota.
func TestQuota_AfterTooLargeRequests(t *testing.T) {
	compareWithFlags(t, cleatVariants, []string{"--quota-backend-bytes=8388608"}, func(s *server) {
		for range 10 {
			s.send(&pb.PutRequest{Key: []byte("a"), Value: bytesOfSize(maxRequest)})
			s.send(txnThen(op(&pb.PutRequest{Key: []byte("a"), Value: bytesOfSize(maxRequest)})))
		}
		s.send(&pb.PutRequest{Key: []byte("a"), Value: bytesOfSize(1 << 20)}, &pb.AlarmRequest{})
	})
}

// The gateway has the same limits as gRPC.
func TestGatewaySize(t *testing.T) {
	compareWithEtcd(t, cleatVariants, func(s *server) {
		for _, n := range []int{maxRequest - 128, maxRequest, maxRequest + overhead} {
			s.post("/v3/kv/put", fmt.Sprintf(`{"key":"@a","value":"@%s"}`, strings.Repeat("x", n)))
		}
		s.send(&pb.RangeRequest{Key: []byte("a"), KeysOnly: true})
	})
}

// The parts of HTTP/2 that the test writes itself, because gRPC's clients do not ping
// this often.
const (
	preface  = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	settings = 4
	ping     = 6
	goAway   = 7
)

func frame(kind byte, payload []byte) []byte {
	head := make([]byte, 9, 9+len(payload)) // length, type, flags, stream
	binary.BigEndian.PutUint32(head, uint32(len(payload))<<8)
	head[3] = kind
	return append(head, payload...)
}

// dial opens a connection for HTTP/2.
func (s *server) dial() net.Conn {
	s.Helper()
	var conn net.Conn
	var err error
	switch {
	case s.socket != "":
		conn, err = net.Dial("unix", s.socket)
	case s.tls != nil:
		config := s.tls.Clone()
		config.NextProtos = []string{"h2"}
		conn, err = tls.Dial("tcp", s.address, config)
	default:
		conn, err = net.Dial("tcp", s.address)
	}
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		s.Fatal(err)
	}
	return conn
}

// A client that pings too often is disconnected.
func TestKeepalivePings_TooMany(t *testing.T) {
	compareWithEtcd(t, cleatVariants, func(s *server) {
		conn := s.dial()
		frames := append([]byte(preface), frame(settings, nil)...)
		for range 5 {
			frames = append(frames, frame(ping, make([]byte, 8))...)
		}
		if _, err := conn.Write(frames); err != nil {
			s.Fatal(err)
		}
		for {
			head := make([]byte, 9)
			if _, err := io.ReadFull(conn, head); err != nil {
				s.Fatalf("%s: the connection ended without GOAWAY: %v", s.name, err)
			}
			payload := make([]byte, binary.BigEndian.Uint32(head)>>8)
			if _, err := io.ReadFull(conn, payload); err != nil {
				s.Fatal(err)
			}
			if head[3] == goAway {
				s.record("too many pings", fmt.Sprintf("code %d: %s", binary.BigEndian.Uint32(payload[4:]), payload[8:]))
				return
			}
		}
	})
}
