// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"compress/gzip"
	"math"
	"regexp"
	"testing"
)

func TestObjects_HaveTheirPublishedSizeAndCompression(t *testing.T) {
	for name, kind := range map[string]struct {
		object      func(int) []byte
		size, ratio float64
	}{
		"pod":   {func(i int) []byte { return podObject(i, 1) }, podBytes, 6},
		"small": {smallObject, objectBytes, 2.3},
		"lease": {func(i int) []byte { return leaseObject(i, 1) }, leaseBytes, 1.1},
	} {
		var total float64
		var compressed bytes.Buffer
		for i := range applications {
			w := gzip.NewWriter(&compressed)
			n, _ := w.Write(kind.object(i * replicas)) // A bytes.Buffer never fails.
			_ = w.Close()
			total += float64(n)
		}
		size, ratio := total/applications, total/float64(compressed.Len())
		if math.Abs(size/kind.size-1) > 0.02 || math.Abs(ratio/kind.ratio-1) > 0.1 {
			t.Errorf("%s: %.0f bytes compress %.2f to one, want %v and %v", name, size, ratio, kind.size, kind.ratio)
		}
	}
}

func TestObjects_HaveTheirOwnIdentifiers(t *testing.T) {
	uid, container := regexp.MustCompile(`\w{8}(-\w{4}){3}-\w{12}`), regexp.MustCompile(`containerd://\w{64}`)
	uids, containers := map[string]bool{}, map[string]bool{}
	for i := range 100 {
		for version := range 2 {
			pod := podObject(i, version)
			if bytes.Contains(pod, []byte("\xfe\xff")) {
				t.Fatalf("pod %d has a blank", i)
			}
			uids[string(uid.Find(pod))], containers[string(container.Find(pod))] = true, true
		}
	}
	if len(uids) != 100 || len(containers) != 200 {
		t.Errorf("two versions of 100 pods have %d UIDs and %d container IDs", len(uids), len(containers))
	}
}
