// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

// removeFromScan translates a response of the Browse service.
func (n namespace) removeFromScan(m proto.Message) error {
	var keys []*[]byte
	switch r := m.(type) {
	case *admin.ListResponse:
		for _, c := range r.Children {
			keys = append(keys, &c.Key)
		}
		if len(r.Next) > 0 {
			keys = append(keys, &r.Next)
		}
	case *admin.UsageResponse:
		for _, e := range r.Entries {
			keys = append(keys, &e.Key)
		}
		if r.Total != nil {
			keys = append(keys, &r.Total.Key)
		}
	case *admin.SearchResponse:
		for _, match := range r.Matches {
			keys = append(keys, &match.Key)
		}
	}
	for _, key := range keys {
		if err := n.remove(key); err != nil {
			return err
		}
	}
	return nil
}
