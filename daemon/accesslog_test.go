// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/daemon/settings"
)

func TestAccessLog_FollowsReloads(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	o := testOptions(t, shortDir(t))
	next := o.Config
	o.Reload = func() (settings.Config, error) { return next, nil }
	m := startMember(t, o)
	get := func(key string) {
		t.Helper()
		if _, err := m.client.Get(testContext(t), key); err != nil {
			t.Fatal(err)
		}
	}
	put := func(key string) {
		t.Helper()
		m.mustPut(key, "the value")
	}
	reload := func(file string, rules ...string) error {
		next.AuditLog, next.AuditLogRules = file, rules
		return m.d.reload().Err
	}
	get("before")
	if err := reload(filepath.Join(path, "missing")); err == nil || !strings.Contains(err.Error(), "access-log") {
		t.Errorf("a file that cannot be written: %v", err)
	}
	if err := reload(path, "reads:secret/", "writes"); err != nil {
		t.Fatal(err)
	}
	get("plain")
	get("secret/a")
	put("b")
	if _, err := m.client.Txn(testContext(t)).Then(clientv3.OpDelete("c"), clientv3.OpPut("d", "the value")).Commit(); err != nil {
		t.Fatal(err)
	}
	if err := reload(""); err != nil {
		t.Fatal(err)
	}
	put("after")
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	uid := fmt.Sprintf(`"user":"root","uid":%d,"result":"OK"}`, os.Getuid())
	want := []string{
		`"call":"Range","keys":[{"key":"secret/a"}],` + uid,
		`"call":"Put","keys":[{"key":"b"}],` + uid,
		`"call":"Txn","keys":[{"key":"c"},{"key":"d"}],` + uid,
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if len(lines) != len(want) {
		t.Fatalf("the log has\n%s", text)
	}
	for i, line := range lines {
		if !strings.HasSuffix(line, want[i]) {
			t.Errorf("line %d is\n%s\nwant\n%s", i+1, line, want[i])
		}
	}
}
