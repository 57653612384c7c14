// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
)

func TestAdvise_ComparesTheClientPorts(t *testing.T) {
	file := func(issuers ...string) *admin.ClientTLS { // each is NAME or NAME/KEY
		port := &admin.ClientTLS{MinVersion: "TLS1.3", CertFile: true}
		for _, text := range issuers {
			name, key, _ := strings.Cut(text, "/")
			port.Issuers = append(port.Issuers, &admin.CertificateIssuer{Name: name, KeyId: []byte(key)})
		}
		return port
	}
	plain := &admin.ClientTLS{MinVersion: "TLS1.3"}
	type ports = [3]*admin.ClientTLS
	for name, c := range map[string]struct {
		ports ports
		want  string
	}{
		"the defaults":                  {ports{plain, plain, plain}, ""},
		"an older member":               {ports{file("ca/1"), nil, file("ca/1")}, ""},
		"a leaf without a key ID":       {ports{file("ca/1"), file("ca"), file("ca/1")}, ""},
		"intermediates of one root":     {ports{file("east/1", "root/3"), file("west/2", "root/3"), file("root/3")}, ""},
		"a file that is not loaded":     {ports{file("ca/1"), file(), file("ca/1")}, ""},
		"one lacks cert-file":           {ports{file("ca/1"), plain, file("ca/1")}, `^warning the members differ in cert-file.*not set on \w+; set on`},
		"another CA":                    {ports{file("ca"), file("ca"), file("other")}, `^warning .*unrelated issuers.*"other" on`},
		"another CA with an equal name": {ports{file("ca/1"), file("ca/2"), file("ca/1")}, `^warning .*unrelated issuers.*"ca" with key ID 32 on`},
		"another minimum version":       {ports{plain, {MinVersion: "TLS1.2"}, plain}, `^warning the members differ in tls-min-version.*TLS1.2 on \w+; TLS1.3 on`},
	} {
		now := time.Now()
		s := healthyCluster(now)
		for i, m := range s.Members {
			m.Status.ClientTls = c.ports[i]
		}
		wantFinding(t, name, Advise(s, now), c.want)
	}
}
