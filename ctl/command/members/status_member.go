// SPDX-License-Identifier: Apache-2.0

package members

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/output"
)

// printLocalMember prints the status of the connected member, one subject per line.
func printLocalMember(p *output.Printer, s *admin.StatusResponse, now time.Time) {
	p.Linef("member        %s, ID %x, cluster %x", s.GetName(), s.GetMemberId(), s.GetClusterId())
	p.Linef("version       %s, up %s", s.GetVersion(), now.Sub(s.GetStarted().AsTime()).Round(time.Second))
	if f := s.GetDataFormat(); f != nil {
		p.Linef("data format   %s", describeFormat(f))
	}
	p.Linef("raft          %s, term %d, applied %d of %d", raftRole(s), s.GetRaft().GetTerm(), s.GetRaft().GetApplied(), s.GetRaft().GetCommit())
	if len(s.GetMembers()) > 0 {
		p.Linef("quorum        %s", quorumState(s))
	}
	if turn := currentTurn(s); turn != nil {
		p.Linef("maintenance   %s", turnState(s, turn))
	}
	if s.GetRaft().GetLastIndex() > 0 {
		p.Linef("log           ends at %s", logEnd(s.GetRaft()))
	}
	printStorage(p, s)
	if !s.GetPartial() {
		p.Linef("listeners     %s", listeners(s.GetDoors()))
	}
	if isNetworkUnrestricted(s) {
		p.Linef("auth          off, so every client certificate may read and write all keys over the network; " +
			"to restrict them, see cleatctl access apply --help")
	}
	p.Linef("alarms        %s", alarmNames(s))
	for _, certificate := range s.GetCertificates() {
		p.Linef("certificate   %s, %s", certificate.GetKind(), validity(certificate.GetNotAfter().AsTime(), now))
	}
	if key := s.GetClusterKey(); key != nil {
		p.Linef("cluster key   %s", clusterKeyState(s, key))
	}
	c := s.GetBackups().GetContinuous()
	if c != nil {
		p.Linef("backups       %s", continuousState(c, s.GetRaft().GetLeader() != 0))
	}
	if c == nil || s.GetBackups().GetEvery() != nil {
		p.Linef("backups       %s", backupState(s, now))
	}
	if s.GetPartial() {
		p.Linef("not checked   cluster key, CA rotation, kept data: use the Unix socket")
	}
}

// printStorage prints the lines about the data and the disk.
func printStorage(p *output.Printer, s *admin.StatusResponse) {
	d := s.GetDatabase()
	compacted := "never compacted"
	if d.GetCompacted() >= 0 {
		compacted = fmt.Sprintf("compacted up to %d", d.GetCompacted())
	}
	if s.GetRaft().GetCatchingUp() {
		compacted += "; INCOMPLETE: this member has not caught up yet"
	} else if s.GetRaft().GetReplaying() {
		compacted += "; MAY BE OUTDATED: the log is not replayed yet"
	}
	p.Linef("revision      %d, %s", d.GetRevision(), compacted)
	if d.GetSource() != 0 {
		lag := "an unknown lag"
		if d.GetSourceLag() != nil {
			lag = "a lag of at most " + (d.GetSourceLag().AsDuration().Truncate(time.Second) + time.Second).String()
		}
		p.Linef("follows       cluster %x with %s, and refuses writes until cleatctl follow --take-over", d.GetSource(), lag)
	}
	quota := "no quota"
	if d.GetQuota() != 0 {
		quota = "quota " + humanize.Bytes(uint64(d.GetQuota()))
	}
	p.Linef("database      %s, %s in use, %s", humanize.Bytes(uint64(d.GetSize())), humanize.Bytes(uint64(d.GetSizeInUse())), quota)
	p.Linef("disk          %s", diskSpace(s.GetSpace()))
	for _, k := range s.GetKept() {
		until := "until cleatctl kept delete " + k.GetName()
		if k.GetTemporary() {
			until = "until this member has caught up and all voters are healthy"
		}
		p.Linef("kept          %s, %s of a former member, %s", k.GetPath(), humanize.Bytes(uint64(k.GetBytes())), until)
	}
}
