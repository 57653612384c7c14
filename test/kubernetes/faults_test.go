// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
)

const namespace = "writers"

// newNamespace returns the client of an empty namespace.
func (a *apiserver) newNamespace(t testing.TB) corev1.ConfigMapInterface {
	t.Helper()
	object := &v1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}
	if _, err := a.client.CoreV1().Namespaces().Create(t.Context(), object, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	return a.client.CoreV1().ConfigMaps(namespace)
}

// Members are killed, and then restarted in turn as an upgrade does. A kill may fail
// requests, an upgrade may not.
func TestAPIServer_LosesAndDoublesNoObject(t *testing.T) {
	c := startCluster(t)
	a := startAPIServer(t, c.dir, c.store(c.issueCertificate(t)))
	objects := a.newNamespace(t)
	watcher := startWatcher(t, objects)
	lister := startLister(t, objects)
	writers := startWriters(t, objects)
	writers.await(t, 100)
	for range *rounds {
		for _, m := range c.members {
			m.kill(t)
			writers.await(t, 100)
			c.awaitHealthy(t)
		}
	}
	killed := writers.failed.Load()
	for range *rounds {
		for _, m := range c.members {
			m.restart(t)
			writers.await(t, 100)
			c.awaitHealthy(t)
		}
	}
	writers.finish()
	lister.finish()
	if now := writers.failed.Load(); now > killed {
		t.Errorf("%d requests failed during restarts: %v", now-killed, writers.lastFailure())
	}
	if err := a.process.running(); err != nil {
		t.Error(err)
	}
	checkObjects(t, c, objects, writers.kept, watcher)
	t.Logf("%d writes and %d lists; %d requests failed while members were killed; the watcher listed again %d times",
		writers.written.Load(), lister.lists, killed, watcher.relists)
}

// checkObjects compares the objects that must exist with what the apiserver lists from
// its store and from its cache, with what the watcher has seen, and with the keys of
// each member.
func checkObjects(t *testing.T, c *cluster, objects corev1.ConfigMapInterface, want map[string]string, watcher *watcher) {
	t.Helper()
	compare := func(what string, read func(context.Context) (map[string]string, error)) {
		t.Helper()
		eventually(t, what, func(ctx context.Context) error {
			got, err := read(ctx)
			if err == nil && !maps.Equal(got, want) {
				err = fmt.Errorf("%d objects, want %d: %s", len(got), len(want), difference(got, want))
			}
			return err
		})
	}
	for what, options := range map[string]metav1.ListOptions{"a consistent list": {}, "a list from the cache": {ResourceVersion: "0"}} {
		compare(what, func(ctx context.Context) (map[string]string, error) {
			all, err := objects.List(ctx, options)
			if err != nil {
				return nil, err
			}
			got := map[string]string{}
			for _, object := range all.Items {
				got[object.Name] = object.ResourceVersion
			}
			return got, nil
		})
	}
	compare("the watcher", func(context.Context) (map[string]string, error) { return watcher.versions(), nil })
	prefix := "/registry/configmaps/" + namespace + "/"
	for _, m := range c.members {
		compare("the keys of "+m.name, func(ctx context.Context) (map[string]string, error) {
			all, err := m.client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithSerializable())
			if err != nil {
				return nil, err
			}
			got := map[string]string{}
			for _, pair := range all.Kvs {
				got[strings.TrimPrefix(string(pair.Key), prefix)] = strconv.FormatInt(pair.ModRevision, 10)
			}
			return got, nil
		})
	}
}

// difference names the first objects that are not the same.
func difference(got, want map[string]string) string {
	var all []string
	for name := range want {
		if got[name] != want[name] {
			all = append(all, fmt.Sprintf("%s at %q, want %q", name, got[name], want[name]))
		}
	}
	for name := range got {
		if want[name] == "" {
			all = append(all, name+" must not exist")
		}
	}
	slices.Sort(all)
	return strings.Join(all[:min(5, len(all))], "; ")
}

// lister reads all objects in pages, again and again. The pages of a list show one
// moment: no object is missing between two that existed before, or there twice.
type lister struct {
	objects corev1.ConfigMapInterface
	lists   int
	finish  func()
}

func startLister(t testing.TB, objects corev1.ConfigMapInterface) *lister {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	l := &lister{objects: objects}
	done := make(chan struct{})
	l.finish = func() { stop(); <-done }
	go func() {
		defer close(done)
		var before []string
		for ctx.Err() == nil {
			names, err := l.list(ctx)
			if err != nil {
				if errors.Is(err, errWrongList) {
					t.Error(err)
					return
				}
				continue // the members are being killed
			}
			for _, name := range before {
				if _, found := slices.BinarySearch(names, name); !found {
					t.Errorf("%s was listed, and then was not", name)
				}
			}
			before = slices.DeleteFunc(names, func(name string) bool { return !isKept(name) })
			l.lists++
		}
	}()
	t.Cleanup(l.finish)
	return l
}

var errWrongList = errors.New("a list is wrong")

// list returns the names of all objects, in order.
func (l *lister) list(ctx context.Context) (names []string, err error) {
	options := metav1.ListOptions{Limit: 50}
	for version := ""; ; {
		page, err := l.objects.List(ctx, options)
		if apierrors.IsResourceExpired(err) {
			return nil, fmt.Errorf("%w: a list of moments is too old: %w", errWrongList, err)
		}
		if err != nil {
			return nil, err
		}
		if version != "" && page.ResourceVersion != version {
			return nil, fmt.Errorf("%w: a page has version %s, the first had %s", errWrongList, page.ResourceVersion, version)
		}
		version = page.ResourceVersion
		for _, object := range page.Items {
			if len(names) > 0 && names[len(names)-1] >= object.Name {
				return nil, fmt.Errorf("%w: %s comes after %s", errWrongList, object.Name, names[len(names)-1])
			}
			names = append(names, object.Name)
		}
		options.Continue = page.Continue
		if page.Continue == "" {
			return names, nil
		}
	}
}
