// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"strings"
	"testing"
)

func TestRead_RefusesDumpsByName(t *testing.T) {
	const (
		header = `"header":{"cluster_id":1,"member_id":2,"revision":3,"raft_term":4}`
		kvs    = `[{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"Yg=="}]`
	)
	for _, c := range [][2]string{
		{"get -w json", `{` + header + `,"kvs":` + kvs + `,"count":1}`},
		{"get -w json", `{` + header + `}`},
		{"get -w json", `{"kvs":` + kvs + `}`},
		{"get -w json", kvs},
		{"get -w fields", "\"ClusterID\" : 1\n\"MemberID\" : 2\n\"RaftTerm\" : 4\n\"Key\" : \"a\"\n"},
		{"consul kv export", `[{"key": "a", "flags": 0, "value": "Yg=="}]`},
		{"consul kv export", "- flags: 0\n  key: a\n  value: Yg==\n"},
		{"Consul's HTTP API", `[{"LockIndex":0,"Key":"a","Flags":0,"Value":"Yg==","CreateIndex":1,"ModifyIndex":1}]`},
	} {
		command, text := c[0], c[1]
		if got := read("f", text); !strings.Contains(got, "the output of "+command) {
			t.Errorf("%s: got %s", text, got)
		}
		if _, err := Read("f", strings.NewReader(text), true); err != nil {
			t.Errorf("%s, with nested set: %v", text, err)
		}
	}
}

func TestRead_AcceptsFilesThatResembleDumps(t *testing.T) {
	for text, want := range map[string]string{
		`[{"key": "a", "value": "b"}]`:      "0/key=a|0/value=b",
		"header: {revision: 3}\nkvs: [a]\n": "header/revision=3|kvs/0=a",
	} {
		if got := read("f", text); got != want {
			t.Errorf("%s: got %s", text, got)
		}
	}
}
