// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/support/ctltest"
)

type kubernetesKV struct{ pb.UnimplementedKVServer }

func (kubernetesKV) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Header: new(pb.ResponseHeader), Count: 4, Kvs: []*mvccpb.KeyValue{
		{Key: []byte("a"), Value: []byte("k8s\x00\n\x09\n\x02v1\x12\x03Pod\x12\x07\n\x05\n\x03web")},
		{Key: []byte("b"), Value: []byte("k8s:enc:aesgcm:v1:one:\xff")},
		{Key: []byte("c"), Value: []byte(`{"apiVersion":"x/v1","kind":"X"}` + "\n")},
		{Key: []byte("d\x1b"), Value: []byte("\x1b[2J")},
	}}, nil
}

func TestGet_Decode(t *testing.T) {
	server := new(ctltest.Admin)
	socket := ctltest.Serve(t, server, func(r grpc.ServiceRegistrar) { pb.RegisterKVServer(r, kubernetesKV{}) })
	for _, c := range []struct {
		flag string
		code int
		want string
	}{
		{"-w=simple", 0, `a
apiVersion: v1
kind: Pod
metadata:
  name: web
b
# encrypted by kube-apiserver with provider aesgcm, key "one"
c
apiVersion: x/v1
kind: X
"d\x1b"
"\x1b[2J"
`},
		{"--print-value-only", 0, "  name: web\n---\n# encrypted"},
		{"-w=json", 0, `"decoded":{"apiVersion":"v1","kind":"Pod","metadata":{"name":"web"}}}`},
		{"-w=json", 0, `=","note":"encrypted`},
		{"-w=json", 0, `"kind":"X"}},{"key":"ZBs=","value":"G1sySg=="}]`},
		{"-w=fields", 2, "--decode needs"},
		{"--hex", 2, "--decode needs"},
		{"--keys-only", 2, "--decode needs"},
	} {
		code, out, talk := ctltest.Run(t, "--socket", socket, "get", "", "--prefix", "--decode", c.flag)
		if code != c.code || !strings.Contains(out+talk, c.want) {
			t.Errorf("%s: exit code %d:\n%s%s", c.flag, code, out, talk)
		}
	}
}
