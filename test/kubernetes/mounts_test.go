// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/kubernetes/cmd/kubeadm/app/util/pkiutil"
)

// cleatd accepts the settings and files that a pod gets from the values in the manual.
func TestChart_MountsOutsideCertificates(t *testing.T) {
	values := fromManual(t, "reference/helm-chart.md", "(?s)```yaml\n((?:trustedCAs|settings):.*?)```", 2)
	root := tempDir(t)
	writeFiles(t, root, map[string][]byte{"values.yaml": []byte(values[0] + values[1])})
	var set appsv1.StatefulSet
	if err := yaml.UnmarshalStrict([]byte(helm(t, root, "template", "cleat", chart, "--show-only", "templates/statefulset.yaml",
		"--values", filepath.Join(root, "values.yaml"))), &set); err != nil {
		t.Fatal(err)
	}
	pod := set.Spec.Template.Spec
	mount(t, root, pod, outsideObjects(t))

	variables := map[string]string{}
	for _, v := range pod.Containers[0].Env {
		variables[v.Name] = strings.ReplaceAll(v.Value, "$(CLEATD_NAME)", "cleat-0")
	}
	variables["CLEATD_NAME"] = "cleat-0"
	for name, want := range map[string]string{
		"CLEATD_TRUSTED_CA_USERS": "/run/secrets/trusted-ca-0/ca.crt=app-*,/run/secrets/trusted-ca-1/bundle.pem=spiffe://example.org/ns/prod/sa/{*}",
		"CLEATD_CLIENT_CRL_FILE":  "/run/secrets/client-crl/ca.crl",
		"CLEATD_CERT_FILE":        "/run/secrets/server/tls.crt",
		"CLEATD_CERT_NAMES":       "etcd.example.org,cleat-0.etcd.example.org",
	} {
		if variables[name] != want {
			t.Errorf("%s is %q, want %q", name, variables[name], want)
		}
	}
	// The pod's names do not resolve here.
	check := exec.Command(program(t, "bin/cleatd", "build"), "check", "--config", os.DevNull, "--advertise", "127.0.0.1", "--join", "127.0.0.1:2380",
		"--data-dir", filepath.Join(root, "data"), "--socket", filepath.Join(root, "socket"))
	for name, value := range variables {
		check.Env = append(check.Env, name+"="+strings.ReplaceAll(value, "/run/", root+"/run/"))
	}
	if out, err := check.CombinedOutput(); err != nil || strings.Contains(string(out), "warning") { // as of an unknown variable
		t.Errorf("cleatd check: %v: %s", err, out)
	}
}

// outsideObjects returns the data of the Secrets and ConfigMaps that the manual names.
func outsideObjects(t *testing.T) map[string]map[string][]byte {
	t.Helper()
	m := newMachine(t, &cluster{dir: t.TempDir()}, 0)
	m.createCertificates(t)
	ca, key, err := pkiutil.TryLoadCertAndKeyFromDisk(m.pki("etcd"), "ca")
	if err != nil {
		t.Fatal(err)
	}
	ca.KeyUsage |= x509.KeyUsageCRLSign
	crl, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: ca.NotBefore, NextUpdate: ca.NotAfter}, ca, key)
	if err != nil {
		t.Fatal(err)
	}
	token := make([]byte, 32)
	rand.Read(token)
	file := func(name string) []byte { return readFile(t, m.pki("etcd/"+name)) }
	return map[string]map[string][]byte{
		"secret/cleat-cluster-token": {"token": base64.StdEncoding.AppendEncode(nil, token)},
		"secret/apps-ca":             {"ca.crt": file("ca.crt")},
		"secret/cleat-server":        {"tls.crt": file("server.crt"), "tls.key": file("server.key")},
		"configMap/mesh-bundle":      {"bundle.pem": file("ca.crt")},
		"configMap/apps-crl":         {"ca.crl": crl},
	}
}

// mount writes the Secrets and ConfigMaps of the pod's first container below root.
func mount(t *testing.T, root string, pod corev1.PodSpec, objects map[string]map[string][]byte) {
	t.Helper()
	for _, m := range pod.Containers[0].VolumeMounts {
		at := slices.IndexFunc(pod.Volumes, func(v corev1.Volume) bool { return v.Name == m.Name })
		var object string
		var items []corev1.KeyToPath
		var mode *int32
		switch {
		case at >= 0 && pod.Volumes[at].Secret != nil:
			v := pod.Volumes[at].Secret
			object, items, mode = "secret/"+v.SecretName, v.Items, v.DefaultMode
		case at >= 0 && pod.Volumes[at].ConfigMap != nil:
			v := pod.Volumes[at].ConfigMap
			object, items, mode = "configMap/"+v.Name, v.Items, v.DefaultMode
		default:
			continue
		}
		if m.SubPath != "" || mode == nil || *mode != 0o440 {
			t.Errorf("%s: the kubelet does not update it, or not only the pod's group can read it", m.Name)
		}
		files := objects[object]
		if len(items) > 0 {
			files = map[string][]byte{}
			for _, item := range items {
				files[item.Path] = objects[object][item.Key]
			}
		}
		if err := os.MkdirAll(root+m.MountPath, 0o700); err != nil {
			t.Fatal(err)
		}
		writeFiles(t, root+m.MountPath, files)
	}
}
