// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
)

// maxClockSkew comes on top of half of the round trip, which may look like skew.
const maxClockSkew = time.Second

// differences reports what should be the same on all members, and is not.
func (f *Findings) differences(s *admin.StatusResponse) {
	f.clocks(s)
	// A clean stop leaves a write only in the target of the member that acknowledged it.
	f.compare(s, continuousTarget, "backup",
		"the members have different targets, so one may lack the last writes after a stop",
		"set the same continuous-backup-to on every member, and run systemctl reload cleatd there; "+
			"a directory may be another disk on each")
	f.backupRetention(s)
	f.compare(s, (*admin.StatusResponse).GetVersion, "version",
		"the members run different versions",
		"upgrade all members to the newest version, one at a time")
	f.compare(s, func(own *admin.StatusResponse) string { return cmp.Or(own.GetTrust(), "none") }, "trust",
		"the members admit different outside certificates",
		"make trusted-ca-file, trusted-ca-users, client-crl-file and their files the same on all members")
	f.compare(s, func(own *admin.StatusResponse) string { return own.GetClientTls().GetMinVersion() }, "tls-min-version",
		"the members differ in tls-min-version, so clients without TLS 1.3 can use only some",
		"set the same tls-min-version on all members, and reload them")
	f.compare(s, certFileState, "cert-file",
		"the members differ in cert-file, so a client that trusts one CA can verify only some",
		"set cert-file on all members or on none, and reload them")
	if hasUnrelatedIssuers(s) {
		f.compare(s, topIssuer, "cert-file",
			"the certificates in cert-file have unrelated issuers, "+
				"so a client that trusts one CA can verify only some members",
			"have one CA sign the certificates of all members, and add their intermediates to cert-file")
	}
	f.compare(s, func(own *admin.StatusResponse) string { return strconv.FormatInt(own.GetVoters(), 10) }, "voters",
		"the setting voters differs",
		"make it the same on all members, and reload them; the leader's value applies")
}

// compare adds a warning if the members that have responded differ in a value. It lists each value
// with the members that have it. A member whose value is "" is left out.
func (f *Findings) compare(
	s *admin.StatusResponse, valueOf func(*admin.StatusResponse) string, check, what, advice string,
) {
	members := map[string][]string{}
	for _, m := range s.GetMembers() {
		if value := valueOf(m.GetStatus()); value != "" && m.GetStatus() != nil {
			members[value] = append(members[value], m.GetName())
		}
	}
	if len(members) < 2 {
		return
	}
	var each []string
	for value, names := range members {
		each = append(each, value+" on "+strings.Join(names, ", "))
	}
	slices.Sort(each)
	f.add(Warning, check, advice, "%s: %s", what, strings.Join(each, "; "))
}

func (f *Findings) clocks(s *admin.StatusResponse) {
	for _, m := range s.GetMembers() {
		if skew := m.GetAhead().AsDuration().Abs(); skew-m.GetRoundTrip().AsDuration()/2 > maxClockSkew {
			f.add(Warning, "clock",
				"synchronize both clocks (timedatectl shows their state): certificates and tokens depend on them",
				"the clock of %s differs by %s from this machine's",
				s.MemberName(m.GetId()), skew.Round(time.Millisecond))
		}
	}
}

func continuousTarget(own *admin.StatusResponse) string {
	if b := own.GetBackups(); b != nil && b.GetContinuous() == nil {
		return "none"
	}
	return own.GetBackups().GetContinuous().GetTo()
}

// backupRetention compares the members that name the same target. The shortest retention
// applies to all of them, and the interval is that of the member that happens to write.
func (f *Findings) backupRetention(s *admin.StatusResponse) {
	for _, setting := range backupSettings {
		compared := map[string]bool{"": true} // a partial status hides the target
		for _, m := range s.GetMembers() {
			target, _ := setting.read(m.GetStatus().GetBackups())
			if compared[target] {
				continue
			}
			compared[target] = true
			valueAtTarget := func(own *admin.StatusResponse) string {
				if to, value := setting.read(own.GetBackups()); to == target {
					return value
				}
				return ""
			}
			f.compare(s, valueAtTarget, "backup",
				fmt.Sprintf("the members that back up to %s differ in %s", target, setting.name),
				"set the same value on each, and run systemctl reload cleatd there")
		}
	}
}

// backupSettings must be the same on the members that share a target.
var backupSettings = []struct {
	name string
	read func(*admin.BackupSchedule) (target, value string)
}{
	{"continuous-backup-every", func(b *admin.BackupSchedule) (string, string) {
		return b.GetContinuous().GetTo(), durationText(b.GetContinuous().GetEvery())
	}},
	{"continuous-backup-keep", func(b *admin.BackupSchedule) (string, string) {
		return b.GetContinuous().GetTo(), durationText(b.GetContinuous().GetKeep())
	}},
	{"backup-every", func(b *admin.BackupSchedule) (string, string) { return b.GetTo(), durationText(b.GetEvery()) }},
	{"backup-keep", func(b *admin.BackupSchedule) (string, string) { return b.GetTo(), b.GetKeep() }},
}

// durationText returns "" for a field that the member has not sent.
func durationText(d *durationpb.Duration) string {
	if d == nil {
		return ""
	}
	return d.AsDuration().String()
}

func certFileState(own *admin.StatusResponse) string {
	switch {
	case own.GetClientTls() == nil:
		return ""
	case own.GetClientTls().GetCertFile():
		return "set"
	}
	return "not set"
}

// hasUnrelatedIssuers reports whether the chains of two members have no issuer in common.
func hasUnrelatedIssuers(s *admin.StatusResponse) bool {
	var chains [][]*admin.CertificateIssuer
	for _, m := range s.GetMembers() {
		chain := m.GetStatus().GetClientTls().GetIssuers()
		if len(chain) == 0 {
			continue
		}
		isUnrelated := func(other []*admin.CertificateIssuer) bool { return !shareIssuer(chain, other) }
		if slices.ContainsFunc(chains, isUnrelated) {
			return true
		}
		chains = append(chains, chain)
	}
	return false
}

// shareIssuer compares key IDs if both certificates have one, because tools such as kubeadm
// give every CA that they create the same name.
func shareIssuer(one, other []*admin.CertificateIssuer) bool {
	for _, x := range one {
		for _, y := range other {
			lacksKeyID := len(x.GetKeyId()) == 0 || len(y.GetKeyId()) == 0
			if x.GetName() == y.GetName() && (lacksKeyID || bytes.Equal(x.GetKeyId(), y.GetKeyId())) {
				return true
			}
		}
	}
	return false
}

// topIssuer describes the issuer of the last certificate in a member's cert-file.
func topIssuer(own *admin.StatusResponse) string {
	chain := own.GetClientTls().GetIssuers()
	if len(chain) == 0 {
		return ""
	}
	top := chain[len(chain)-1]
	if len(top.GetKeyId()) == 0 {
		return fmt.Sprintf("%q", top.GetName())
	}
	return fmt.Sprintf("%q with key ID %x", top.GetName(), top.GetKeyId())
}
