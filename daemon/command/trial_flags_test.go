// SPDX-License-Identifier: Apache-2.0

package command

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/daemon/settings"
)

// parse takes the words that begin with a capital letter as variables.
func parse(t *testing.T, line string) (*trial, error) {
	t.Helper()
	t.Setenv("STATE_DIRECTORY", t.TempDir()) // this machine may have a member
	var args, environ []string
	for word := range strings.FieldsSeq(line) {
		if word[0] >= 'A' && word[0] <= 'Z' {
			environ = append(environ, word)
		} else {
			args = append(args, word)
		}
	}
	return parseTrial(args, environ)
}

func TestParse_AcceptsTheCommandLinesOfTestRigs(t *testing.T) {
	for name, c := range map[string]struct{ line, addresses string }{
		"no flags": {"ETCD_VERSION=3.6.5 ETCD_UNSUPPORTED_ARCH=arm LISTEN_PID=0 CREDENTIALS_DIRECTORY=/", "[127.0.0.1:2379]"},
		"envtest": {"--advertise-client-urls=http://127.0.0.1:7 --data-dir=/d --listen-client-urls=http://127.0.0.1:7 " +
			"--listen-peer-urls=http://localhost:0 --unsafe-no-fsync=true", "[127.0.0.1:7]"},
		"kwokctl": {"--name=node0 --auto-compaction-retention=1 --quota-backend-bytes=8589934592 --data-dir=/d " +
			"--initial-advertise-peer-urls=http://0.0.0.0:8 --listen-peer-urls=http://0.0.0.0:8 --advertise-client-urls=http://0.0.0.0:7 " +
			"--listen-client-urls=http://0.0.0.0:7 --initial-cluster=node0=http://0.0.0.0:8 --experimental-enable-distributed-tracing=true " +
			"--experimental-distributed-tracing-address=127.0.0.1:9 --experimental-distributed-tracing-sampling-rate=1000000", "[127.0.0.1:7]"},
		"Kubernetes": {"--data-dir /d --listen-client-urls unix:///d/etcd.sock --advertise-client-urls http://127.0.0.111:0 --listen-peer-urls http://127.0.0.1:0 " +
			"-log-level warn --quota-backend-bytes 8589934592 --experimental-watch-progress-notify-interval 1s", "[/d/etcd.sock]"},
		"spellings of one address":     {"--listen-client-urls http://LocalHost:7/,http://[::]:7,http://:7,http://[::ffff:127.0.0.1]:7,http://[::1]:7", "[127.0.0.1:7 [::1]:7]"},
		"a relative socket":            {"--listen-client-urls unix://localhost:7", "[localhost:7]"},
		"a variable":                   {"ETCD_LISTEN_CLIENT_URLS=http://127.0.0.2:7", "[127.0.0.2:7]"},
		"a flag overrides a variable":  {"ETCD_LISTEN_CLIENT_URLS=http://192.0.2.1:7 --listen-client-urls http://127.0.0.1:8", "[127.0.0.1:8]"},
		"etcd's flag despite cleatd's": {"CLEATD_LISTEN_CLIENT=:9 --unsafe-no-fsync --name a_b", "[127.0.0.1:2379]"},
	} {
		got, err := parse(t, c.line)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if _, err := got.Config(); err != nil || fmt.Sprint(got.Addresses) != c.addresses {
			t.Errorf("%s: addresses %v, want %s; error %v", name, got.Addresses, c.addresses, err)
		}
	}
}

func TestParse_SaysWhyItIsNoTrial(t *testing.T) {
	for line, want := range map[string]string{
		"--listen-client-urls http://192.0.2.1:7":                       "loopback",
		"--listen-client-urls http://127.0.0.1:7,http://[fe80::1]:7":    "loopback",
		"--listen-client-urls http://localhost.example:7":               "loopback",
		"--listen-client-urls http://127.0.0.1:7@192.0.2.1:7":           "neither http",
		"--listen-client-urls https://127.0.0.1:7":                      "neither http",
		"--listen-client-urls unixs:///d/s":                             "neither http",
		"--listen-client-urls http://127.0.0.1":                         "no port",
		"--advertise-client-urls http://etcd:7":                         "loopback",
		"--listen-peer-urls http://192.0.2.1:8":                         "loopback",
		"--initial-cluster a=http://192.0.2.1:8":                        "loopback",
		"--initial-cluster a=http://127.0.0.1:8,b=http://127.0.0.1:9":   "other members",
		"--initial-cluster-state existing":                              "other members",
		"--client-cert-auth":                                            "--client-cert-auth",
		"--listen-client-urls http://127.0.0.1:7 --cert-file /c":        "--cert-file",
		"ETCD_CERT_FILE=/c":                                             "ETCD_CERT_FILE",
		"ETCD_CONFIG_FILE=/c":                                           "ETCD_CONFIG_FILE",
		"ETCD_INITIAL_CLUSTER=a=http://[::1]:8,b=http://[::1]:9 -debug": "other members",
	} {
		if got, err := parse(t, line); got != nil || err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

func TestParse_LeavesItsOwnCommandLinesToCleatd(t *testing.T) {
	credentials := t.TempDir()
	if err := os.WriteFile(filepath.Join(credentials, "cleatd.join-token"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"CREDENTIALS_DIRECTORY=" + credentials, fmt.Sprint("LISTEN_PID=", os.Getpid()),
		"check", "--data-dir /d restore /s", "help", "-v", "--config /c", "--name a --socket /s", "--trusted-ca-file /c",
		"CLEATD_CONFIG=/c", "CLEATD_JOIN=a:1 --data-dir /d", "ETCD_CERT_FILE=/c --listen-client :1",
	} {
		if _, err := parse(t, line); !errors.Is(err, errNotTrial) {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestConfig_TranslatesEtcdsValuesAndDefaults(t *testing.T) {
	t.Chdir("/")
	trial, err := parse(t, "--name a --log-level fatal --election-timeout 700 --experimental-watch-progress-notify-interval 1s --max-txn-ops 9")
	if err != nil {
		t.Fatal(err)
	}
	c, err := trial.Config()
	if err != nil || c.DataDir != "/a.etcd" || filepath.Dir(c.Socket) != c.DataDir || c.LogLevel != slog.LevelError || c.ElectionTimeout != 700*time.Millisecond ||
		c.WatchProgressInterval != time.Second || c.MaxTxnOps != 9 || c.ReserveBytes != 0 || c.CompactionRetention != "0" {
		t.Errorf("got %+v, %v", c, err)
	}
}

func TestFlags_AreEtcds(t *testing.T) {
	for _, name := range accepted {
		if settings.EtcdFlagAdvice(name) == "" {
			t.Errorf("etcd has no flag %s", name)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("--listen-client-urls http://0.0.0.0:1,unix://a --initial-cluster a=http://[::1]:2", "ETCD_NAME=a")
	f.Add("-unsafe-no-fsync", "ETCD_LISTEN_CLIENT_URLS=http://localhost:1")
	f.Fuzz(func(t *testing.T, line, variable string) {
		got, err := parseTrial(append([]string{"--debug"}, strings.Split(line, " ")...), []string{variable}) // with a flag of etcd, it reads no directory
		if err != nil || got.Help || got.Version {
			return
		}
		if len(got.Addresses) == 0 {
			t.Error("no address")
		}
		for _, address := range got.Addresses {
			if a, overTCP := address.(*net.TCPAddr); overTCP && !a.IP.IsLoopback() {
				t.Errorf("listens on %v", a)
			}
		}
	})
}
