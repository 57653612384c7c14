// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

const (
	useExport     = "write the keys with cleatctl export instead"
	convertConsul = `convert it with jq '{keys: map({(.key): {base64: .value}}) | add}'`
)

// dumps are the listings of keys that other commands print. They are valid nested files, but
// flattening one would store its structure, such as kvs/0/key, instead of its keys.
var dumps = []struct {
	paths         string // all of them exist; 0 is the first element of a list
	command, next string
}{
	{"header/cluster_id header/revision", "get -w json", useExport},
	{"kvs/0/key kvs/0/mod_revision", "get -w json", useExport},
	{"0/key 0/mod_revision", "get -w json", useExport},
	{"ClusterID MemberID RaftTerm", "get -w fields", useExport},
	{"0/key 0/flags 0/value", "consul kv export", convertConsul},
	{"0/Key 0/Flags 0/ModifyIndex", "Consul's HTTP API", "use consul kv export, and " + convertConsul},
}

// refuseDump fails if the document is one of the dumps.
func refuseDump(root *yaml.Node) error {
	lacks := func(path string) bool { return !hasPath(root, path) }
	for _, d := range dumps {
		if !slices.ContainsFunc(strings.Fields(d.paths), lacks) {
			return ErrorAt(root.Line, "this is the output of %s, whose fields are not keys: %s", d.command, d.next)
		}
	}
	return nil
}

func hasPath(n *yaml.Node, path string) bool {
	for name := range strings.SplitSeq(path, "/") {
		n = childOf(n, name)
		if n == nil {
			return false
		}
	}
	return true
}

func childOf(n *yaml.Node, name string) *yaml.Node {
	if n.Kind == yaml.SequenceNode && name == "0" && len(n.Content) > 0 {
		return n.Content[0]
	}
	if n.Kind != yaml.MappingNode {
		return nil
	}
	for pair := range slices.Chunk(n.Content, 2) {
		if pair[0].Value == name {
			return pair[1]
		}
	}
	return nil
}
