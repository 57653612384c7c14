// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// An age key pair that protects nothing else.
const (
	testRecipient = "age1j2g0xg2nya34w4x20929qlt6gf8cwh4xn7glkgs5r2lvxgtyhuuqx6ufg4"
	testIdentity  = "AGE-SECRET-KEY-1EDJS8YHR3W83K5Q4EJCTAN5GGPQMGZHKP0YDZNS4MQ6SGF9C8DCSUN0A35"
)

// shopObjects are the collections of the namespace shop, each with one object.
var shopObjects = map[string]string{
	"/api/v1/namespaces/shop/configmaps": `"data": {"color": "green"}`,
	"/api/v1/namespaces/shop/secrets":    `"stringData": {"password": "secret"}`,
	"/api/v1/namespaces/shop/services":   `"spec": {"ports": [{"port": 80}]}`,
	"/apis/apps/v1/namespaces/shop/deployments": `"spec": {"selector": {"matchLabels": {"app": "web"}}, "template": {
		"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web"}]}}}`,
}

// shopControllers delete what a namespace or an owner leaves behind, and create the service
// account of a namespace. Others would change the objects that the test compares.
const shopControllers = "namespace-controller,garbage-collector-controller,serviceaccount-controller"

// shopDependents is the number of ConfigMaps that the Deployment owns. They need several
// transactions, and their keys precede those of the owner and the namespace.
const shopDependents = 130

// A namespace is deleted, and kube-apiserver compacts the history twice. The steps of the manual
// bring it back from an encrypted continuous backup, while clients write to another namespace.
func TestUndo_BringsBackANamespaceFromABackup(t *testing.T) {
	c := newCluster(t)
	backups, identity := filepath.Join(c.dir, "backups"), filepath.Join(c.dir, "identity.txt")
	if err := os.WriteFile(identity, []byte(testIdentity+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, m := range c.members {
		m.args = append(m.args, "--continuous-backup-to", backups, "--continuous-backup-every", "1s", "--backup-recipients", testRecipient)
	}
	c.start(t)
	m, a := c.members[0], startAPIServer(t, c.dir, c.store(c.issueCertificate(t)), "--etcd-compaction-interval", "3s")
	objects := a.newNamespace(t)
	undo := []string{"undo", "--prefix", "/registry/", "--match", `/shop/[^/]+$|/namespaces/shop$`, "--from", backups, "--identity", identity}

	controllers := a.startControllers(t, shopControllers)
	a.createShop(t)
	var want map[string]string
	eventually(t, "the namespace exists", func(ctx context.Context) (err error) {
		want, err = a.readShop(ctx)
		return err
	})
	watcher, writers := startWatcher(t, objects), startWriters(t, objects)
	m.awaitBackup(t, undo) // the first base may be later than the start
	before := time.Now().Format(time.RFC3339Nano)
	writers.await(t, 100)
	a.deleteShop(t)
	m.awaitCompaction(t)
	m.awaitCompaction(t)
	m.awaitBackup(t, undo)

	controllers.end(syscall.SIGTERM)
	t.Log(m.ctl(t, append(undo, "--to", before, "--yes")...))
	a.startControllers(t, shopControllers)
	a.awaitGarbageCollector(t)
	eventually(t, "the namespace is back", func(ctx context.Context) error {
		got, err := a.readShop(ctx)
		if err == nil && !maps.Equal(got, want) {
			err = fmt.Errorf("it has %v, want %v", got, want)
		}
		return err
	})
	eventually(t, "the namespace accepts objects", func(ctx context.Context) error {
		_, err := a.client.CoreV1().ConfigMaps("shop").Create(ctx, &v1.ConfigMap{ObjectMeta: metav1.ObjectMeta{GenerateName: "new"}}, metav1.CreateOptions{})
		return err
	})
	writers.await(t, 100)
	writers.finish()
	checkObjects(t, c, objects, writers.kept, watcher)
}

func (a *apiserver) createShop(t *testing.T) {
	t.Helper()
	create := func(collection, body string) {
		t.Helper()
		if err := a.client.RESTClient().Post().AbsPath(collection).SetHeader("Content-Type", "application/json").Body([]byte(body)).Do(t.Context()).Error(); err != nil {
			t.Fatalf("create in %s: %v", collection, err)
		}
	}
	create("/api/v1/namespaces", `{"metadata": {"name": "shop"}}`)
	for collection, fields := range shopObjects {
		create(collection, `{"metadata": {"name": "web"}, `+fields+`}`)
	}
	web, err := a.client.AppsV1().Deployments("shop").Get(t.Context(), "web", metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for i := range shopDependents {
		a.createDependent(t, "shop", fmt.Sprint("owned-", i), web.UID)
	}
}

// createDependent creates a ConfigMap that the Deployment web owns.
func (a *apiserver) createDependent(t *testing.T, namespace, name string, owner types.UID) {
	t.Helper()
	meta := metav1.ObjectMeta{Name: name, OwnerReferences: []metav1.OwnerReference{{APIVersion: "apps/v1", Kind: "Deployment", Name: "web", UID: owner}}}
	if _, err := a.client.CoreV1().ConfigMaps(namespace).Create(t.Context(), &v1.ConfigMap{ObjectMeta: meta}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
}

// awaitGarbageCollector waits until it has deleted an object without an owner. It has then
// seen all older ConfigMaps.
func (a *apiserver) awaitGarbageCollector(t *testing.T) {
	t.Helper()
	a.createDependent(t, metav1.NamespaceDefault, "orphan", "absent")
	eventually(t, "the garbage collector runs", func(ctx context.Context) error {
		_, err := a.client.CoreV1().ConfigMaps(metav1.NamespaceDefault).Get(ctx, "orphan", metav1.GetOptions{})
		return gone(err)
	})
}

// gone returns nil for the error of a request for a missing object.
func gone(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return cmp.Or(err, errors.New("it still exists"))
}

// readShop returns the namespace and its objects from the apiserver's cache, with all
// fields but their resource versions.
func (a *apiserver) readShop(ctx context.Context) (map[string]string, error) {
	paths, found := []string{"/api/v1/namespaces/shop", "/api/v1/namespaces/shop/serviceaccounts/default"}, map[string]string{}
	for i := range shopDependents {
		paths = append(paths, fmt.Sprint("/api/v1/namespaces/shop/configmaps/owned-", i))
	}
	for collection := range shopObjects {
		paths = append(paths, collection+"/web")
	}
	for _, path := range paths {
		var object map[string]any
		raw, err := a.client.RESTClient().Get().AbsPath(path).Param("resourceVersion", "0").DoRaw(ctx)
		if err := errors.Join(err, json.Unmarshal(raw, &object)); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		delete(object["metadata"].(map[string]any), "resourceVersion")
		found[path] = fmt.Sprint(object)
	}
	return found, nil
}

func (a *apiserver) deleteShop(t *testing.T) {
	t.Helper()
	if err := a.client.CoreV1().Namespaces().Delete(t.Context(), "shop", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the namespace is deleted", func(ctx context.Context) error {
		_, err := a.client.CoreV1().Namespaces().Get(ctx, "shop", metav1.GetOptions{})
		return gone(err)
	})
}

// awaitCompaction waits until the current revision is compacted.
func (m *member) awaitCompaction(t *testing.T) {
	t.Helper()
	now, err := m.client.Get(t.Context(), "k")
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "the history is compacted", func(ctx context.Context) error {
		if _, err := m.client.Get(ctx, "k", clientv3.WithRev(now.Header.Revision)); !strings.Contains(fmt.Sprint(err), "has been compacted") {
			return fmt.Errorf("revision %d: %v", now.Header.Revision, err)
		}
		return nil
	})
}

// awaitBackup waits until an undo finds the current revision in the backup.
func (m *member) awaitBackup(t *testing.T, undo []string) {
	t.Helper()
	now, err := m.client.Get(t.Context(), "k")
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "the backup has caught up", func(ctx context.Context) error {
		var preview struct{ To struct{ Revision int64 } }
		var said strings.Builder
		command := exec.CommandContext(ctx, program(t, "bin/cleatctl", "build"), append(undo, "--socket", m.socket(), "--dry-run", "--json")...)
		command.Stderr = &said
		out, err := command.Output()
		if err != nil || json.Unmarshal(out, &preview) != nil || preview.To.Revision < now.Header.Revision {
			return fmt.Errorf("want revision %d: %v, %s%s", now.Header.Revision, err, out, &said)
		}
		return nil
	})
}
