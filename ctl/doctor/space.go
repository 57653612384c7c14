// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cluster"
)

// freeDisk excludes the data directory, where the raft log is larger than a small store.
const freeDisk = "remove files outside the data directory, or enlarge the disk"

// SpaceAdvice says how to free the disk of the member with this status.
func SpaceAdvice(own *admin.StatusResponse) string {
	if filledByOthers(own) {
		return fmt.Sprintf("%s: the store takes only %s", freeDisk, humanize.Bytes(uint64(own.GetDatabase().GetSize())))
	}
	if own.GetDatabase().GetSource() != 0 { // a cluster that follows another one refuses deletes
		return freeDisk
	}
	return "delete keys and compact, or enlarge the disk"
}

// LacksSpaceToCompact reports whether a member refuses writes although it is above its reserve.
func LacksSpaceToCompact(s *admin.Space) bool {
	return !s.GetOk() && s.GetFree() > s.GetReserve()+s.GetReserve()/20
}

// filledByOthers reports whether deleting all keys would free too little. Writes resume
// at a twentieth above the reserve.
func filledByOthers(own *admin.StatusResponse) bool {
	size, free, reserve := uint64(own.GetDatabase().GetSize()), own.GetSpace().GetFree(), own.GetSpace().GetReserve()
	return size > 0 && size < reserve-min(free, reserve)+reserve/20
}

// FilledByOthers explains refused writes if deleting keys would help none of the
// members that are short of space. Otherwise it returns "".
func FilledByOthers(s *admin.StatusResponse) string {
	short := slices.DeleteFunc(slices.Clone(s.GetMembers()), func(m *admin.MemberStatus) bool { return !isShort(m) })
	if len(short) == 0 || slices.ContainsFunc(short, func(m *admin.MemberStatus) bool { return !filledByOthers(m.GetStatus()) }) {
		return ""
	}
	return fmt.Sprintf("the disk of %s is full: %s", cluster.Name(s, short[0].GetId()), SpaceAdvice(short[0].GetStatus()))
}
