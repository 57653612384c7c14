// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"fmt"
	"strings"
	"testing"
)

// exceptions are the intended differences from etcd, each with its reason. A step
// that is marked with one must differ: an exception that is no longer needed fails
// the test and leaves the table.
var exceptions = map[string]string{
	"hash of an older compaction": "HashKV at the revision of a compaction before the last: etcd remembers the hashes of ten compactions until it restarts; " +
		"cleat stores what the last one needs, and refuses older revisions",
	"key changed twice": "the events of a transaction that deletes and puts the same key: etcd reports both changes; " +
		"cleat stores one version of a key at a revision, and reports the last",
	"lease in keys only": "a range of keys only: etcd 3.7 leaves out the lease, unless it sorts by value; cleat returns it as etcd 3.4 does, which Vitess needs",
	"cross-origin requests": "OPTIONS, the Access-Control headers, the Origin of a websocket: etcd's gateway serves web pages of any site; " +
		"cleat's serves none, because a browser would send the user's certificate with their requests",
	"plaintext peer URL":              "MemberAdd with an http URL: etcd accepts it; members of cleat use mutual TLS only, so cleat refuses it as a bad URL",
	"malformed peer URL in an update": "MemberUpdate with a malformed URL: etcd accepts what it refuses in MemberAdd; cleat refuses both",
	"permission granted twice": "a second permission for the same key and range end, when the role has another one that begins with the same key: etcd keeps " +
		"both, so that a right cannot be reduced; cleat replaces the first",
	"inverted range": "a range whose end is before its key, for a user with two permissions of which one includes the key: the range is empty, and whether etcd refuses it " +
		"depends on the shape of its interval tree; cleat checks the first key",
	"client certificate at the gateway": "a request over HTTP with a client certificate and without a token: etcd's gateway calls the server with the server's own certificate, " +
		"so the user is unknown; cleat takes the user from the certificate, as over gRPC",
	leaderlessWrites: "a request that needs a quorum while there is no leader: etcd answers DeadlineExceeded after its own limit of seven seconds, as if the caller's deadline had passed; " +
		"cleat answers that the request timed out, as both do for reads; what needs no quorum cleat answers",
	"requests to a learner": "a learner of etcd serves serializable reads and little else; cleat's forwards to the leader and serves everything",
	"a second learner":      "MemberAdd of a second learner: etcd refuses it unless --max-learners is raised; cleat has no limit",
	"debug variables":       "GET /debug/vars: etcd has raft.status and file_descriptor_limit in addition; cleat uses another raft library, and has metrics for both",
	"downgrade":             "Downgrade to the previous minor version: etcd allows it; cleat has no earlier version of that kind, and refuses it like any other",
	"version":               "GET /version: cleat adds its own version as \"cleat\"",
	"sorted range stream": "RangeStream of more than ten keys with a sort target and no order: etcd sorts each chunk separately and continues after the last key of the chunk, " +
		"so keys are repeated or missing, and with a limit the count is wrong; cleat answers as Range does",
}

// maxDifferences limits how many differences a test prints.
const maxDifferences = 10

// compareWithEtcd runs a scenario against etcd and against each variant of cleatd,
// and fails for every step with another outcome.
func compareWithEtcd(t *testing.T, variants []variant, scenario func(*server)) {
	compareWithFlags(t, variants, nil, scenario)
}

// compareWithFlags is compareWithEtcd with flags for all servers.
func compareWithFlags(t *testing.T, variants []variant, flags []string, scenario func(*server)) {
	t.Parallel()
	want := etcdPlaintext.open(t, flags...)
	scenario(want)
	if len(want.transcript) == 0 {
		t.Fatal("the scenario recorded no steps to compare")
	}
	for _, v := range variants {
		t.Run(v.name, func(t *testing.T) {
			got := v.open(t, flags...)
			scenario(got)
			compareTranscripts(t, got.transcript, want.transcript)
		})
	}
}

// compareWithCertificates compares servers that take the user's name, alice, from
// the client certificate.
func compareWithCertificates(t *testing.T, scenario func(*server)) {
	t.Parallel()
	want, got := etcdTLS.open(t, fastHashing...), cleatTLS.open(t, fastHashing...)
	scenario(want)
	scenario(got)
	compareTranscripts(t, got.transcript, want.transcript)
}

func compareTranscripts(t testing.TB, got, want []entry) {
	t.Helper()
	shown := 0
	for i := range min(len(got), len(want)) {
		if difference := got[i].difference(want[i]); difference != "" {
			shown++
			if shown <= maxDifferences {
				t.Errorf("step %d: %s", i, difference)
			}
		}
	}
	if shown > maxDifferences {
		t.Errorf("%d more steps of %d differ", shown-maxDifferences, len(want))
	}
	if len(got) != len(want) {
		t.Errorf("cleatd has %d steps, etcd %d", len(got), len(want))
	}
}

// difference describes how an entry differs from etcd's. It is empty if the entry is
// as it should be.
func (e entry) difference(want entry) string {
	switch {
	case e.step != want.step:
		return fmt.Sprintf("the scenario took different steps\ncleatd: %s\n  etcd: %s", e.step, want.step)
	case e.exception != "" && e.outcome == want.outcome:
		return fmt.Sprintf("%s\nthe exception %q is no longer needed: both answer %s", e.step, e.exception, e.outcome)
	case e.exception == "" && e.outcome != want.outcome:
		return fmt.Sprintf("%s\ncleatd: %s\n  etcd: %s", e.step, e.outcome, want.outcome)
	}
	return ""
}

func TestComparison_FindsADifference(t *testing.T) {
	same := entry{step: "put", outcome: "done"}
	cases := map[string]struct {
		got, want  entry
		difference string
	}{
		"the same":                        {same, same, ""},
		"another outcome":                 {entry{step: "put", outcome: "refused"}, same, "cleatd: refused"},
		"another step":                    {entry{step: "get", outcome: "done"}, same, "different steps"},
		"another outcome, an exception":   {entry{step: "put", outcome: "refused", exception: "x"}, same, ""},
		"the same, an exception":          {entry{step: "put", outcome: "done", exception: "x"}, same, "no longer needed"},
		"another step, with an exception": {entry{step: "get", outcome: "x", exception: "x"}, same, "different steps"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			got := c.got.difference(c.want)
			if (got == "") != (c.difference == "") || !strings.Contains(got, c.difference) {
				t.Errorf("difference %q, want %q", got, c.difference)
			}
		})
	}
}
