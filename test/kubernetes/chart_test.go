// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/restmapper"
)

const (
	chart      = "../../packaging/kubernetes/cleat"
	manifests  = "../../packaging/kubernetes/cleat.yaml"
	restoreJob = "../../packaging/kubernetes/restore/job.yaml"
)

// tryHelm runs helm with files below dir.
func tryHelm(t testing.TB, dir string, args ...string) (string, error) {
	t.Helper()
	c := exec.Command(program(t, ".build/helm", "helm"), args...)
	c.Env = append(os.Environ(), "HELM_CACHE_HOME="+dir, "HELM_CONFIG_HOME="+dir, "HELM_DATA_HOME="+dir, "KUBECONFIG="+filepath.Join(dir, "kubeconfig"))
	out, err := c.Output()
	if failed := new(exec.ExitError); errors.As(err, &failed) {
		err = fmt.Errorf("%w: %s", err, failed.Stderr)
	}
	return string(out), err
}

// helm runs a command of helm that must succeed.
func helm(t testing.TB, dir string, args ...string) string {
	t.Helper()
	out, err := tryHelm(t, dir, args...)
	if err != nil {
		t.Fatalf("helm %s: %v", strings.Join(args, " "), err)
	}
	return out
}

func TestChart_RefusesUnknownValues(t *testing.T) {
	for _, mistyped := range []string{"replica=5", "storage.class=fast", "clients[0].name=app", "settings.LOG_LEVEL=debug"} {
		out, err := tryHelm(t, t.TempDir(), "template", "cleat", chart, "--set", mistyped)
		if err == nil || !strings.Contains(err.Error(), "values don't meet the specifications") {
			t.Errorf("%s: %v, %d bytes", mistyped, err, len(out))
		}
	}
}

func TestChart_HandsOverTheSecretOfBackups(t *testing.T) {
	out := helm(t, t.TempDir(), "template", "cleat", chart, "--set", "backupSecret=b", "--set", "settings.backup-s3-endpoint=https://s3.example.org")
	for _, want := range []string{
		"secretKeyRef: { name: b, key: AWS_ACCESS_KEY_ID }", "secretKeyRef: { name: b, key: AWS_SECRET_ACCESS_KEY }",
		"- name: SSL_CERT_DIR", "mountPath: /run/secrets/backup,", "secret: { secretName: b,",
		"- name: CLEATD_BACKUP_S3_ENDPOINT\n              value: \"https://s3.example.org\"",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the manifests have no %s", want)
		}
	}
}

func TestChart_ProjectsATokenForWebIdentity(t *testing.T) {
	args := []string{"template", "cleat", chart, "--set", "backupSecret=b,backupWebIdentity.roleARN=arn:role,serviceAccountAnnotations.a=b"}
	if _, err := tryHelm(t, t.TempDir(), args...); err == nil || !strings.Contains(err.Error(), "set settings.backup-s3-credentials") {
		t.Errorf("a role without the setting: %v", err)
	}
	out := helm(t, t.TempDir(), append(args, "--set", "settings.backup-s3-credentials=web-identity,settings.backup-recipients={age1a,age1b}")...)
	for text, want := range map[string]bool{
		"- name: AWS_ROLE_ARN\n              value: \"arn:role\"": true, "value: /run/secrets/backup-identity/token": true,
		"mountPath: /run/secrets/backup-identity,": true, `{ path: token, audience: "sts.amazonaws.com" }`: true,
		"annotations:\n    a: b": true, `value: "age1a,age1b"`: true, "- name: SSL_CERT_DIR": true,
		"AWS_ACCESS_KEY_ID": false, "AWS_ENDPOINT_URL_STS": false,
	} {
		if strings.Contains(out, text) != want {
			t.Errorf("the manifests have %s: %t", text, !want)
		}
	}
}

func TestChart_PlainManifestsAreTheSame(t *testing.T) {
	dir := t.TempDir()
	helm(t, dir, "lint", "--strict", chart)
	want := helm(t, dir, "template", "cleat", chart, "--set", "clusterTokenSecret=cleat-cluster-token")
	got, err := os.ReadFile(manifests)
	if err != nil {
		t.Fatal(err)
	}
	if _, body, _ := strings.Cut(string(got), "\n\n"); body != regexp.MustCompile(`\n+`).ReplaceAllString(want, "\n") { // after the comment
		t.Error("packaging/kubernetes/cleat.yaml is not rendered from the chart: run make chart")
	}
}

// writeKubeconfig writes the file with which helm reaches the API server.
func (a *apiserver) writeKubeconfig(t testing.TB, dir string) {
	t.Helper()
	text := fmt.Sprintf(`{"apiVersion": "v1", "kind": "Config", "current-context": "test",
"clusters": [{"name": "test", "cluster": {"server": %q, "insecure-skip-tls-verify": true}}],
"users": [{"name": "test", "user": {"token": %q}}],
"contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}`, a.config.Host, a.config.BearerToken)
	if err := os.WriteFile(filepath.Join(dir, "kubeconfig"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// dryRun has the API server check objects as `kubectl create --dry-run=server` does. A
// field that it does not know is an error.
func (a *apiserver) dryRun(t testing.TB, objects string) {
	t.Helper()
	client, err := dynamic.NewForConfig(a.config)
	if err != nil {
		t.Fatal(err)
	}
	groups, err := restmapper.GetAPIGroupResources(a.client.Discovery())
	if err != nil {
		t.Fatal(err)
	}
	kinds := restmapper.NewDiscoveryRESTMapper(groups)
	for text := range strings.SplitSeq(objects, "\n---\n") {
		o := new(unstructured.Unstructured)
		if err := yaml.Unmarshal([]byte(text), &o.Object); err != nil {
			t.Fatalf("%v: %s", err, text)
		}
		if len(o.Object) == 0 {
			continue // a comment
		}
		kind := o.GroupVersionKind()
		mapping, err := kinds.RESTMapping(kind.GroupKind(), kind.Version)
		if err != nil {
			t.Fatal(err)
		}
		options := metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}, FieldValidation: metav1.FieldValidationStrict}
		if _, err := client.Resource(mapping.Resource).Namespace(metav1.NamespaceDefault).Create(t.Context(), o, options); err != nil {
			t.Errorf("%s %s: %v", kind.Kind, o.GetName(), err)
		}
	}
}

// createServiceMonitors lets the API server accept objects of the Prometheus Operator.
func (a *apiserver) createServiceMonitors(t testing.TB) {
	t.Helper()
	const definition = `{"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
"metadata": {"name": "servicemonitors.monitoring.coreos.com"},
"spec": {"group": "monitoring.coreos.com", "scope": "Namespaced",
"names": {"kind": "ServiceMonitor", "plural": "servicemonitors", "singular": "servicemonitor"},
"versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]}}`
	if _, err := a.client.RESTClient().Post().AbsPath("/apis/apiextensions.k8s.io/v1/customresourcedefinitions").
		SetHeader("Content-Type", "application/json").Body([]byte(definition)).DoRaw(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "service monitors are known", func(ctx context.Context) error {
		_, err := a.client.RESTClient().Get().AbsPath("/apis/monitoring.coreos.com/v1/servicemonitors").DoRaw(ctx)
		return err
	})
}

func writeFiles(t testing.TB, dir string, files map[string][]byte) {
	t.Helper()
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// secretFiles names the files of a mounted Secret.
func secretFiles(dir string) credentials {
	return credentials{filepath.Join(dir, "ca.crt"), filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key")}
}

// The API server accepts all objects of the chart, and Helm replaces no Secret that members need
// or have filled.
func TestChart_KeepsItsSecrets(t *testing.T) {
	c := startCluster(t)
	a := startAPIServer(t, c.dir, c.store(c.issueCertificate(t)))
	a.createServiceMonitors(t)
	dir := t.TempDir()
	a.writeKubeconfig(t, dir)
	values := []string{"--set", "clients[0].user=app,clients[1].user=other,serviceMonitor.enabled=true,serviceMonitor.labels.release=prometheus",
		"--set", "trustedCAs[0].secret=ca,trustedCAs[1].configMap=bundle,clientCRL.configMap=crl,serverSecret=server"}
	plain, err := os.ReadFile(manifests)
	if err != nil {
		t.Fatal(err)
	}
	a.dryRun(t, string(plain))
	a.dryRun(t, string(readFile(t, restoreJob)))
	a.dryRun(t, helm(t, dir, append([]string{"template", "cleat", chart}, values...)...))
	helm(t, dir, append([]string{"install", "cleat", chart}, values...)...)
	secret := func(name string) *corev1.Secret {
		s, err := a.client.CoreV1().Secrets(metav1.NamespaceDefault).Get(t.Context(), name, metav1.GetOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	clusterToken := string(secret("cleat-cluster-token").Data["token"])

	if _, err := a.client.CoreV1().Secrets(metav1.NamespaceDefault).Patch(t.Context(), "cleat-app", types.MergePatchType,
		[]byte(`{"stringData": {"tls.crt": "issued"}}`), metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}

	helm(t, dir, append([]string{"upgrade", "cleat", chart, "--set", "replicas=5"}, values...)...)
	if after := string(secret("cleat-cluster-token").Data["token"]); after != clusterToken {
		t.Error("an upgrade has replaced the cluster token")
	}
	if len(secret("cleat-app").Data["tls.crt"]) == 0 {
		t.Error("an upgrade has emptied the Secret of a client")
	}
	helm(t, dir, "uninstall", "cleat")
	helm(t, dir, "install", "cleat", chart)
	if after := string(secret("cleat-cluster-token").Data["token"]); after != clusterToken {
		t.Error("another installation has another cluster token than the members in the volumes")
	}
}
