// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"errors"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// OfWatch returns the error of a watch response, or nil. A member or an agent also cancels a
// watcher as compacted when its client must list the keys again for another reason. etcd's
// client drops that reason, and would report a compaction that has not happened. A denial
// becomes rpctypes.ErrPermissionDenied.
func OfWatch(r *clientv3.WatchResponse) error {
	if r.CompactRevision != 0 && r.CancelReason != "" {
		return errors.New(r.CancelReason)
	}
	err := r.Err()
	if err != nil && IsWatchDenial(err.Error()) {
		return rpctypes.ErrPermissionDenied
	}
	return err
}

// IsWatchDenial reports whether a watcher was canceled for lack of a permission. etcd's protocol
// has only a string for that reason.
func IsWatchDenial(reason string) bool {
	return strings.HasSuffix(reason, rpctypes.ErrPermissionDenied.Error())
}
