// SPDX-License-Identifier: Apache-2.0

package command

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/settings"
)

func expectReplacement(t *testing.T, flag string) {
	t.Helper()
	advice, variable := settings.EtcdFlagAdvice(flag), "ETCD_"+strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
	if got := warnings(settings.Default(), []string{variable + "=x"}, settings.Default().Name); advice == "" || len(got) != 1 || !strings.Contains(got[0], variable+" is ignored; "+advice) {
		t.Errorf("%s: %q", variable, got)
	}
	if slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return s.Name == flag }) {
		return
	}
	if code, stderr := run("check", "--"+flag+"=x"); code != 2 || !strings.Contains(stderr, "--"+flag+" is a flag of etcd; "+advice) || strings.Contains(advice, "same name") {
		t.Errorf("--%s: exit code %d, %s", flag, code, stderr)
	}
}

func TestFlags_ARenamedOneNamesItsReplacement(t *testing.T) {
	if code, stderr := run("check", "--audit-log=/a"); code != 2 || !strings.Contains(stderr, "use --access-log") {
		t.Errorf("exit code %d, %s", code, stderr)
	}
}

func TestEtcdFlags_AreExplainedInEverySpelling(t *testing.T) {
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "cleatd.toml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return "--config=" + path
	}
	for _, c := range [][2]string{
		{"--listen-client-urls", "set listen-client to"},
		{"-listen-client-urls=http://a:1", "set listen-client to"},
		{file(`listen-client-urls = "http://a:1"`), "set listen-client to"},
		{file(`ETCD_LISTEN_CLIENT_URLS="http://a:1"`), "set listen-client to"},
		{file(`ETCD_NAME="a"`), "write name"},
		{"--listen-clinet", "flag provided but not defined: -listen-clinet"},
	} {
		if code, stderr := run(c[0]); code != 2 || !strings.Contains(stderr, c[1]) {
			t.Errorf("%s: exit code %d, %s", c[0], code, stderr)
		}
	}
}

func TestEtcdVariables_AreLoggedWithoutTheirValues(t *testing.T) {
	output := new(strings.Builder)
	log := slog.New(slog.NewTextHandler(output, nil))
	logEtcdVariables(log, []string{
		"ETCD_VERSION=v3.5.9", "ETCD_BIN=/opt", "ETCD_PORT=tcp://10.96.0.7:2379", "ETCD_SERVICE_HOST=10.96.0.7", "ETCD_DISCOVERY_PORT=1", "ETCD_LOCK_KEY=a", "ETCD_NAME=", "NAME=a",
	})
	if output.Len() != 0 {
		t.Errorf("harmless variables: %s", output)
	}
	logEtcdVariables(log, []string{"ETCD_NAME=a", "ETCD_DISCOVERY_PASSWORD=hunter2"})
	if got := output.String(); !strings.Contains(got, "CLEATD_NAME") || !strings.Contains(got, "ETCD_DISCOVERY_PASSWORD") || strings.Contains(got, "hunter2") {
		t.Errorf("logged %s", got)
	}
}
