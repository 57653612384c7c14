// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
)

const (
	writerCount = 8
	lastNumber  = 5 // an object is created with 1, and updated until it has this number
)

// writers create objects, count them up, and delete every other one. An object's
// number names the write, so that a lost or doubled one shows.
//
// A request that fails has an unknown outcome. It is repeated with the same resource
// version, and then may find that it had succeeded; without such a failure it may not.
type writers struct {
	maps corev1.ConfigMapInterface
	stop context.CancelFunc
	done sync.WaitGroup

	written atomic.Int64 // acknowledged writes
	failed  atomic.Int64 // requests that failed

	mu   sync.Mutex
	kept map[string]string // name → resource version of the objects that must exist
	last error             // of a failed request

	writtenAt time.Time     // of the last acknowledged write; guarded by mu
	pause     time.Duration // the longest time between two; guarded by mu
}

func startWriters(t testing.TB, maps corev1.ConfigMapInterface) *writers {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	w := &writers{maps: maps, stop: stop, kept: map[string]string{}, writtenAt: time.Now()}
	for i := range writerCount {
		w.done.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				// An object is finished even when the test stops.
				if err := w.live(t.Context(), fmt.Sprintf("w%d-%05d", i, n)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	t.Cleanup(w.finish)
	return w
}

func (w *writers) finish() {
	w.stop()
	w.done.Wait()
}

// isKept reports whether the writers leave an object: those with an even number.
func isKept(name string) bool { return (name[len(name)-1]-'0')%2 == 0 }

// live is the life of one object.
func (w *writers) live(ctx context.Context, name string) error {
	object := &v1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: name}, Data: map[string]string{"number": "1"}}
	object, err := w.write(ctx, object, "1", apierrors.IsAlreadyExists, func(ctx context.Context) (*v1.ConfigMap, error) {
		return w.maps.Create(ctx, object, metav1.CreateOptions{})
	})
	for number := 2; number <= lastNumber && err == nil; number++ {
		next := object.DeepCopy()
		next.Data["number"] = strconv.Itoa(number)
		object, err = w.write(ctx, next, next.Data["number"], apierrors.IsConflict, func(ctx context.Context) (*v1.ConfigMap, error) {
			return w.maps.Update(ctx, next, metav1.UpdateOptions{})
		})
	}
	if err != nil {
		return err
	}
	if isKept(name) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.kept[name] = object.ResourceVersion
		return nil
	}
	return w.remove(ctx, object)
}

// write repeats a request until it has succeeded. happened tells the error that a
// repeated request gets when an earlier one had succeeded.
func (w *writers) write(ctx context.Context, object *v1.ConfigMap, number string, happened func(error) bool, request func(context.Context) (*v1.ConfigMap, error)) (*v1.ConfigMap, error) {
	for attempt := 0; ; attempt++ {
		got, err := request(ctx)
		if err != nil && happened(err) {
			if attempt == 0 {
				return nil, fmt.Errorf("%s, number %s: the first request is refused: %w", object.Name, number, err)
			}
			got, err = w.maps.Get(ctx, object.Name, metav1.GetOptions{})
			if err == nil && got.Data["number"] != number {
				return nil, fmt.Errorf("%s has number %s, want %s", object.Name, got.Data["number"], number)
			}
		}
		if err == nil {
			w.acknowledge()
			return got, nil
		}
		if err := w.retry(ctx, err); err != nil {
			return nil, fmt.Errorf("%s, number %s: %w", object.Name, number, err)
		}
	}
}

func (w *writers) remove(ctx context.Context, object *v1.ConfigMap) error {
	same := metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &object.UID}}
	for attempt := 0; ; attempt++ {
		err := w.maps.Delete(ctx, object.Name, same)
		if apierrors.IsNotFound(err) && attempt == 0 {
			return fmt.Errorf("%s is lost: %w", object.Name, err)
		}
		if err == nil || apierrors.IsNotFound(err) {
			w.acknowledge()
			return nil
		}
		if err := w.retry(ctx, err); err != nil {
			return fmt.Errorf("delete %s: %w", object.Name, err)
		}
	}
}

func (w *writers) acknowledge() {
	w.written.Add(1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pause, w.writtenAt = max(w.pause, time.Since(w.writtenAt)), time.Now()
}

// retry counts a failed request and waits before the next.
func (w *writers) retry(ctx context.Context, err error) error {
	w.failed.Add(1)
	w.mu.Lock()
	w.last = err
	w.mu.Unlock()
	select {
	case <-ctx.Done():
		return err
	case <-time.After(50 * time.Millisecond):
		return nil
	}
}

func (w *writers) lastFailure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.last
}

// await returns after n more writes.
func (w *writers) await(t testing.TB, n int64) {
	t.Helper()
	from := w.written.Load()
	eventually(t, "writes go on", func(context.Context) error {
		if now := w.written.Load(); now < from+n {
			return fmt.Errorf("%d writes, want %d; last failure: %v", now-from, n, w.lastFailure())
		}
		return nil
	})
}
