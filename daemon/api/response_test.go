// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

func equal(t *testing.T, got, want proto.Message) {
	t.Helper()
	if !proto.Equal(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

// A large record is sent from the store's memory, which may be as large as the
// blocks that lists are collected in. Those are recycled; this one must not be.
func TestResponse_SentRecordStaysUnchangedInTheStore(t *testing.T) {
	s := startServer(t, nil)
	c, ctx := s.client(t), t.Context()
	large := strings.Repeat("l", 64<<10-len("large")-48) // minus what the store adds
	if _, err := c.Put(ctx, "large", large); err != nil {
		t.Fatal(err)
	}
	for i := range 200 {
		if _, err := c.Put(ctx, fmt.Sprint("list", i), strings.Repeat("x", 1<<10)); err != nil {
			t.Fatal(err)
		}
	}
	for range 20 {
		r, err := c.Get(ctx, "large")
		if err != nil {
			t.Fatal(err)
		}
		if string(r.Kvs[0].Value) != large {
			t.Fatal("sending changed the value in the store")
		}
		if _, err := c.Get(ctx, "list", clientv3.WithPrefix()); err != nil {
			t.Fatal(err)
		}
	}
}

// withUnknownFields adds a field that this version does not know to a message
// and to all messages in it.
func withUnknownFields(m protoreflect.Message, text string) {
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.Message() == nil:
		case field.IsList():
			for i := range value.List().Len() {
				withUnknownFields(value.List().Get(i).Message(), text)
			}
		default:
			withUnknownFields(value.Message(), text)
		}
		return true
	})
	m.SetUnknown(protowire.AppendString(protowire.AppendTag(nil, 7777, protowire.BytesType), text))
}

func TestCodec_UnknownFieldsDoNotReachTheLog(t *testing.T) {
	const later = "a field of a later version"
	s := startFuzzed(t)
	conn := s.dial(t)
	var commands [][]byte // of one request; a stream's handler may still run
	var mu sync.Mutex
	s.node.fail(nodeFaults{onPropose: func(command []byte) {
		mu.Lock()
		defer mu.Unlock()
		commands = append(commands, command)
	}})
	kinds := map[byte]bool{}
	for _, r := range rpcs(t, s) {
		request := proto.Clone(r.request)
		withUnknownFields(request.ProtoReflect(), later)
		raw, err := proto.Marshal(request)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = r.send(t.Context(), conn, raw) // some are refused, after they were decoded
		mu.Lock()
		for _, command := range commands {
			kinds[command[1]] = true
			if bytes.Contains(command, []byte(later)) {
				t.Errorf("%s: the log has a field that this version does not know: %q", r.method, command)
			}
		}
		commands = nil
		mu.Unlock()
	}
	if len(kinds) < 15 {
		t.Errorf("the requests became only %d kinds of commands", len(kinds))
	}
}
