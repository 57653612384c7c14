// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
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

func TestChart_RefusesUnusableNamesOfSecrets(t *testing.T) {
	for values, want := range map[string]string{
		"clients[0].user=App_1,clients[1].user=app-1": `is taken by user "App_1"`,
		"clients[0].user=cluster-token":               "is taken by the release itself",
		"clients[0].user=app,clients[0].secret=App_1": "values don't meet the specifications",
	} {
		if _, err := tryHelm(t, t.TempDir(), "template", "cleat", chart, "--set", values); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", values, err, want)
		}
	}
}
