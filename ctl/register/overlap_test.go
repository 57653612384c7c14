// SPDX-License-Identifier: Apache-2.0

package register

import (
	"context"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// neighbour is a store that has the key of another instance.
type neighbour struct {
	*memory
	key string
}

func (n neighbour) Get(_ context.Context, prefix string, _ ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	if !strings.HasPrefix(n.key, prefix) {
		return new(clientv3.GetResponse), nil
	}
	return &clientv3.GetResponse{Kvs: []*mvccpb.KeyValue{{Key: []byte(n.key)}}}, nil
}

func TestRegistration_WarnsOfNamesThatCoreDNSMixes(t *testing.T) {
	const nested = `CoreDNS resolves "web.x" also to the instances of "api.web.x"`
	for _, c := range []struct{ name, other, want string }{
		{"web", "web/b", ""},
		{"web", "web2/api/b", ""},
		{"api.web", "web/api2/b", ""},
		{"company", "web/b", ""},
		{"web", "web/api/b", nested},
		{"api.web", "web/b", nested},
		{"any", "web/b", "CoreDNS treats the label any as a wildcard, so any.x also resolves to other services"},
	} {
		f := newFixture(t)
		var err error
		if f.Record, err = NewRecord(c.name, "x", "10.0.0.1:80"); err != nil {
			t.Fatal(err)
		}
		var got string
		f.Store, f.Warned = neighbour{f.store, "/skydns/x/" + c.other}, func(text string) { got, _, _ = strings.Cut(text, ":") }
		if err := f.run(t, func(t *testing.T) { f.after(t, 0, true, "added") }); err != nil || got != c.want {
			t.Errorf("%+v: %q, %v", c, got, err)
		}
	}
}
