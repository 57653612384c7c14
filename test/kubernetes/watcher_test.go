// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"sync"
	"testing"
	"time"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
)

// watcher follows the writers' objects as a controller does: it lists, then watches from
// there, and opens a new watch where the last one ended. Each change must arrive once
// and in order.
type watcher struct {
	maps corev1.ConfigMapInterface

	mu      sync.Mutex
	version string                // resource version of the last event
	objects map[string]watchedMap // by name
	relists int                   // how often the history was gone
}

type watchedMap struct {
	number  int
	version string
}

func startWatcher(t testing.TB, maps corev1.ConfigMapInterface) *watcher {
	t.Helper()
	w := &watcher{maps: maps, objects: map[string]watchedMap{}}
	if err := w.list(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.relists = 0
	ctx, stop := context.WithCancel(t.Context())
	var done sync.WaitGroup
	done.Go(func() {
		for ctx.Err() == nil {
			if err := w.watch(ctx); err != nil {
				t.Error(err)
				return
			}
			select {
			case <-ctx.Done():
			case <-time.After(50 * time.Millisecond):
			}
		}
	})
	t.Cleanup(func() { stop(); done.Wait() })
	return w
}

// list takes the objects as they are now.
func (w *watcher) list(ctx context.Context) error {
	all, err := w.maps.List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.version, w.relists = all.ResourceVersion, w.relists+1
	w.objects = map[string]watchedMap{}
	for _, object := range all.Items {
		w.objects[object.Name] = watched(&object)
	}
	return nil
}

func watched(object *v1.ConfigMap) watchedMap {
	number, _ := strconv.Atoi(object.Data["number"]) // 0 for objects of others
	return watchedMap{number, object.ResourceVersion}
}

// watch follows one watch until it ends. It returns an error only for a lost or doubled
// event.
func (w *watcher) watch(ctx context.Context) error {
	events, err := w.maps.Watch(ctx, metav1.ListOptions{ResourceVersion: w.version, AllowWatchBookmarks: true})
	if err != nil {
		return nil // the next one may succeed
	}
	defer events.Stop()
	for event := range events.ResultChan() {
		if event.Type == watch.Error {
			if err := apierrors.FromObject(event.Object); apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
				_ = w.list(ctx) // repeated with the next watch, which is refused too
			}
			return nil
		}
		object, ok := event.Object.(*v1.ConfigMap)
		if !ok {
			return fmt.Errorf("an event has a %T", event.Object)
		}
		if err := w.take(event.Type, object); err != nil {
			return err
		}
	}
	return nil
}

// take checks that an event is the next one of its object.
func (w *watcher) take(kind watch.EventType, object *v1.ConfigMap) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.version = object.ResourceVersion
	if kind == watch.Bookmark {
		return nil
	}
	before, exists := w.objects[object.Name]
	now := watched(object)
	want := map[watch.EventType]int{watch.Added: 1, watch.Modified: before.number + 1, watch.Deleted: before.number}[kind]
	if now.number != want || exists != (kind != watch.Added) {
		return fmt.Errorf("watch: %s %s with number %d after %d (%v)", kind, object.Name, now.number, before.number, exists)
	}
	w.objects[object.Name] = now
	if kind == watch.Deleted {
		delete(w.objects, object.Name)
	}
	return nil
}

// versions returns the resource version of each object.
func (w *watcher) versions() map[string]string {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := map[string]string{}
	for name, object := range maps.All(w.objects) {
		all[name] = object.version
	}
	return all
}
