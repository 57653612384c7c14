// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"errors"
	"runtime"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

func TestRead_RefusesTooManyKeysBeforeParsing(t *testing.T) {
	const n = maxValues + 2
	for name, text := range map[string]string{
		"an export":            "keys:\n" + strings.Repeat("  a: 1\n", n),
		"a nested mapping":     "a:\n b:\n" + strings.Repeat("  c:\n", n),
		"a list":               "a:\n" + strings.Repeat("- 1\n", n),
		"a list in brackets":   "a: &anchor [" + strings.Repeat("1,", n) + "]",
		"a list after a block": "- a: |\n   it's\n  b: [" + strings.Repeat("1,", n) + "]",
		"old line ends":        strings.Repeat("a: 1\r", n),
		"JSON":                 "[" + strings.Repeat("1,", n) + "1]",
		"deep JSON":            "[" + strings.Repeat("[[[[[[[[[[1]]]]]]]]]],", n/2) + "1]",
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := Read("f", strings.NewReader(text), false)
		runtime.ReadMemStats(&after)
		if allocated := int(after.TotalAlloc - before.TotalAlloc); !errors.Is(err, ErrTooLarge) || allocated > 8*len(text) {
			t.Errorf("%s: %v, after allocating %d bytes for a text of %d", name, err, allocated, len(text))
		}
	}
}

func countValues(text []byte) int {
	c := census{rest: text, entry: -1}
	for len(c.rest) > 0 {
		c.next()
	}
	return c.values + 1
}

func countLeaves(n *yaml.Node) (count int) {
	for i, child := range n.Content {
		if n.Kind != yaml.MappingNode || i%2 == 1 {
			count += countLeaves(child)
		}
	}
	return max(count, 1)
}

var censusTexts = []string{
	"a: 1\nb:\n  c: 2\n  d:\ne: 3\n",
	"a:\n- 1\n- b: 2\n  c: 3\n- - 4\n  - 5\nd:\n  - 6\n",
	"a: |\n  b: [1, 2]\n\n  - \"\nc: >- # it's\r\n  d: 1\r\ne: 2\n",
	"a: 1, 2, it's [3, 4]\n  [5, \"6\nb: 7 # c: [1, 2]\nd: 8\n",
	"a: \"b, \\\" c:\n  d: e\"\n'f: ''x': '[1, 2]'\ng: 1\n",
	"---\n&x a: &y [1, {b: 2, c: [3, 4]}, \"5, 6\"] # 7, 8\nd: !!str '1, 2'\ne: *y\n",
	"keys:\n  ? long\n  : 1\n  ? longer\n  : |\n    a: 1\n    b: 2\n  c: !!binary YQ==\n",
	`{"a":"1,2","b":{"c":[1,2,{}],"d":"\\"},"e":null}`,
}

func TestCensus_CountsValuesAndNotTheirText(t *testing.T) {
	for _, text := range censusTexts {
		var document yaml.Node
		if err := yaml.Unmarshal([]byte(text), &document); err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		if got, want := countValues([]byte(text)), countLeaves(&document); got != want {
			t.Errorf("%q: got %d, want %d", text, got, want)
		}
	}
}

// Whatever its names and values are, an export within the limit must be readable.
func FuzzCensus(f *testing.F) {
	for _, text := range censusTexts {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		countValues([]byte(text)) // must not panic
		file := fileOf(map[string]string{"a" + text: text, text: "", strings.Repeat("z", maxImplicitKey) + text: text})
		for _, exported := range [][]byte{file.YAML(), file.JSON()} {
			if got, want := countValues(exported), countValues(fileOf(nil).YAML())-1+len(file.Entries); got < want || got > want+1 { // an empty "keys" is a value
				t.Errorf("%q: got %d, want %d", exported, got, want)
			}
		}
	})
}
