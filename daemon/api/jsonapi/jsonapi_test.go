// SPDX-License-Identifier: Apache-2.0

package jsonapi

import (
	"fmt"
	"strings"
	"testing"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A message of a stream is decoded when it is complete, so its size is limited.
// The number of messages is not.
func TestGateway_LimitsMessagesOfStreams(t *testing.T) {
	const most = 1000
	text := func(size int) string { return fmt.Sprintf("%*s\n", size-1, `{"key":"YQ=="}`) }
	whole := boundedJSON{new(runtime.JSONPb), func() int64 { return most }}.NewDecoder(strings.NewReader(strings.Repeat(text(most), 5) + text(3*most)))
	for i := range 5 {
		var r pb.RangeRequest
		if err := whole.Decode(&r); err != nil || string(r.Key) != "a" {
			t.Errorf("value %d: %v, %v", i, &r, err)
		}
	}
	if err := whole.Decode(new(pb.RangeRequest)); err == nil {
		t.Error("a message over the limit was accepted")
	}
}
