// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

const (
	maxDepth = 200
	tooDeep  = "more than 200 levels of nesting, or an alias that contains itself"
)

// flattener turns an application's own YAML or JSON into keys, as Traefik stores it:
//
//	a:
//	  b: [x, y]      a/b/0 and a/b/1
//	  c:             a/c with an empty value, as also for {} and []
type flattener struct {
	builder
	aliased map[*yaml.Node]bool
	merged  int // pairs that merge keys have copied
}

func flatten(root *yaml.Node) (*File, error) {
	switch {
	case root.Kind != yaml.MappingNode && root.Kind != yaml.SequenceNode:
		return nil, ErrorAt(root.Line, `expected YAML with "name: value", JSON, or lines of the form NAME=value`)
	case len(root.Content) == 0:
		return nil, ErrorAt(root.Line, "the file is empty")
	}
	f := flattener{file: File{Foreign: true, lists: map[string]int{}}, aliased: map[*yaml.Node]bool{}}
	f.findAliases(root)
	if err := f.children("", root, 0); err != nil {
		return nil, err
	}
	return f.finish(), nil
}

func (f *flattener) findAliases(n *yaml.Node) {
	f.aliased[n.Alias] = true
	for _, child := range n.Content {
		f.findAliases(child)
	}
}

func (f *flattener) children(parent string, n *yaml.Node, depth int) error {
	if n.Kind == yaml.SequenceNode {
		f.file.lists[parent] = len(n.Content)
		for i, item := range n.Content {
			if err := f.value(parent+strconv.Itoa(i), item, item, depth); err != nil {
				return err
			}
		}
		return nil
	}
	pairs, err := f.pairs(n, depth)
	for _, p := range pairs {
		if err = f.value(parent+p.name, p.key, p.value, depth); err != nil {
			break
		}
	}
	return err
}

// gluedComment is more likely a color or a password than a comment.
var gluedComment = regexp.MustCompile(`^#\S`)

func (f *flattener) value(name string, key, value *yaml.Node, depth int) (err error) {
	n, text := *cmp.Or(value.Alias, value), ""
	if f.aliased[cmp.Or(value.Alias, value)] {
		n.Anchor = "" // an unused one may be the beginning of a password
	}
	switch {
	case depth > maxDepth:
		return ErrorAt(n.Line, tooDeep)
	case n.Kind != yaml.ScalarNode && n.Style&yaml.TaggedStyle != 0:
		return ErrorAt(n.Line, unsupportedTag)
	case len(n.Content) > 0:
		return f.children(name+"/", &n, depth+1)
	case n.Kind == yaml.SequenceNode:
		f.file.lists[name+"/"] = 0
	case n.Kind != yaml.ScalarNode:
	case n.Tag == nullTag:
		text = "null"
	case n.Style != 0 || n.Value != "" || n.Anchor != "" || gluedComment.MatchString(key.LineComment+n.LineComment):
		text, err = Text(&n)
		if err != nil {
			return err
		}
	}
	return f.add(name, text, key.Line)
}

type pair struct {
	name       string
	key, value *yaml.Node
}

// pairs resolves merge keys: a mapping's own names override the merged ones, and an earlier
// merged mapping overrides a later one.
func (f *flattener) pairs(mapping *yaml.Node, depth int) (all []pair, err error) {
	if depth > maxDepth {
		return nil, ErrorAt(mapping.Line, tooDeep)
	}
	var sources []*yaml.Node
	lines := map[string]int{}
	for p := range slices.Chunk(mapping.Content, 2) {
		if list := cmp.Or(p[1].Alias, p[1]); p[0].Tag == "!!merge" && list.Kind == yaml.SequenceNode {
			sources = append(sources, list.Content...)
			continue
		}
		if p[0].Tag == "!!merge" {
			sources = append(sources, p[1])
			continue
		}
		name, err := Text(p[0])
		if err != nil {
			return nil, err
		}
		if lines[name] != 0 {
			return nil, ErrorAt(p[0].Line, duplicateKey, name, lines[name])
		}
		lines[name], all = p[0].Line, append(all, pair{name, p[0], p[1]})
	}
	for _, source := range sources {
		if cmp.Or(source.Alias, source).Kind != yaml.MappingNode {
			return nil, ErrorAt(source.Line, "<< needs a mapping")
		}
		merged, err := f.pairs(cmp.Or(source.Alias, source), depth+1)
		f.merged += 1 + len(merged)
		if err != nil || f.merged > 10*MaxKeys {
			return nil, cmp.Or(err, ErrTooLarge)
		}
		for _, p := range merged {
			if lines[p.name] == 0 {
				lines[p.name], all = p.key.Line, append(all, p)
			}
		}
	}
	return all, nil
}

// IsBeyondList reports whether a name belongs to an element after the last of a list in the file.
func (f *File) IsBeyondList(name string) bool {
	start := 0
	for part := range strings.SplitSeq(name, "/") {
		length, isList := f.lists[name[:start]]
		index, err := strconv.Atoi(part)
		if isList && err == nil && index >= length {
			return true
		}
		start += len(part) + len("/")
	}
	return false
}
