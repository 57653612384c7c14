// SPDX-License-Identifier: Apache-2.0

package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/admin"
)

// disks reports whether the voters that are short of space stop the whole cluster's writes.
func (j *judge) disks() {
	var short []string
	var voters, ready, down int
	deletingHelps := false
	for _, m := range j.status.GetMembers() {
		own := m.GetStatus()
		deletingHelps = deletingHelps || isShort(own) && !isFilledByOthers(own.GetSpace(), own.GetDatabase())
		if m.GetLearner() || m.GetAnnounced() {
			continue
		}
		voters++
		switch {
		case isShort(own):
			short = append(short, j.status.MemberName(m.GetId()))
		case own == nil:
			down++
		case own.CanCommit(j.status.NewestLagReport()):
			ready++
		}
	}
	if ready > voters/2 || voters == 1 || len(short) == 0 {
		return
	}
	next := removeFiles
	if deletingHelps {
		next = "delete keys and compact (cleatctl del, cleatctl compaction), or free space on those disks"
	}
	if down > 0 {
		next = "start the members that are down, or " + next
	}
	slices.Sort(short)
	j.add(disksStopWrites, ready, voters, strings.Join(short, ", "), next)
}

// space judges a member's disk and quota.
func (j *judge) space(name string, own *admin.StatusResponse) {
	disk, d := own.GetSpace(), own.GetDatabase()
	free, reserve := disk.GetFree(), disk.GetReserve()
	need := humanize.Bytes(reserve) + " is reserved"
	if free > resumeAt(reserve) {
		need = "too little for a Pebble compaction"
	}
	switch {
	case free == 0 && reserve == 0: // the member cannot measure its disk
		j.add(diskUnknown, name)
	case !disk.GetOk() && isFilledByOthers(disk, d):
		j.add(diskFilledByOthers, name, humanize.Bytes(free), need, howToFree(disk, d))
	case !disk.GetOk():
		j.add(diskFull, name, humanize.Bytes(free), need, howToFree(disk, d))
	case free < 2*reserve:
		j.add(diskLow, name, humanize.Bytes(free), humanize.Bytes(reserve), howToFree(disk, d))
	}
	if quota := d.GetQuota(); quota > 0 && d.GetSize() > quota/10*9 {
		j.add(quotaLow, name, humanize.Bytes(uint64(d.GetSize())), humanize.Bytes(uint64(quota)))
	}
	if disk.GetStalled() {
		next := "free space on its disk, or delete keys and compact through another member"
		leader := j.status.Member(j.status.GetRaft().GetLeader()).GetStatus()
		if isFilledByOthers(disk, leader.GetDatabase()) { // the data that it lacks is small too
			next = removeFiles
		}
		j.add(diskStalled, name, next)
	}
}

func howToFree(disk *admin.Space, d *admin.Database) string {
	switch {
	case isFilledByOthers(disk, d):
		return fmt.Sprintf("%s: the store takes only %s", removeFiles, humanize.Bytes(uint64(d.GetSize())))
	case d.GetSource() != 0: // a cluster that follows another one refuses deletes
		return removeFiles
	}
	return "delete keys and compact, or enlarge the disk"
}

// isShort reports whether a member refuses writes or has stopped replicating for lack of disk space.
func isShort(own *admin.StatusResponse) bool {
	disk := own.GetSpace()
	return disk.GetStalled() || !disk.GetOk() && disk.GetReserve() > 0
}

// isFilledByOthers reports whether deleting all keys would free too little for writes to resume.
func isFilledByOthers(disk *admin.Space, d *admin.Database) bool {
	missing := resumeAt(disk.GetReserve()) - min(disk.GetFree(), disk.GetReserve())
	return d.GetSize() > 0 && uint64(d.GetSize()) < missing
}

// resumeAt returns the free space at which a member that refuses writes accepts them again.
func resumeAt(reserve uint64) uint64 { return reserve + reserve/20 }
