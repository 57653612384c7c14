// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"cmp"
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/internal/hexid"
)

// clusterID accompanies the revisions that the page reads and sends back with a write. After a
// restore or a join the connection leads to another cluster, where they mean other values.
// It is a string, because JavaScript would round a number.
type clusterID string

func formatCluster(id uint64) clusterID { return clusterID(hexid.Short(id)) }

// header returns the cluster ID and the current revision. It reads within the prefix, because
// the user may have no other permission.
func (s store) header(ctx context.Context, prefix escaped) (*etcdserverpb.ResponseHeader, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	response, err := s.cluster.Get(ctx, cmp.Or(string(prefix), "\x00"), clientv3.WithCountOnly())
	if err != nil {
		return nil, err
	}
	return response.Header, nil
}

// checkCluster fails unless the connection still leads to the cluster that the page has shown.
// The user must be allowed to read the key.
func (s store) checkCluster(ctx context.Context, shown clusterID, key escaped) error {
	header, err := s.header(ctx, key)
	if err != nil {
		return err
	}
	if now := formatCluster(header.GetClusterId()); now != shown {
		return fmt.Errorf("the page showed cluster %s, but the connection now leads to cluster %s: reload the page", shown, now)
	}
	return nil
}
