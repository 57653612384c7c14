// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Denied is a request that the user's roles do not permit. Its advice is a line of its own,
// and replaces the hint.
type Denied struct {
	Err    error
	Advice string
}

func (e Denied) Error() string { return e.Err.Error() }

func (e Denied) Unwrap() error { return e.Err }

// IsDenied reports whether an error is etcd's "permission denied".
func IsDenied(err error) bool { return errors.Is(EtcdError(err), rpctypes.ErrPermissionDenied) }

// MayBeDenied is IsDenied, or the error that an administrative request gets if its sender does not
// exist. A request that names another unknown user gets the same one.
func MayBeDenied(err error) bool {
	return IsDenied(err) || errors.Is(EtcdError(err), rpctypes.ErrUserNotFound)
}
