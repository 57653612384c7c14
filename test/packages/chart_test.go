// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const kubernetes = "../../packaging/kubernetes"

// TestChart_IsRenderedAndVersioned needs no helm. test/kubernetes renders the chart
// again and installs it.
func TestChart_IsRenderedAndVersioned(t *testing.T) {
	var paths []string
	if err := filepath.WalkDir(filepath.Join(kubernetes, "cleat"), func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			paths = append(paths, path)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	slices.Sort(paths)
	checksum := sha256.New()
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = checksum.Write(text) // never fails
	}
	for _, name := range []string{"cleat.yaml", "restore/job.yaml"} {
		manifests, err := os.ReadFile(filepath.Join(kubernetes, name))
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(manifests), fmt.Sprintf("%x", checksum.Sum(nil))) {
			t.Errorf("packaging/kubernetes/%s is not rendered from this chart: make chart", name)
		}
	}

	version, err := os.ReadFile("../../VERSION")
	if err != nil {
		t.Fatal(err)
	}
	release := strings.TrimSpace(string(version))
	for path, line := range map[string]string{
		"packaging/kubernetes/cleat/Chart.yaml":  "\nversion: " + release + "\nappVersion: " + release + "\n",
		"packaging/kubernetes/cleat/values.yaml": "\nimage: ghcr.io/cleatd/cleat:" + release + "\n",
		"packaging/compose.yaml":                 "image: cleat:" + release + "\n",
		"docs/reference/helm-chart.md":           "    version: " + release + "\n",
		"docs/start/containers.md":               " cleat:" + release + "\n",
		"docs/start/helm.md":                     "/cleat:" + release + "\n",
	} {
		text, err := os.ReadFile(filepath.Join("../..", path))
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(text), line) {
			t.Errorf("%s has no %q: it must name the release in VERSION", path, line)
		}
	}
}

func TestChart_KeepsWhatUpgradesAndSchedulingNeed(t *testing.T) {
	manifests, err := os.ReadFile(filepath.Join(kubernetes, "cleat.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	for line, why := range map[string]string{
		"podManagementPolicy: Parallel":           "the field is immutable, and a first member is not ready alone",
		"terminationGracePeriodSeconds: 3600":     "a pod waits while the quorum needs it",
		"--scaled-down, --command-timeout, 3590s": "so does its hook",
		"{ name: scratch, mountPath: /tmp }":      "undo --from needs a writable directory",
		"nodeTaintsPolicy: Honor":                 "pods stay Pending beside a tainted node",
		"topology.kubernetes.io/zone":             "the loss of a zone leaves a majority",
		"whenUnsatisfiable: ScheduleAnyway":       "pods stay Pending if their volumes are in one zone",
	} {
		if !strings.Contains(string(manifests), line) {
			t.Errorf("the manifests lack %q: %s", line, why)
		}
	}
}
