// SPDX-License-Identifier: Apache-2.0

//go:build integration

package upgrade

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// record is a command and what it answered when the data were written.
type record struct{ line, response string }

func readRecords(t *testing.T, path string) (records []record) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for each := range strings.SplitSeq("\n"+string(text), "\n$ ") {
		if line, response, is := strings.Cut(each, "\n"); is && line != "" {
			records = append(records, record{line, response})
		}
	}
	if len(records) < 20 {
		t.Fatalf("%s has %d records", path, len(records))
	}
	return records
}

// passing are fields that differ from one start, or one request, to the next.
var passing = []string{"header", "cluster_id", "member_id", "revision", "raft_term", "ttl", "Endpoint", "peerURLs", "clientURLs"}

// How long the CA's records are kept: certificates and tokens after their end,
// audit records after their time.
const (
	certificatesKept = 7 * 24 * time.Hour
	tokensKept       = 24 * time.Hour
	auditKept        = 90 * 24 * time.Hour
)

// entries takes a response apart, so that records which were added since do not
// count. It leaves out what is no longer kept at a moment.
func entries(t *testing.T, response string, now time.Time) (all []string) {
	t.Helper()
	for line := range strings.Lines(response) {
		var read any
		decoder := json.NewDecoder(strings.NewReader(line))
		decoder.UseNumber()
		if err := decoder.Decode(&read); err != nil {
			t.Fatalf("%v in %q", err, line)
		}
		if list, is := read.([]any); is {
			for _, each := range list {
				all = append(all, entry(each, now)...)
			}
			continue
		}
		object := read.(map[string]any)
		for _, name := range []string{"certificates", "tokens", "leases"} {
			if list, is := object[name].([]any); is {
				for _, each := range list {
					all = append(all, entry(each, now)...)
				}
				object = nil
			}
		}
		if object != nil {
			all = append(all, entry(object, now)...)
		}
	}
	return all
}

func entry(value any, now time.Time) []string {
	removePassing(value)
	object := value.(map[string]any)
	for field, kept := range map[string]time.Duration{"time": auditKept, "expires": tokensKept, "not_after": certificatesKept} {
		text, _ := object[field].(string)
		end, err := time.Parse(time.RFC3339Nano, text)
		_, audited := object["act"]
		if err == nil && (field == "time" || !audited) && now.After(end.Add(kept-time.Hour)) {
			return nil
		}
	}
	text, _ := json.Marshal(object) // it was read from JSON
	return []string{string(text)}
}

func removePassing(value any) {
	switch value := value.(type) {
	case map[string]any:
		for _, name := range passing {
			delete(value, name)
		}
		for _, field := range value {
			removePassing(field)
		}
	case []any:
		for _, each := range value {
			removePassing(each)
		}
	}
}

// compare asks the member what was asked when its data were written. Lines that
// begin with one of except are left out.
func (h *host) compare(t *testing.T, records []record, except ...string) {
	t.Helper()
	now := time.Now().Add(h.shift)
	for _, r := range records {
		if slices.ContainsFunc(except, func(begin string) bool { return strings.HasPrefix(r.line, begin) }) {
			continue
		}
		response, err := h.ctl(strings.Fields(r.line)...)
		if err != nil {
			t.Errorf("cleatctl %s: %v", r.line, err)
			continue
		}
		present := entries(t, response, time.Time{})
		for _, want := range entries(t, r.response, now) {
			if !slices.Contains(present, want) {
				t.Errorf("cleatctl %s: want\n%s\nin\n%s", r.line, want, strings.Join(present, "\n"))
			}
		}
	}
}
