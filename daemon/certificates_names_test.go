// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// checkCertifiedAs fails unless the member's certificate is valid for the hosts, and ACME
// refuses them.
func (m *testMember) checkCertifiedAs(hosts ...string) error {
	certificates := m.member().certificates.authority.Certificates()
	names, err := m.member().certificates.authority.MemberNames(testContext(m.t))
	for _, host := range hosts {
		err = errors.Join(err, certificates[len(certificates)-1].VerifyHostname(host), wantError(names.Check(host), pki.ErrName))
	}
	return err
}

func TestCertNames_AreSharedAndSurviveAJoin(t *testing.T) {
	first, second := advertisedOptions(t, "one"), advertisedOptions(t, "two")
	first.Config.CertNames = []string{"lb.example"}
	second.Config.CertNames, second.Config.AdvertiseClient = []string{"lb.example", "10.0.0.9"}, "two.example"
	one, two := startMember(t, first), startMember(t, second)
	two.join(one.invite(new(admin.InviteRequest)))
	two.awaitVoter()
	must(t, one.checkCertifiedAs("lb.example"), two.checkCertifiedAs("lb.example", "10.0.0.9", "two.example"))
	testprocess.Eventually(t, "ACME at the other member refuses the names", func() error {
		names, err := one.member().certificates.authority.MemberNames(testContext(t))
		return errors.Join(err, wantError(names.Check("10.0.0.9"), pki.ErrName), wantError(names.Check("two.example"), pki.ErrName))
	})
}
