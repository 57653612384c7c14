// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	v1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/cmd/kubeadm/app/phases/controlplane"
	"k8s.io/kubernetes/cmd/kubeadm/app/preflight"
	"k8s.io/kubernetes/cmd/kubeadm/app/util/config"
)

// manualFiles is where docs/operate/kubernetes.md keeps the credentials.
const manualFiles = "/etc/kubernetes/pki/cleat/contexts/kubernetes"

// kubeadm itself reads the configuration of docs/operate/kubernetes.md, asks the members for
// their version, and makes the apiserver's manifest.
func TestKubeadm_TakesTheConfigurationOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../../docs/operate/kubernetes.md")
	if err != nil {
		t.Fatal(err)
	}
	found := regexp.MustCompile("(?s)```yaml\n( *)(apiVersion: kubeadm.*?) *```").FindSubmatch(page)
	if found == nil {
		t.Fatal("docs/operate/kubernetes.md has no configuration for kubeadm")
	}
	c := startCluster(t)
	files := c.login(t).credentials()
	indent, text := string(found[1]), string(found[2])
	text = strings.ReplaceAll(text, "\n"+indent, "\n")
	text = strings.ReplaceAll(text, manualFiles, filepath.Dir(files.ca))
	for i, manual := range []string{"10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"} {
		text = strings.Replace(text, manual, c.members[i].address, 1)
	}
	// Without a version and an address, kubeadm would look for them on the network.
	text += "kubernetesVersion: v1.37.0\n---\napiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nlocalAPIEndpoint: {advertiseAddress: 192.0.2.1}\n"
	read, err := config.BytesToInitConfiguration([]byte(text), true)
	if err != nil {
		t.Fatal(err)
	}
	if _, errs := (preflight.ExternalEtcdVersionCheck{Etcd: read.Etcd}).Check(); len(errs) > 0 {
		t.Errorf("kubeadm refuses the members: %v", errs)
	}
	pod := controlplane.GetStaticPodSpecs(&read.ClusterConfiguration, &read.LocalAPIEndpoint, nil)["kube-apiserver"]
	s := c.store(files)
	for _, want := range []string{"--etcd-servers=" + s.urls, "--etcd-cafile=" + s.ca, "--etcd-certfile=" + s.cert, "--etcd-keyfile=" + s.key} {
		if !slices.Contains(pod.Spec.Containers[0].Command, want) {
			t.Errorf("the apiserver's command lacks %s: %q", want, pod.Spec.Containers[0].Command)
		}
	}
	// A renewal replaces the files, which only a mounted directory shows.
	if !slices.ContainsFunc(pod.Spec.Containers[0].VolumeMounts, func(m v1.VolumeMount) bool { return m.MountPath == filepath.Dir(files.ca) }) {
		t.Errorf("the apiserver does not mount %s: %+v", filepath.Dir(files.ca), pod.Spec.Containers[0].VolumeMounts)
	}
}
