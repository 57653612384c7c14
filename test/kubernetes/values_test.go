// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestChart_RendersValues(t *testing.T) {
	const openShift = "--api-versions=security.openshift.io/v1"
	for _, c := range []struct {
		flags       []string
		want, wrong string
	}{
		{nil, "runAsUser: 65532", "fixedUser"},
		{[]string{openShift}, "runAsNonRoot: true", "65532"},
		{[]string{"--set=fixedUser=false"}, "runAsNonRoot: true", "65532"},
		{[]string{openShift, "--set=fixedUser=true"}, "fsGroup: 65532", "fixedUser"},
		{[]string{"--set=terminationGracePeriodSeconds=2000000"}, "--command-timeout, 1999990s", "e+06"},
		{[]string{"--set=terminationGracePeriodSeconds=null,fixedUser=null"}, "--command-timeout, 3590s", "<no value>"},
		{[]string{`--set-json=settings={"tls-min-version":1.2}`}, `value: "1.2"`, `value: "1"`},
		{[]string{`--set-json=settings={"quota-backend-bytes":8e9}`}, `value: "8000000000"`, "e+09"},
		{[]string{"--set=serverSecret=s,settings.reserve-bytes=0"}, `value: "0"`, "<no value>"},
		{[]string{"--set=trustedCAs=null,clientCRL=null,serverSecret=null,settings=null"}, "CLEATD_JOIN", "CLEATD_TRUSTED"},
		{[]string{"--set=settings.join=cleat-3:2380"}, `value: "cleat-3:2380"`, "cleat-0.cleat"},
		{[]string{"--set=replicas=1"}, "replicas: 1", "INIT_IF_EMPTY"},
		{[]string{"--set=replicas=1,settings.init-if-empty=true"}, "CLEATD_INIT_IF_EMPTY\n              value: \"true\"", "cleat-1"},
		{[]string{"--set=settings.on-removal=exit"}, `value: "exit"`, "value: rejoin"},
		{[]string{"--set=restore=null,backupClaim=null,scratchVolume=null"}, "emptyDir: {}", "kind: Job"},
		{[]string{`--set-json=scratchVolume={"ephemeral":{}}`}, "ephemeral: {}", "emptyDir: {}"},
		{[]string{"--set=replicas=0", `--set-json=restore={"from":"/b","at":6e12}`}, `"--at=6000000000000"`, "--identity"},
		{[]string{"--set=podAnnotations=null"}, "local-volumes: scratch", "null"},
		{[]string{`--set-json=podAnnotations={"a/b":"false"}`}, "a/b: \"false\"\n        cluster-autoscaler.", "a/b: false"},
		{[]string{"--set=podAnnotations.a=false,podAnnotations.b=2382"}, "a: \"false\"\n        b: \"2382\"", "a: false"},
		{[]string{"--set=replicas=0,restore.from=/b,podAnnotations.a=b", "--show-only=templates/restore.yaml"}, "annotations:\n        a: b", "autoscaler"},
		{[]string{"--set=trustedCAs[0].secret=ca"}, `"/run/secrets/trusted-ca-0/ca.crt=*"`, "tls.key"},
		{[]string{"--set=trustedCAs[0].secret=ca,trustedCAs[0].users[0]=$(B)"}, `ca.crt=$$(B)"`, "ca.crt=*"},
		{[]string{"--set=clients[0].user=App_1"}, `- "App_1=cleat-app-1"`, "cleat-App_1"},
		{[]string{"--set=clients[0].user=a.b--c"}, `name: "cleat-a.b--c"`, "cleat-a-b"},
		{[]string{"--set-string=clients[0].user=a: $(B),clients[0].namespace=123"}, `- "a: $$(B)=123/cleat-a-b"`, "namespace: 123"},
	} {
		out := helm(t, t.TempDir(), append([]string{"template", "cleat", chart, "--set=clusterTokenSecret=t"}, c.flags...)...)
		if !strings.Contains(out, c.want) || strings.Contains(out, c.wrong) {
			t.Errorf("%q: the manifests lack %q, or have %q", c.flags, c.want, c.wrong)
		}
	}
}

func TestChart_RefusesUnusableValues(t *testing.T) {
	for values, want := range map[string]string{
		"clients[0].user=App_1,clients[1].user=app-1": `is taken by user "App_1"`,
		"clients[0].user=cluster-token":               "is taken by the release itself",
		"clients[0].user=app,clients[0].secret=App_1": "values don't meet the specifications",

		"settings.continous-backup-to=/b":             "settings.continous-backup-to is no setting",
		"fullnameOverride=" + strings.Repeat("x", 53): "values don't meet the specifications",

		"restore.from=/b":          "restore needs replicas=0",
		"replicas=0,restore.at=14": "values don't meet the specifications",

		"clients[0].user=server,serverSecret=cleat-server":     "is taken by the release itself",
		"clients[0].user=ca,trustedCAs[0].secret=cleat-ca":     "is taken by the release itself",
		"trustedCAs[0].key=ca.crt":                             "trustedCAs[0] needs either secret or configMap",
		"clientCRL.secret=a,clientCRL.configMap=b":             "clientCRL needs either secret or configMap",
		"trustedCAs[0].secret=a,settings.trusted-ca-users=app": "settings.trusted-ca-users conflicts",
		`trustedCAs[0].secret=a,trustedCAs[0].users[0]=a\,b`:   "values don't meet the specifications",
		"trustedCAs[0].secret=a,trustedCAs[0].user=app":        "values don't meet the specifications",
	} {
		if _, err := tryHelm(t, t.TempDir(), "template", "cleat", chart, "--set", values); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", values, err, want)
		}
	}
}

func TestChart_IsADependency(t *testing.T) {
	files := fromManual(t, "reference/helm-chart.md", "(?s)```yaml\n((?:dependencies|cleat):.*?)```", 2)
	shop := t.TempDir()
	writeFiles(t, shop, map[string][]byte{
		"Chart.yaml":  []byte("apiVersion: v2\nname: shop\nversion: 1.0.0\n" + files[0]),
		"values.yaml": []byte(files[1]),
	})
	if err := os.CopyFS(filepath.Join(shop, "charts", "cleat"), os.DirFS(chart)); err != nil {
		t.Fatal(err)
	}
	for _, values := range []string{"cleat.serviceMonitor.enabled=true", "cleat.replicas=0,cleat.restore.from=/b"} {
		out := helm(t, t.TempDir(), "template", "production", shop, "--set", values)
		if !strings.Contains(out, "shop-cleat-0.shop-cleat.") || !strings.Contains(out, `name: "shop-cleat-app"`) {
			t.Errorf("%s: the manifests lack the names in the manual:\n%s", values, out)
		}
		if strings.Contains(out, "production") {
			t.Errorf("%s: the manifests use the name of the release:\n%s", values, out)
		}
	}
	if out := helm(t, t.TempDir(), "template", "production", shop, "--set", "cleat.enabled=false"); strings.TrimSpace(out) != "" {
		t.Errorf("the disabled chart renders:\n%s", out)
	}
}
