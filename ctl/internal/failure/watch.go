// SPDX-License-Identifier: Apache-2.0

package failure

import (
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// OfWatch returns the error of a watch response, or nil. A member or an agent also cancels a
// watcher as compacted when its client must list the keys again for another reason. etcd's
// client drops that reason, and would report a compaction that has not happened.
func OfWatch(r *clientv3.WatchResponse) error {
	if r.CompactRevision != 0 && r.CancelReason != "" {
		return errors.New(r.CancelReason)
	}
	return r.Err()
}
