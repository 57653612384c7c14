// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/lease"
)

// etcd has neither limits nor owners of leases, so each gets a bucket of its own, as the ledger
// does. It is missing if the cluster has none.
//
// An etcd that was restored from such a snapshot keeps both buckets, and does not update them. So
// its snapshots may name roles and leases that are gone, which are skipped.

func writeLimits(w *tableWriter, limits auth.Limits) {
	if !limits.Empty() {
		_ = w.Bucket(file.Limits) // the writer keeps its first error, here and below
		_ = w.Put([]byte(file.LimitsRecord), limits.Encode())
	}
}

func readLimits(s *file.Reader, roles []auth.Role) (limits auth.Limits, _ error) {
	err := s.Walk(file.Limits, func(key, value []byte) (err error) {
		if string(key) != file.LimitsRecord {
			return nil
		}
		if limits, err = auth.DecodeLimits(value); err != nil {
			return fmt.Errorf("%w: %w", file.ErrDamaged, err)
		}
		return nil
	})
	limits.Rates = slices.DeleteFunc(limits.Rates, func(rate auth.Rate) bool {
		return !slices.ContainsFunc(roles, func(r auth.Role) bool { return r.Name == rate.Role })
	})
	return limits, err
}

func writeOwners(w *tableWriter, leases []lease.Lease) {
	if !slices.ContainsFunc(leases, lease.Lease.HasOwner) {
		return
	}
	_ = w.Bucket(file.Owners)
	for _, l := range leases {
		if l.HasOwner() {
			_ = w.Put(binary.BigEndian.AppendUint64(nil, uint64(l.ID)), []byte(l.Owner))
		}
	}
}

// readOwners sets the owners of leases.
func readOwners(s *file.Reader, leases []lease.Lease) error {
	owners := map[int64]string{}
	err := s.Walk(file.Owners, func(key, value []byte) error {
		if len(key) != 8 {
			return fmt.Errorf("%w: the owner of lease %x", file.ErrDamaged, key)
		}
		owners[int64(binary.BigEndian.Uint64(key))] = string(value)
		return nil
	})
	for i, l := range leases {
		leases[i].Owner = owners[l.ID]
	}
	return err
}

// LeaveOutLimits removes the limits and the owners of leases, for a cluster whose format is
// older than state.AccessFormat.
func (f *Contents) LeaveOutLimits() {
	f.Auth.Limits = auth.Limits{}
	for i := range f.Leases {
		f.Leases[i].Owner = ""
	}
}
