// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/daemon/settings"
)

func TestAdministrators_FollowReloads(t *testing.T) {
	o := testOptions(t, shortDir(t))
	r := beginReloading(t, o)
	alice, err := clientv3.New(clientv3.Config{Endpoints: []string{"https://" + r.d.process.Listeners.Status().Client}, TLS: r.issue(), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer alice.Close()
	if _, err := alice.RoleAdd(testContext(t), "a"); err == nil || !strings.Contains(err.Error(), "may not administer") {
		t.Errorf("by default: %v", err)
	}
	if err := r.reloadWith(func(c *settings.Config) { c.Administrators = settings.AnyAdministrator }).Err; err != nil {
		t.Fatal(err)
	}
	if _, err := alice.RoleAdd(testContext(t), "a"); err != nil {
		t.Errorf("with administrators = any: %v", err)
	}
	for _, line := range []string{"call=Admin/IssueCertificate user=root uid=", "call=RoleAdd subject=a user=alice remote="} {
		if !strings.Contains(r.said.String(), line) {
			t.Errorf("the log lacks %q", line)
		}
	}
}
