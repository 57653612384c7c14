// SPDX-License-Identifier: Apache-2.0

package client

import (
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/test/support/testca"
)

func TestCheckServer_AcceptsAProxyAtTheGuessedEndpoint(t *testing.T) {
	proxy := &x509.Certificate{DNSNames: []string{"proxy.test", "localhost"}}
	for name, test := range map[string]struct {
		endpoint string
		members  []string
		want     error
	}{
		"guessed":                      {"https://proxy.test:2379", []string{"https://127.0.0.1:2379"}, nil},
		"guessed by an older version":  {"https://proxy.test:2379", nil, nil},
		"reported":                     {"https://proxy.test:2379", []string{"https://proxy.test:2379"}, ErrCluster},
		"reported to an older version": {"https://proxy.test:12379", nil, ErrCluster},
	} {
		b := &Bundle{dir: t.TempDir()}
		text, err := bundleInfo{Format: infoFormat, Door: "proxy.test:2381", Endpoints: []string{test.endpoint}, Members: test.members}.encode()
		if err := errors.Join(err, os.WriteFile(filepath.Join(b.dir, infoFile), text, 0o600)); err != nil {
			t.Fatal(err)
		}
		if err := b.CheckServer(proxy, false); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", name, err, test.want)
		}
	}
}

func TestVerifyMember_SaysThatTheCAHasExpired(t *testing.T) {
	valid, expired := testca.Valid(-2*time.Hour, time.Hour), testca.Valid(-2*time.Hour, -time.Hour)
	for name, test := range map[string]struct {
		root, intermediate, leaf testca.Change
		blamesCA                 bool
	}{
		"the root":         {expired, valid, valid, true},
		"the intermediate": {valid, expired, expired, true},
		"only the member":  {valid, valid, expired, false},
	} {
		root := testca.Root(t, "root", test.root)
		member := root.Intermediate(t, "intermediate", test.intermediate).Server(t, "member", test.leaf)
		err := verifyMember(member.Chain, certificate.Pool(root.Certificate))
		if !errors.Is(err, ErrCluster) || strings.Contains(err.Error(), "the server's CA expired") != test.blamesCA {
			t.Errorf("%s has expired: %v", name, err)
		}
	}
}
