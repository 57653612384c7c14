// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// measurements differ in each run.
var measurements = regexp.MustCompile(`\d+\.\d+|\d+ writes|revision \d+|-\d+\.\d+`)

// perfResult matches the output of check perf. Its last line sums up the others.
var perfResult = regexp.MustCompile(`^(PASS: Throughput is X/s|FAIL: Throughput too low: X/s)
(PASS: Slowest request took Xs|Slowest request took too long: Xs)
(PASS: Stddev is Xs|Stddev too high: Xs)
(PASS|FAIL)
$`)

func maskMeasurements(text string) string { return measurements.ReplaceAllString(text, "X") }

// The result depends on the machine, so both results are accepted.
func TestCheckPerf_PrintsAResultAndDeletesItsKeys(t *testing.T) {
	t.Parallel()
	ours := cleatctlAtCleatd(t)
	h := ours.start(t, "check", "perf", "--duration=3s", "--auto-compact", "--auto-defrag")
	code := h.Wait()
	out := maskMeasurements(h.stdout.String())
	tidied := "Compacting with X\nCompacted with X\nDefragmenting \"" + ours.endpoint + "\"\nDefragmented \"" + ours.endpoint + "\"\n"
	found := perfResult.FindStringSubmatch(strings.TrimPrefix(out, tidied))
	if !strings.HasPrefix(out, tidied) || found == nil {
		t.Fatalf("exit code %d, stdout %s, stderr %s", code, out, h.stderr)
	}
	passed := strings.Count(out, "PASS: ") == 3
	if passed != (code == 0) || passed != (found[4] == "PASS") {
		t.Errorf("exit code %d: %s", code, out)
	}
	if left := ours.output(t, "get", "/etcdctl-check-perf/", "--prefix", "--keys-only"); left != "(0)" {
		t.Errorf("keys that are left: %q", left)
	}
}

func TestCheckPerf_DeletesItsKeysWhenInterrupted(t *testing.T) {
	t.Parallel()
	ours := cleatctlAtCleatd(t)
	for _, check := range [][]string{{"check", "perf", "--prefix", "name/"}, {"check", "datascale", "--prefix", "name/", "--load=m"}} {
		h := ours.start(t, check...)
		testprocess.Eventually(t, "the check writes keys", func() error {
			if ours.output(t, "get", "name/", "--prefix", "--limit=1", "--keys-only") == "(0)" {
				return errors.New("there are none")
			}
			return nil
		})
		if got, want := ours.output(t, check...), "(1)"; got != want { // because there are keys already
			t.Errorf("a second check printed %s", got)
		}
		h.Signal(t, syscall.SIGINT)
		if code := h.Wait(); code != 1 || !strings.Contains(h.stderr.String(), "interrupted") {
			t.Errorf("%q: exit code %d: %s %s", check, code, h.stdout, h.stderr)
		}
		if left := ours.output(t, "get", "name/", "--prefix", "--keys-only"); left != "(0)" {
			t.Errorf("keys that are left: %q", left)
		}
	}
}

func TestCheckDatascale_SameOutputAsEtcdctl(t *testing.T) {
	t.Parallel()
	all := startBoth(t)
	var outputs []string
	for _, each := range []*cli{all["etcd"][0], all["etcd"][1], all["cleatd"][0]} {
		out := each.output(t, "check", "datascale", "--auto-compact", "--auto-defrag")
		outputs = append(outputs, maskMeasurements(strings.ReplaceAll(out, each.endpoint, "HERE")))
		if left := each.output(t, "get", "/etcdctl-check-datascale/", "--prefix", "--keys-only"); left != "(0)" {
			t.Errorf("%s left the keys %q", each.path, left)
		}
	}
	if outputs[0] != outputs[1] || outputs[2] != outputs[1] || !strings.HasSuffix(outputs[1], "(0)") {
		t.Errorf("cleatctl with etcd\n%s\netcdctl with etcd\n%s\ncleatctl with cleatd\n%s", outputs[0], outputs[1], outputs[2])
	}
}

// The measured values may differ. etcdctl's check takes a minute, so it runs with
// -long-leases only.
func TestCheckPerf_SameOutputAsEtcdctl(t *testing.T) {
	t.Parallel()
	both := startBoth(t)["etcd"]
	ours, theirs := both[0], both[1]
	checks := map[*cli][]string{ours: {"check", "perf", "--auto-compact", "--duration=2s"}}
	if *longLeases {
		checks = map[*cli][]string{ours: {"check", "perf", "--auto-compact"}, theirs: {"check", "perf", "--auto-compact"}}
	}
	for each, line := range checks {
		h := each.start(t, line...)
		code := h.Wait()
		out := strings.TrimPrefix(maskMeasurements(h.stdout.String()), "Compacting with X\nCompacted with X\n")
		found := perfResult.FindStringSubmatch(out)
		if found == nil || (found[4] == "PASS") != (code == 0) {
			t.Errorf("%s: exit code %d: %s", each.path, code, out)
		}
	}
}
