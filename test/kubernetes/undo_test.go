// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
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

// A namespace is deleted, and kube-apiserver compacts the history twice. One command brings
// it back from an encrypted continuous backup, while clients write to another namespace.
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
	watcher, writers := startWatcher(t, objects), startWriters(t, objects)
	undo := []string{"undo", "--prefix", "/registry/", "--match", `/shop/[^/]+$|/namespaces/shop$`, "--from", backups, "--identity", identity}

	a.createShop(t)
	var want map[string]string
	eventually(t, "the namespace exists", func(ctx context.Context) (err error) {
		want, err = a.readShop(ctx)
		return err
	})
	m.awaitBackup(t, undo) // the first base may be later than the start
	before := time.Now().Format(time.RFC3339Nano)
	writers.await(t, 100)
	a.deleteShop(t)
	m.awaitCompaction(t)
	m.awaitCompaction(t)
	m.awaitBackup(t, undo)

	t.Log(m.ctl(t, append(undo, "--to", before, "--yes")...))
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
}

// readShop returns the namespace and its objects from the apiserver's cache, with all
// fields but their resource versions.
func (a *apiserver) readShop(ctx context.Context) (map[string]string, error) {
	paths, found := []string{"/api/v1/namespaces/shop"}, map[string]string{}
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

// deleteShop deletes the namespace, and does what the namespace controller would then do.
func (a *apiserver) deleteShop(t *testing.T) {
	t.Helper()
	ctx, namespaces := t.Context(), a.client.CoreV1().Namespaces()
	err := namespaces.Delete(ctx, "shop", metav1.DeleteOptions{})
	for collection := range shopObjects {
		err = errors.Join(err, a.client.RESTClient().Delete().AbsPath(collection).Do(ctx).Error())
	}
	shop, unread := namespaces.Get(ctx, "shop", metav1.GetOptions{})
	if err := errors.Join(err, unread); err != nil {
		t.Fatal(err)
	}
	shop.Spec.Finalizers = nil
	if _, err := namespaces.Finalize(ctx, shop, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	if _, err := namespaces.Get(ctx, "shop", metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		t.Fatalf("the namespace is not deleted: %v", err)
	}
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
		out, err := exec.CommandContext(ctx, program(t, "bin/cleatctl", "build"), append(undo, "--socket", m.socket(), "--dry-run", "--json")...).CombinedOutput()
		if err != nil || json.Unmarshal(out, &preview) != nil || preview.To.Revision < now.Header.Revision {
			return fmt.Errorf("want revision %d: %v, %s", now.Header.Revision, err, out)
		}
		return nil
	})
}
