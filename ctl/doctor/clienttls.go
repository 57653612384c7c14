// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/cleatd/cleat/admin"
)

// clientTLS reports members whose client ports differ in such a way that a client can use
// only some of them. Members that are too old to report their settings are left out.
func (f *Findings) clientTLS(s *admin.StatusResponse) {
	if each := differences(s, func(own *admin.StatusResponse) string { return own.GetClientTls().GetMinVersion() }); each != "" {
		f.add(Warning, "tls-min-version", "set the same tls-min-version on all members, and reload them",
			"the members differ in tls-min-version, so clients without TLS 1.3 can use only some: %s", each)
	}
	if each := differences(s, certFileState); each != "" {
		f.add(Warning, "cert-file", "set cert-file on all members or on none, and reload them",
			"the members differ in cert-file, so a client that trusts one CA can verify only some: %s", each)
	}
	if hasUnrelatedIssuers(s) {
		f.add(Warning, "cert-file", "have one CA sign the certificates of all members, and add their intermediates to cert-file",
			"the certificates in cert-file have unrelated issuers, so a client that trusts one CA can verify only some members: %s", differences(s, topIssuer))
	}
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
		if slices.ContainsFunc(chains, func(other []*admin.CertificateIssuer) bool { return !shareIssuer(chain, other) }) {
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
			if x.GetName() == y.GetName() && (len(x.GetKeyId()) == 0 || len(y.GetKeyId()) == 0 || bytes.Equal(x.GetKeyId(), y.GetKeyId())) {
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
