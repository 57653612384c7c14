// SPDX-License-Identifier: Apache-2.0

package history

import (
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// shorten keeps what tells values apart. Values that fill disks are long.
func shorten[T string | []byte](value T) T {
	if len(value) <= 64 {
		return value
	}
	return T(fmt.Sprintf("%s… %d", string(value[:32]), len(value)))
}

func shortenAll(kvs ...*mvccpb.KeyValue) {
	for _, kv := range kvs {
		if kv != nil {
			kv.Value = shorten(kv.Value)
		}
	}
}

func (op *operation) String() string {
	text := fmt.Sprintf("[%.6f, %.6f] client %d: %s: %s", op.call.Seconds(), op.back.Seconds(), op.client, op.request, op.outcome)
	if op.outcome != acknowledged {
		return fmt.Sprintf("%s: %v", text, op.err)
	}
	return fmt.Sprintf("%s at %d, succeeded %v, %v", text, op.response.revision, op.response.succeeded, op.response.results)
}

func (r Request) String() string {
	var all []string
	for _, i := range r.If {
		all = append(all, fmt.Sprintf("if %v of %s = %d %s", i.Target, i.Key, i.Number, i.Value))
	}
	for _, s := range r.Then {
		all = append(all, s.String())
	}
	for _, s := range r.Else {
		all = append(all, "else "+s.String())
	}
	if r.Serializable {
		all = append(all, "serializable")
	}
	return strings.Join(all, "; ")
}

func (s Step) String() string {
	text := fmt.Sprintf("%s %s", s.Verb, s.Key)
	if s.Prefix {
		text += "*"
	}
	if s.Verb == Put {
		text += fmt.Sprintf("=%s lease %x", s.Value, s.Lease)
	}
	return text
}

func (r result) String() string {
	var all []string
	for _, kv := range r.kvs {
		all = append(all, describe(kv))
	}
	return fmt.Sprintf("%d keys, more %v: %s", r.count, r.more, strings.Join(all, ", "))
}

func describe(kv *mvccpb.KeyValue) string {
	if kv == nil {
		return "nothing"
	}
	return fmt.Sprintf("%s=%s (created %d, changed %d, version %d, lease %x)",
		kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
}
