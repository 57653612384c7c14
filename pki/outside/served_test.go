// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"bytes"
	"crypto/tls"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testca"
)

func TestCompleteStatus_ReportsAnAddressThatClientsCannotVerify(t *testing.T) {
	root := testca.Root(t, "corp")
	withoutAddress := func(c *testca.Cert) { c.IPAddresses = nil }
	withoutNames := func(c *testca.Cert) { c.DNSNames = nil }
	for name, c := range map[string]struct {
		outside   *testca.Cert // the member's own is for "member" and 127.0.0.1
		url, want string
	}{
		"the member's name":                 {nil, "https://member:2379", ""},
		"not the member's name":             {nil, "https://other:2379", "add other to cert-names"},
		"a name in cert-file":               {root.Server(t, "etcd"), "https://etcd:2379", ""},
		"an address in cert-file":           {root.Server(t, "etcd"), "https://127.0.0.1:2379", ""},
		"an address that it lacks":          {root.Server(t, "etcd", withoutAddress), "https://127.0.0.1:2379", "127.0.0.1, so clients cannot verify"},
		"an IPv6 address":                   {root.Server(t, "etcd"), "https://[::1]:2379", "address ::1, so clients cannot verify"},
		"only a common name":                {root.Server(t, "member", withoutNames), "https://member:2379", "member, so clients cannot verify"},
		"a name for own clients":            {root.Server(t, "etcd"), "https://member:2379", ""},
		"no name, not even for own clients": {root.Server(t, "etcd"), "https://other:2379", "other, so clients cannot verify"},
		"a name that only the member has":   {root.Server(t, "etcd"), "https://member:2379", "clients get the cluster CA's certificate"},
	} {
		var config Config
		if c.outside != nil {
			config.CertFile = file(t, c.outside.WithKey(t))
		}
		var s admin.StatusResponse
		open(t, config).CompleteStatus(&s, []string{c.url}, func() bool { return strings.HasSuffix(name, "for own clients") })
		got := ""
		for _, n := range s.Notices {
			got += n.What + ": " + n.Advice
		}
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestCompleteStatus_DescribesThePort(t *testing.T) {
	var s admin.StatusResponse
	open(t, Config{}).CompleteStatus(&s, nil, nil)
	if s.ClientTls.MinVersion != "TLS1.3" || s.ClientTls.CertFile {
		t.Errorf("by default: %v", s.ClientTls)
	}
	root := testca.Root(t, "corp")
	server := root.Intermediate(t, "servers").Server(t, "etcd")
	open(t, Config{CertFile: file(t, server.WithKey(t)), MinVersion: tls.VersionTLS12}).CompleteStatus(&s, nil, nil)
	if got := s.ClientTls; got.MinVersion != "TLS1.2" || !got.CertFile || len(got.Issuers) != 2 ||
		got.Issuers[0].Name != "servers" || !bytes.Equal(got.Issuers[1].KeyId, root.SubjectKeyId) {
		t.Errorf("with cert-file: %v", got)
	}
}
