// SPDX-License-Identifier: Apache-2.0

package register

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestRecord_IsSkyDNS(t *testing.T) {
	long := strings.Repeat("a.", 60) + "example"
	for _, c := range []struct{ name, domain, address, key, value string }{
		{"web", "skydns.local", "10.0.0.1:8080", "/skydns/local/skydns/web/10-0-0-1-8080", `{"host":"10.0.0.1","port":8080}`},
		{"API.Web.", ".Example.ORG.", "DB1.example.org:80", "/skydns/org/example/web/api/db1-example-org-80", `{"host":"db1.example.org","port":80}`},
		{"web.skydns.local", "skydns.local", "10.0.0.1", "/skydns/local/skydns/web/10-0-0-1", `{"host":"10.0.0.1"}`},
		{"_http._tcp.web", "x", "[::1]:80", "/skydns/x/web/_tcp/_http/0000-0000-0000-0000-0000-0000-0000-0001-80", `{"host":"::1","port":80}`},
		{"a", "b", "10.0.0.1.example", "/skydns/b/a/10-0-0-1-example", `{"host":"10.0.0.1.example"}`},
		{"a", "b", "3f2a", "/skydns/b/a/3f2a", `{"host":"3f2a"}`},
		{"a", "b", "2001:db8::1", "/skydns/b/a/2001-0db8-0000-0000-0000-0000-0000-0001", `{"host":"2001:db8::1"}`},
		{"a", "b", long + ":1", "/skydns/b/a/" + strings.Repeat("a-", 26) + "a-" + "cd6c06f1", `{"host":"` + long + `","port":1}`},
	} {
		r, err := NewRecord(c.name, c.domain, c.address)
		if err != nil || r.Key() != c.key || r.Value() != c.value {
			t.Errorf("%+v:\n%s\n%s\n%v", c, r.Key(), r.Value(), err)
		}
	}
}

func TestRecord_ErrorsNameTheValue(t *testing.T) {
	for _, c := range []struct{ name, domain, address, want string }{
		{"a b", "x", "10.0.0.1:80", `"a b" is not a DNS name`},
		{"", "x", "10.0.0.1:80", `"" is not a DNS name`},
		{"a/b", "x", "10.0.0.1:80", `"a/b" is not a DNS name`},
		{"*", "x", "10.0.0.1:80", `"*" is not a DNS name`},
		{"a", "", "10.0.0.1:80", `"" is not a DNS name`},
		{"a", "x", "10.0.0.1:http", `"10.0.0.1:http" has no port between 1 and 65535`},
		{"a", "x", "10.0.0.1:0", `has no port`},
		{"a", "x", "10.0.0.1:70000", `has no port`},
		{"a", "x", "0.0.0.0:80", "others cannot connect to 0.0.0.0"},
		{"a", "x", "[::]:80", "others cannot connect to ::"},
		{"a", "x", "[fe80::1%eth0]:80", "this machine only"},
		{"a", "x", "http://a:80", `is not an address`},
		{"a", "x", "10.0.0.256:80", "is not an IPv4 address"},
		{"a", "x", "10.0.1:80", "is not an IPv4 address"},
		{"a", "x", "10.0.0.01", "is not an IPv4 address"},
		{"a", "x", "10.0.0.1.:80", "is not an IPv4 address"},
		{"a", "x", "10.0.0.1.80", "is not an IPv4 address"},
		{"a", "x", "10.0.0.1O:80", "is not an IPv4 address"},
		{"a", "x", "8080", "is not an IPv4 address"},
		{"a", "x", ":80", `":80" is not an address`},
	} {
		if _, err := NewRecord(c.name, c.domain, c.address); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// Every accepted record is one key below the prefix, whose last label is valid, and JSON.
func FuzzRecord(f *testing.F) {
	f.Add("web", "skydns.local", "10.0.0.1:80")
	f.Add("_a._b", ".x.", "[::1]:1")
	f.Fuzz(func(t *testing.T, name, domain, address string) {
		r, err := NewRecord(name, domain, address)
		if err != nil {
			return
		}
		parts := strings.Split(r.Key(), "/")
		if !strings.HasPrefix(r.Key(), "/skydns/") || len(parts) != 3+len(strings.Split(r.Name, ".")) || !label.MatchString(parts[len(parts)-1]) || !json.Valid([]byte(r.Value())) {
			t.Errorf("%q, %q, %q: %s, %s", name, domain, address, r.Key(), r.Value())
		}
	})
}
