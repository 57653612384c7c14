// SPDX-License-Identifier: Apache-2.0

package register

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// warn reports why CoreDNS responds to one name with the instances of another.
func (r *Registration) warn(ctx context.Context) {
	if r.Warned == nil {
		return
	}
	labels := strings.Split(strings.TrimSuffix(r.Record.Name, "."+r.Record.domain), ".")
	if slices.Contains(labels, "any") {
		r.Warned(fmt.Sprintf("CoreDNS treats the label any as a wildcard, so %s also resolves to other services: use another name", r.Record.Name))
	}
	own := path.Dir(r.Record.Key())
	top := own
	for range labels[1:] {
		top = path.Dir(top)
	}
	const enough = 10000
	reply, err := r.Store.Get(ctx, top+"/", clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithLimit(enough))
	if err != nil {
		return // registering needs no permission to read
	}
	for _, record := range reply.Kvs {
		outer, inner := own, path.Dir(string(record.GetKey()))
		if len(inner) < len(outer) {
			outer, inner = inner, outer
		}
		if strings.HasPrefix(inner, outer+"/") {
			r.Warned(fmt.Sprintf("CoreDNS resolves %q also to the instances of %q: if they are different services, use names of which neither ends with the other", r.Record.nameOf(outer), r.Record.nameOf(inner)))
			return
		}
	}
}

// nameOf returns the DNS name whose instances are in a directory.
func (r Record) nameOf(dir string) string {
	labels := strings.Split(strings.Trim(strings.TrimPrefix(dir, path.Join("/", r.Prefix)), "/"), "/")
	slices.Reverse(labels)
	return strings.Join(labels, ".")
}
