// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"strconv"
	"strings"
	"testing"
)

func TestClientAddress_FollowsAdvertise(t *testing.T) {
	for _, c := range []struct{ advertise, listen, want string }{
		{"", "", "127.0.0.1:2379"},
		{"db1", "", "db1:2379"},
		{"fd00::1", "", "[fd00::1]:2379"},
		{"[fd00::1]", "", "[fd00::1]:2379"},
		{"db1", "0.0.0.0:0", "0.0.0.0:0"},
	} {
		config := Config{Advertise: c.advertise, ListenClient: c.listen}
		if got := config.ClientAddress(config.Advertise); got != c.want {
			t.Errorf("advertise %q, listen-client %q: %q, want %q", c.advertise, c.listen, got, c.want)
		}
	}
}

func TestCheckAdvertise_RefusesWhereNobodyResponds(t *testing.T) {
	for _, host := range []string{
		"0.0.0.0", "::", "[::]", "::ffff:0.0.0.0", "10.0.0.256", "10.0.0", "10.0.0.1.2", "10.0.0.01", "224.0.0.1", "ff02::1", "255.255.255.255",
		"10.0.0.1:2380", "https://db1", "a b",
	} {
		for _, err := range []error{CheckAdvertise(host), loadAdvertise(host)} {
			if err == nil || !strings.Contains(err.Error(), strconv.Quote(host)) {
				t.Errorf("%s: %v, want an error that names it", host, err)
			}
		}
	}
	for _, host := range []string{"", "10.0.0.1", "127.0.0.1", "fd00::1", "[fd00::1]", "db1", "db.1", "1", "1a.example", "db1.example.internal"} {
		if err := loadAdvertise(host); err != nil {
			t.Errorf("%s: %v", host, err)
		}
	}
}

func TestAdvertisedClient_IsAHostWithOrWithoutAPort(t *testing.T) {
	for text, want := range map[string][2]string{
		"": {}, "db": {"db"}, "db:1": {"db", "1"}, "fd00::1": {"fd00::1"}, "[fd00::1]": {"fd00::1"}, "[fd00::1]:1": {"fd00::1", "1"},
	} {
		c, err := Load("", nil, map[string]string{"advertise-client": text})
		if host, port := c.AdvertisedClient(); err != nil || [2]string{host, port} != want {
			t.Errorf("%q: %q, %q, %v", text, host, port, err)
		}
	}
}

func TestLoad_RefusesNamesThatClientsCannotUse(t *testing.T) {
	for setting, values := range map[string][]string{
		"advertise-client": {":2379", "0.0.0.0", "[::]:1", "db:", "db:0", "db:65536", "db:https", "https://db:1", "a:1,b:1", "a,b", "a:1:2", "[]", "a b", "10.0.0.256"},
		"cert-names":       {"db:1", "https://db", "*.example", "0.0.0.0", "10.0.0.0/8", "[]", strings.Repeat("a,", 65), strings.Repeat(strings.Repeat("a", 60)+",", 40)},
	} {
		for _, value := range values {
			if _, err := Load("", nil, map[string]string{setting: value}); err == nil || !strings.Contains(err.Error(), setting) {
				t.Errorf("%s = %q: %v", setting, value, err)
			}
		}
	}
}

func loadAdvertise(host string) error {
	_, err := Load("", nil, map[string]string{"advertise": host})
	return err
}

func TestMemberName_FromAnyHostName(t *testing.T) {
	long := strings.Repeat("x", 63)
	for host, want := range map[string]string{
		"db1": "db1", "db1.example.internal": "db1.example.internal", long: long,
		"(none)": "none", "my host": "my-host", "": "cleat", "()": "cleat",
		long + "1": strings.Repeat("x", 54) + "-35d25526",
	} {
		got := MemberName(host)
		if got != want {
			t.Errorf("%q becomes %q, want %q", host, got, want)
		}
		if _, err := Load("", nil, map[string]string{"name": got}); err != nil {
			t.Errorf("%q: %v", host, err)
		}
	}
	if MemberName(long+"1") == MemberName(long+"2") {
		t.Error("two hosts have the same name")
	}
}

func TestTracingEndpoint_HasAPort(t *testing.T) {
	for address, want := range map[string]string{
		"": "", "collector": "collector:4317", "10.0.0.9": "10.0.0.9:4317", "fd00::9": "[fd00::9]:4317", "[fd00::9]": "[fd00::9]:4317",
		"collector:1": "collector:1", "http://collector": "http://collector:4317", "http://[fd00::9]/": "http://[fd00::9]:4317/",
		"http://collector:1": "http://collector:1", "https://collector": "https://collector",
	} {
		c, err := Load("", nil, map[string]string{"distributed-tracing-address": address})
		if got := c.TracingEndpoint(); err != nil || got != want {
			t.Errorf("%q: %q, %v, want %q", address, got, err, want)
		}
	}
}

func TestCAAddress_FollowsAdvertise(t *testing.T) {
	for _, c := range []struct{ advertise, listen, want string }{
		{"", "", ""},
		{"", "127.0.0.1:0", "127.0.0.1:0"},
		{"fd00::1", "", "[fd00::1]:2381"},
		{"db1", "0.0.0.0:0", "0.0.0.0:0"},
	} {
		config := Config{Advertise: c.advertise, ListenCA: c.listen}
		if got := config.CAAddress(config.Advertise); got != c.want {
			t.Errorf("advertise %q, listen-ca %q: %q, want %q", c.advertise, c.listen, got, c.want)
		}
	}
}

func TestBackupTo_IsNotLostWithTheData(t *testing.T) {
	for path, want := range map[string]string{
		"backups": "is neither an absolute path nor s3://BUCKET/PREFIX", "s3://backups/cleat": "", "s3://": "has no valid name of a bucket", "s3://id:secret@backups": "keys do not belong into the URL",
		"/data/x/../backups": "is inside data-dir", "/data": "is inside data-dir", "/data-2": "", "": "",
	} {
		_, err := Load("", nil, map[string]string{"data-dir": "/data", "backup-to": path})
		if err == nil && want != "" || err != nil && (want == "" || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %v, want %q", path, err, want)
		}
	}
}

func TestBackupSettings_AreChecked(t *testing.T) {
	for name, value := range map[string]string{
		"continuous-backup-to": "/data/x", "continuous-backup-every": "999ms", "continuous-backup-keep": "0",
		"backup-recipients": "age1short", "backup-s3-credentials": "iam",
	} {
		if _, err := Load("", nil, map[string]string{"data-dir": "/data", name: value}); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s = %s: %v", name, value, err)
		}
	}
}

func TestBackupRecipients_EmptyOneDoesNotTurnEncryptionOff(t *testing.T) {
	if _, err := Load(writeConfig(t, `backup-recipients = [""]`), nil, nil); err == nil || !strings.Contains(err.Error(), "element 1 is empty") {
		t.Error(err)
	}
}

func TestBackupRecipients_SecretKeyIsNotEchoed(t *testing.T) {
	const secret = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX"
	for _, value := range []string{
		secret, `"` + secret + `"`, `["` + secret + `"]`, `["# my key\n` + secret + `"]`, "[]\n" + secret + "\n",
		`["` + secret[:24] + " " + secret[24:] + `"]`, `["-----BEGIN OPENSSH PRIVATE KEY-----\nGFPYYSJZ"]`,
	} {
		if _, err := Load(writeConfig(t, "backup-recipients = "+value+"\n"), nil, nil); err == nil || strings.Contains(err.Error(), "GFPYYSJZ") {
			t.Errorf("%s: %v", value, err)
		}
	}
}
