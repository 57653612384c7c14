// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func writeConfig(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "cleatd.toml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestLoad_Precedence(t *testing.T) {
	path := writeConfig(t, "name = \"file\"\nmax-txn-ops = 7\ncert-ttl = \"1h\"\nlog-level = \"warn\"\n")
	environ := []string{"CLEATD_NAME=variable", "CLEATD_MAX_TXN_OPS=8", "HOME=/root"}
	c, err := Load(path, environ, map[string]string{"name": "flag"})
	if err != nil {
		t.Fatal(err)
	}
	if c.Name != "flag" || c.MaxTxnOps != 8 || c.CertTTL != time.Hour || c.LogLevel.String() != "WARN" || c.RaftLog != "wal" {
		t.Errorf("loaded %+v", c)
	}
}

func TestLoad_EverySettingFromEverySource(t *testing.T) {
	valid := map[string]string{
		"name": "n", "data-dir": "/d", "socket": "/s", "advertise": "host", "listen-client": "[::1]:0",
		"grpc-keepalive-min-time": "0", "grpc-keepalive-interval": "0", "grpc-keepalive-timeout": "0", "grpc-keepalive-idle-pings": "allow",
		"trusted-ca-file": "/a,/b", "trusted-ca-users": "app-*,root", "client-crl-file": "/crl", "cert-file": "/c", "key-file": "/k", "tls-min-version": "1.2",
		"advertise-client": "host:1", "cert-names": "lb,10.0.0.9",
		"listen-peer": "[::1]:0", "listen-ca": "[::1]:0", "listen-metrics": "[::1]:0", "listen-agent": "web@[::1]:0", "join": "[::1]:2380", "token-file": "/t", "cluster-token-file": "/c", "on-removal": "rejoin", "voters": "3",
		"log-level": "error", "max-request-bytes": "2048", "max-txn-ops": "9", "watch-progress-interval": "1s",
		"election-timeout": "1s", "hash-interval": "0", "repairs-per-day": "0", "cert-ttl": "3s", "raft-log": "boltdb", "reserve-bytes": "0", "memory-bytes": "268435456",
		"auth-token": "jwt,sign-method=HS256,priv-key=/k", "auth-token-ttl": "60", "bcrypt-cost": "4",
		"distributed-tracing-address": "localhost:4317", "distributed-tracing-sampling-rate": "7",
		"quota-backend-bytes": "1", "auto-compaction-mode": "revision", "auto-compaction-retention": "7",
		"access-log": "/a", "access-log-rules": "reads:secret/,none@prom",
		"backup-to": "/b", "backup-every": "2m0s", "backup-keep": "1 daily",
		"backup-s3-endpoint": "https://s3.example.org:9000", "backup-s3-region": "eu-central-1", "backup-s3-addressing": "path", "administrators": "any", "backup-s3-ca-file": "/ca",
		"continuous-backup-to": "/b", "continuous-backup-every": "1s", "continuous-backup-keep": "30d", "backup-s3-credentials": "web-identity",
		"backup-recipients": "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p",
		"acme-names":        "*.example.internal,10.0.0.0/8", "acme-allow": "127.0.0.0/8", "acme-deny": "10.1.2.3", "metrics-users": "5",
	}
	for _, s := range All() {
		value, known := valid[s.Name]
		if !known {
			t.Errorf("%s: this test has no value for it", s.Name)
			continue
		}
		line := s.Name + " = \"" + value + "\"\n"
		if s.Name == "max-txn-ops" {
			line = s.Name + " = " + value + "\n" // a number may be written as one
		}
		needed := map[string][]string{"client-crl-file": {"CLEATD_TRUSTED_CA_FILE=/a"}, "key-file": {"CLEATD_CERT_FILE=/c"}}[s.Name]
		want := Default()
		if err := s.Set(&want, value); err != nil {
			t.Fatal(err)
		}
		for place, load := range map[string]func() (Config, error){
			"file":     func() (Config, error) { return Load(writeConfig(t, line), needed, nil) },
			"variable": func() (Config, error) { return Load("", append(needed, s.Env()+"="+value), nil) },
			"flag":     func() (Config, error) { return Load("", needed, map[string]string{s.Name: value}) },
		} {
			got, err := load()
			if err != nil || !s.Equal(&got, &want) {
				t.Errorf("%s from %s: %+v, %v", s.Name, place, got, err)
			}
		}
		if defaults := Default(); s.Equal(&want, &defaults) {
			t.Errorf("%s: the test's value is the default, it proves nothing", s.Name)
		}
	}
}

func TestLoad_ARenamedSettingNamesItsReplacement(t *testing.T) {
	for want, c := range map[string]struct {
		file    string
		environ []string
	}{
		"renamed; write access-log":           {file: `audit-log = "/a"`},
		"write access-log-rules":              {file: `audit-log-rules = ["reads"]`},
		"set CLEATD_ACCESS_LOG instead":       {environ: []string{"CLEATD_AUDIT_LOG=/a"}},
		"set CLEATD_ACCESS_LOG_RULES instead": {environ: []string{"CLEATD_AUDIT_LOG_RULES=reads"}},
	} {
		_, err := Load(writeConfig(t, c.file), c.environ, nil)
		if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestLoad_InvalidSettings(t *testing.T) {
	for name, c := range map[string]struct {
		file    string
		environ []string
		flags   map[string]string
		want    string
	}{
		"an unknown key":               {file: "nmae = \"x\"\n", want: `unknown setting "nmae"`},
		"an underscore in a name":      {file: "data_dir = \"/x\"\n", want: `unknown setting "data_dir"; write data-dir`},
		"a name in capitals":           {file: "Name = \"x\"\n", want: `unknown setting "Name"; write name`},
		"a title above the settings":   {file: "[cleatd]\nname = \"x\"\n", want: `:1: unknown table "cleatd"; the settings stand in the file without one`},
		"typographic quotes":           {file: "name = “x”\n", want: `:1: expected value but found '“' instead; write each setting as NAME = "VALUE", with straight quotes`},
		"a value without quotes":       {file: "hash-interval = 1d\n", want: `write each setting as NAME = "VALUE"`},
		"another encoding":             {file: "# f\xfcr uns\nname = \"x\"\n", want: "save the file in UTF-8"},
		"UTF-16 that is cut off":       {file: "\xff\xfea\x00\n\x00", want: ":1: "},
		"an invalid ACME name":         {flags: map[string]string{"acme-names": "*"}, want: `flag --acme-names: ca: not a name`},
		"a list of numbers":            {file: "acme-names = [1]\n", want: "acme-names: element 1 is not text"},
		"a list for a single value":    {file: "name = [\"x\"]\n", want: "use text or a number, not a list"},
		"an invalid network":           {flags: map[string]string{"acme-deny": "10.0.0.0/99"}, want: "not a network"},
		"a table":                      {file: "[name]\nx = 1\n", want: "name"},
		"not TOML":                     {file: "name = \n", want: "cleatd.toml"},
		"an invalid number":            {environ: []string{"CLEATD_MAX_TXN_OPS=many"}, want: `"many" is not a whole number`},
		"an invalid duration":          {flags: map[string]string{"cert-ttl": "3"}, want: "--cert-ttl"},
		"an invalid log level":         {flags: map[string]string{"log-level": "loud"}, want: `"loud"`},
		"a relative directory":         {flags: map[string]string{"data-dir": "here"}, want: "data-dir"},
		"a long socket path":           {flags: map[string]string{"socket": "/" + strings.Repeat("x", 107)}, want: "at most 107"},
		"a relative socket path":       {flags: map[string]string{"socket": "here"}, want: "socket"},
		"an unknown log":               {flags: map[string]string{"raft-log": "tape"}, want: `"tape" is neither wal nor boltdb`},
		"an address without port":      {flags: map[string]string{"listen-client": "127.0.0.1"}, want: "listen-client"},
		"a URL to advertise":           {flags: map[string]string{"advertise": "https://x"}, want: "advertise"},
		"an empty name":                {flags: map[string]string{"name": ""}, want: "name"},
		"a short interval":             {flags: map[string]string{"watch-progress-interval": "1ms"}, want: "watch-progress-interval"},
		"a short timeout":              {flags: map[string]string{"election-timeout": "1ms"}, want: "election-timeout"},
		"a short certificate lifetime": {flags: map[string]string{"cert-ttl": "1ms"}, want: "cert-ttl"},
		"a tiny request limit":         {flags: map[string]string{"max-request-bytes": "1"}, want: "max-request-bytes"},
		"no operations":                {flags: map[string]string{"max-txn-ops": "0"}, want: "max-txn-ops"},
		"a cheap hash":                 {flags: map[string]string{"bcrypt-cost": "3"}, want: "bcrypt-cost"},
		"no token lifetime":            {flags: map[string]string{"auth-token-ttl": "0"}, want: "auth-token-ttl"},
		"a negative reserve":           {flags: map[string]string{"reserve-bytes": "-2"}, want: "reserve-bytes"},
		"too little memory":            {flags: map[string]string{"memory-bytes": "1"}, want: "memory-bytes"},
		"too many traces":              {flags: map[string]string{"distributed-tracing-sampling-rate": "1000001"}, want: "distributed-tracing-sampling-rate"},
		"an unknown mode":              {flags: map[string]string{"auto-compaction-mode": "never"}, want: `auto-compaction-mode: "never"`},
		"a retention of another mode":  {flags: map[string]string{"auto-compaction-mode": "revision", "auto-compaction-retention": "1h"}, want: `auto-compaction-retention: "1h"`},
		"an invalid name":              {flags: map[string]string{"name": "a b"}, want: `flag --name: pki: name not accepted: "a b"`},
		"an invalid host":              {flags: map[string]string{"advertise": "a_b!"}, want: "advertise"},
		"an invalid collector address": {flags: map[string]string{"distributed-tracing-address": "://x"}, want: "distributed-tracing-address"},
		"a tiny retention":             {flags: map[string]string{"auto-compaction-retention": "1ms"}, want: "auto-compaction-retention"},
	} {
		t.Run(name, func(t *testing.T) {
			path := ""
			if c.file != "" {
				path = writeConfig(t, c.file)
			}
			_, err := Load(path, c.environ, c.flags)
			if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want ErrConfig with %q", err, c.want)
			}
			if strings.Contains(err.Error(), "\n") {
				t.Errorf("more than one line: %q", err)
			}
		})
	}
}

func TestLoad_ValuesAsPeopleWriteThem(t *testing.T) {
	for _, c := range []struct{ name, value, want string }{
		{"name", " db1\r", "db1"}, {"listen-client", "127.0.0.1:2379 ", "127.0.0.1:2379"}, {"listen-client", ":https", ":https"},
		{"log-level", "warning", "warn"}, {"log-level", " Error\r\n", "error"}, {"raft-log", "WAL ", "wal"}, {"auto-compaction-mode", "Revision", "revision"},
		{"quota-backend-bytes", "8GB", "8000000000"}, {"quota-backend-bytes", "1.5 gib", "1610612736"}, {"quota-backend-bytes", "2Gi", "2147483648"},
		{"memory-bytes", "512MiB", "536870912"}, {"max-request-bytes", "2_000_000", "2000000"}, {"max-txn-ops", " 7 ", "7"},
		{"auth-token-ttl", "5m", "300"}, {"cert-ttl", "30 days", "720h0m0s"}, {"hash-interval", "5min", "5m0s"},
		{"acme-names", "a.example\tb.example,\n", "a.example,b.example"},
	} {
		got, err := Load("", nil, map[string]string{c.name: c.value})
		for _, s := range All() {
			if s.Name == c.name && (err != nil || s.Text(&got) != c.want) {
				t.Errorf("%s = %q: %s, %v, want %s", c.name, c.value, s.Text(&got), err, c.want)
			}
		}
	}
	c, err := Load(writeConfig(t, "quota-backend-bytes = 8e9\n"), nil, nil)
	if err != nil || c.QuotaBytes != 8_000_000_000 {
		t.Errorf("8e9 is %d, %v", c.QuotaBytes, err)
	}
}

func TestLoad_RefusalsNameTheRightSpelling(t *testing.T) {
	for _, c := range []struct{ name, value, want string }{
		{"quota-backend-bytes", "2G", "write 2GB (powers of 1000) or 2GiB (powers of 1024)"},
		{"quota-backend-bytes", "8,000", "or a size such as 8GB or 512MiB; write it without separators"},
		{"quota-backend-bytes", "99999999999999999999", "99999999999999999999 is out of range"},
		{"quota-backend-bytes", "9999999999TB", "out of range"},
		{"max-txn-ops", "1,000", "is not a whole number; write it without separators"},
		{"auth-token-ttl", "1500ms", "a duration such as 5m"},
		{"cert-ttl", "10M", "such as 500ms, 10m or 90d"},
		{"data-dir", "/srv/cleat\r", `"/srv/cleat\r" contains a line end`},
		{"listen-client", "https://10.0.0.1:2379/", "is a URL; write 10.0.0.1:2379, without https://"},
		{"listen-client", "10.0.0.1", "such as 10.0.0.1:2379"},
		{"listen-peer", "2380", "such as :2380"},
		{"listen-peer", "::1:2380", "write [ADDRESS]:PORT"},
		{"listen-ca", "[::1]", "such as [::1]:2381"},
		{"listen-agent", "web@10.0.0.1:2379", "not a loopback address"},
		{"listen-agent", "web@:2379", "not a loopback address"},
		{"listen-agent", "127.0.0.1:2379", "write USER@127.0.0.1:2379"},
		{"listen-agent", "web@", "has no port"},
		{"listen-metrics", "*:2382", "write :2382 to listen on all addresses"},
		{"listen-metrics", "127.0.0.1:2382,[::1]:2382", "more than one address"},
		{"listen-client", "127.0.0.1:99999", `"99999" is not a port`},
		{"listen-client", "“127.0.0.1:2379”", "does not contain '“'"},
		{"join", ":2380", "has no host"},
		{"join", "*:2380", "has no host"},
		{"join", "10.0.0.1", "such as 10.0.0.1:2380"},
	} {
		if _, err := Load("", nil, map[string]string{c.name: c.value}); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s = %q: %v, want %q", c.name, c.value, err, c.want)
		}
	}
}

func TestLoad_EnumeratedValuesInAnyCase(t *testing.T) {
	c, err := Load(writeConfig(t, "\ufeffauto-compaction-mode = \"Revision\"\r\nraft-log = \"BoltDB\"\r\nlog-level = \"DEBUG\"\r\n"), nil, nil)
	if err != nil || c.CompactionMode != CompactByRevision || c.RaftLog != "boltdb" {
		t.Errorf("loaded %+v, %v", c, err)
	}
}

func TestLoad_FilesWithWhatCopyingAdds(t *testing.T) {
	for _, text := range []string{
		"```toml\nname = \"db1\"\n```\n", "name\u00a0=\u00a0\"db1\"\n", "# db1\rname = \"db1\"\r", "\u200bname = \"db1\"\r\n",
	} {
		if c, err := Load(writeConfig(t, text), nil, nil); err != nil || c.Name != "db1" {
			t.Errorf("%q: loaded %q, %v", text, c.Name, err)
		}
	}
	if _, err := Load(writeConfig(t, "```\nname = \"db1\"\n\nnmae = 1\n```\n"), nil, nil); err == nil || !strings.Contains(err.Error(), ":4: ") {
		t.Errorf("the line of a problem: %v", err)
	}
}

func TestLoad_UTF16AsPowerShellWritesIt(t *testing.T) {
	text := strings.Join(append(strings.Split("name = \"db1\"\r\nsocket = \"/s\"\r\n", ""), ""), "\x00")
	path := writeConfig(t, "\xff\xfe"+text)
	if c, err := Load(path, nil, nil); err != nil || c.Name != "db1" {
		t.Errorf("loaded %q, %v", c.Name, err)
	}
	if got := SocketPath(path, nil, nil); got != "/s" {
		t.Errorf("the socket is %q", got)
	}
}

func TestLoad_RefusesUnknownVariablesExceptThoseOfKubernetes(t *testing.T) {
	environ := []string{
		"CLEATD_NAME=x", "CLEATD_CONFIG=", "HOME=/",
		"CLEATD_SERVICE_HOST=10.96.0.7", "CLEATD_SERVICE_PORT=2379", "CLEATD_SERVICE_PORT_CLIENT=2379",
		"CLEATD_PORT=tcp://10.96.0.7:2379", "CLEATD_PORT_2379_TCP=tcp://10.96.0.7:2379", "CLEATD_PORT_2379_TCP_PROTO=tcp",
		"CLEATD_PORT_2379_TCP_PORT=2379", "CLEATD_PORT_2379_TCP_ADDR=10.96.0.7", "CLEATD_PEERS_SERVICE_HOST=10.96.0.8",
	}
	if c, err := Load("", environ, nil); err != nil || c.Name != "x" {
		t.Errorf("loaded %q, %v", c.Name, err)
	}
	for variable, advice := range map[string]string{
		"CLEATD_CLIENT_CRL": "correct or unset it", "CLEATD_PORTS": "correct or unset it", "CLEATD_INITIAL_CLUSTER": "set join",
	} {
		_, err := Load("", append(environ, variable+"=hunter2"), nil)
		if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), variable+": unknown setting; "+advice) {
			t.Errorf("%s: %v", variable, err)
		} else if strings.Contains(err.Error(), "hunter2") {
			t.Errorf("the error has the value, which may be a secret: %v", err)
		}
	}
}

func TestLoad_ListInTheFile(t *testing.T) {
	c, err := Load(writeConfig(t, "acme-names = [\"*.example.internal\", \"10.0.0.0/8\"]\n"), nil, nil)
	if err != nil || !slices.Equal(c.ACMENames, []string{"*.example.internal", "10.0.0.0/8"}) {
		t.Errorf("got %q, %v", c.ACMENames, err)
	}
}

func TestSocketPath_InInvalidConfiguration(t *testing.T) {
	broken := writeConfig(t, "name = \nsocket = \"/broken.sock\"\n")
	whole := writeConfig(t, "nmae = 1\nsocket = '/whole.sock'\n")
	for _, c := range []struct {
		path  string
		env   []string
		flags map[string]string
		want  string
	}{
		{"", nil, nil, Default().Socket},
		{"/none", nil, nil, Default().Socket},
		{broken, nil, nil, "/broken.sock"},
		{whole, nil, nil, "/whole.sock"},
		{whole, []string{"CLEATD_SOCKET=/env.sock"}, nil, "/env.sock"},
		{whole, []string{"CLEATD_SOCKET=/env.sock"}, map[string]string{"socket": "/flag.sock"}, "/flag.sock"},
	} {
		if got := SocketPath(c.path, c.env, c.flags); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func FuzzLoad(f *testing.F) {
	f.Add("name = \"x\"\n")
	f.Add("max-txn-ops = 3\n[x]\n")
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, text string) {
		path := filepath.Join(dir, "f.toml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Load(path, nil, nil); err != nil && !errors.Is(err, ErrConfig) {
			t.Errorf("%v is not ErrConfig", err)
		}
	})
}

func TestLoad_AdviceNamesTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cleatd.toml")
	if err := os.WriteFile(path, []byte("a = 1\nb = 2\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := Load(path, nil, nil)
	var problems Problems
	if !errors.Is(err, ErrConfig) || !errors.As(err, &problems) || len(problems) != 2 || !strings.Contains(err.Error(), "run cleatd check --config "+path+" ") {
		t.Error(err)
	}
}

func TestLoad_RefusesOutsideSettingsThatCannotWork(t *testing.T) {
	for text, want := range map[string]string{
		`trusted-ca-file = "ca.crt"`:    "not an absolute path",
		`trusted-ca-users = ["/a=x"]`:   "is not in trusted-ca-file",
		`trusted-ca-file = ["/a,/b"]`:   "without commas",
		`trusted-ca-users = ["a,b"]`:    "without commas",
		`trusted-ca-users = ["/a=a,b"]`: "without commas",
		`client-crl-file = "/crl"`:      "applies only to the CAs in trusted-ca-file",
		`key-file = "/k"`:               "set cert-file too",
		`tls-min-version = "TLSv1.1"`:   "neither TLS1.3 nor TLS1.2",
		`tls-min-version = "tlsv1.2"`:   "<nil>",
		`tls-min-version = 1.2`:         "<nil>",
	} {
		if _, err := Load(writeConfig(t, text), nil, nil); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %s", text, err, want)
		}
	}
}

func TestLoad_KeepsCommasAndSpacesInPaths(t *testing.T) {
	const odd = "/etc/pki/O=Corp, Inc,CN=CA.pem"
	for text, want := range map[string][]string{
		`trusted-ca-file = "` + odd + `"`:             {odd},
		`trusted-ca-file = " /a, /b /c,` + odd + `,"`: {"/a", "/b", "/c", odd},
		`trusted-ca-file = ["/a,b", "", "/c"]`:        {"/a,b", "/c"},
		`trusted-ca-file = ""`:                        nil,
		`trusted-ca-file = ["` + odd + `"]` + "\n" + `trusted-ca-users = ["` + odd + `=app-*"]`: {odd},
	} {
		if c, err := Load(writeConfig(t, text), nil, nil); err != nil || !slices.Equal(c.TrustedCAFiles, want) {
			t.Errorf("%s: %q, %v", text, c.TrustedCAFiles, err)
		}
	}
}
