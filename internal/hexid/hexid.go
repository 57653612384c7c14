// SPDX-License-Identifier: Apache-2.0

// Package hexid formats the IDs of members and clusters.
package hexid

import (
	"fmt"
	"strconv"
)

// Short returns id as etcd prints it, without leading zeros. It is for output and
// metric labels.
func Short(id uint64) string { return strconv.FormatUint(id, 16) }

// Padded returns id in 16 digits. Files, certificates and raft's configuration
// store this form, so it must not change.
func Padded(id uint64) string { return fmt.Sprintf("%016x", id) }

// Each formats all ids with Short or Padded.
func Each(format func(uint64) string, ids []uint64) []string {
	texts := make([]string, len(ids))
	for i, id := range ids {
		texts[i] = format(id)
	}
	return texts
}
