// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"fmt"
	"maps"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
)

// A control plane moves from etcd to cleat as docs/operate/kubernetes.md says. Clients remember
// resource versions, so that all must stay the same, and no later one may be used twice.
func TestAPIServer_MovesFromEtcdWithAllVersions(t *testing.T) {
	dir := tempDir(t)
	address := freeAddress(t)
	start(t, filepath.Join(dir, "etcd.log"), program(t, ".build/peers/etcd", "peers"), "--log-level", "error", "--data-dir", filepath.Join(dir, "etcd"),
		"--listen-client-urls", "http://"+address, "--advertise-client-urls", "http://"+address, "--listen-peer-urls", "http://"+freeAddress(t))
	before := startAPIServer(t, dir, store{urls: "http://" + address})
	objects := before.newNamespace(t)
	for i := range 20 {
		object := &v1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("object-", i)}}
		if _, err := objects.Create(t.Context(), object, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	want, last := listVersions(t, objects)
	before.process.end(syscall.SIGTERM)

	snapshot := filepath.Join(dir, "backup.db")
	run(t, program(t, ".build/peers/etcdctl", "peers"), "--endpoints", address, "snapshot", "save", snapshot)
	c := newCluster(t)
	c.members[0].restore(t, snapshot)
	c.start(t)

	after := startAPIServer(t, c.dir, c.store(c.issueCertificate(t)))
	objects = after.client.CoreV1().ConfigMaps(namespace)
	if got, _ := listVersions(t, objects); !maps.Equal(got, want) {
		t.Errorf("%d objects, want %d: %s", len(got), len(want), difference(got, want))
	}
	created, err := objects.Create(t.Context(), &v1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: "next"}}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if version, err := strconv.Atoi(created.ResourceVersion); err != nil || version <= last {
		t.Errorf("the next object has version %s (%v), want one above %d", created.ResourceVersion, err, last)
	}
}

// listVersions returns the resource version of each object, and that of the list.
func listVersions(t *testing.T, objects corev1.ConfigMapInterface) (versions map[string]string, list int) {
	t.Helper()
	all, err := objects.List(t.Context(), metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}
	versions = map[string]string{}
	for _, object := range all.Items {
		versions[object.Name] = object.ResourceVersion
	}
	list, err = strconv.Atoi(all.ResourceVersion)
	if err != nil {
		t.Fatal(err)
	}
	return versions, list
}
