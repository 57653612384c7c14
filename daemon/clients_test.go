// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestClients_StatusNamesExpiringAndFailingOnes(t *testing.T) {
	const day = 24 * time.Hour
	ca, o := testca.Root(t, "company", testca.Valid(-100*day, 1000*day)), advertisedOptions(t, "one")
	o.Config.TrustedCAFiles = []string{testca.Write(t, filepath.Join(t.TempDir(), "ca.crt"), testca.PEM(ca))}
	m := startMember(t, o)
	address, files := m.d.process.Listeners.Named(listen.Client)[0].Addr().String(), m.issue()

	files.Certificates, files.NextProtos = []tls.Certificate{*ca.Client(t, "billing", testca.Valid(-80*day, 10*day)).Pair()}, []string{"http/1.1"}
	conn, err := tls.Dial("tcp", address, files)
	must(t, err)
	defer conn.Close()
	m.awaitFinding(doctor.Warning, `"billing" at 127.0.0.1 (expires on `)

	for range 30 {
		if _, err := tls.Dial("tcp", address, &tls.Config{RootCAs: x509.NewCertPool()}); err == nil {
			t.Fatal("a client without roots accepts the member")
		}
		if _, err := tls.Dial("tcp", address, &tls.Config{MaxVersion: tls.VersionTLS12}); err == nil {
			t.Fatal("the member accepts TLS 1.2")
		}
	}
	m.awaitFinding(doctor.Warning, "handshakes from 127.0.0.1 keep failing because the client refuses this member's certificate")
	m.awaitFinding(doctor.Warning, "tls-min-version")
	if n := m.metric("cleat_tls_failing_clients"); n != 1 {
		t.Errorf("%v failing hosts", n)
	}

	partial, err := m.member().admin.server.PartialStatus(testContext(t), new(admin.StatusRequest))
	if text := fmt.Sprint(partial.GetNotices()); err != nil || strings.Count(text, "with its clients") != 2 || strings.Contains(text, "billing") || strings.Contains(text, "127.0.0.1") {
		t.Errorf("other users see %s, %v", text, err)
	}
	must(t, conn.Close())
	m.awaitStatus(func(s *admin.StatusResponse) error {
		if text := fmt.Sprint(s.Notices); strings.Contains(text, "billing") {
			return fmt.Errorf("the client has disconnected: %s", text)
		}
		return nil
	})
}

func TestClients_RenewalsAreFoundInTheAuditLog(t *testing.T) {
	m := startMember(t, advertisedOptions(t, "one"))
	files, authority := m.issue(), m.member().certificates.authority
	_, request, err := certificate.NewRequest("")
	must(t, err)
	chain, err := authority.RenewClient(testContext(t), files.Certificates[0].Leaf, request)
	must(t, err)
	testprocess.Eventually(t, "the renewal is recorded", func() error {
		all, err := authority.Issuances()
		for _, i := range all {
			if i.Replaces == serialOf(files) && i.Serial == chain[0].SerialNumber.String() && i.Name == "alice" && i.NotAfter.Equal(chain[0].NotAfter) {
				return nil
			}
		}
		return fmt.Errorf("%v, %v", all, err)
	})
}

func TestClients_ScheduledCertificatesAreMarkedInTheAuditLog(t *testing.T) {
	m := startMember(t, advertisedOptions(t, "one"))
	_, request, err := certificate.NewRequest("app")
	must(t, err)
	issued, err := m.member().admin.server.IssueCertificate(testContext(t), &admin.IssueCertificateRequest{Csr: request, Profile: "client", Scheduled: true})
	must(t, err)
	testprocess.Eventually(t, "the issuance is recorded", func() error {
		all, err := m.member().certificates.authority.Issuances()
		for _, i := range all {
			if i.Serial == issued.Serial && i.Scheduled {
				return nil
			}
		}
		return fmt.Errorf("%v, %v", all, err)
	})
}
