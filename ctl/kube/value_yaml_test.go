// SPDX-License-Identifier: Apache-2.0

package kube

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

const sampleJSON = `{"z":123456789012345678901234567890,"a":[{"b":"no","c":[[1.0,null],{}]},[]],"t":{"010":"x\n\n y\n","e":"\u001b\u202e"}}`

func TestYAML(t *testing.T) {
	const want = `z: 123456789012345678901234567890
a:
- b: "no"
  c:
  - - 1.0
    - null
  - {}
- []
t:
  "010": |
    x

     y
  e: "\x1b\u202e"
`
	if got, err := YAML([]byte(sampleJSON)); string(got) != want {
		t.Errorf("got %s, %v", got, err)
	}
	for _, bad := range []string{"", "{", "1 2", "\"\xff\"", strings.Repeat("[", 201) + strings.Repeat("]", 201)} {
		if _, err := YAML([]byte(bad)); err == nil {
			t.Errorf("accepted %q", bad)
		}
	}
}

func TestYAML_KeepsRandomText(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	parts := append(strings.Fields(`a b e m x 0 1 . - -- --- : # ' " \ | > ~ << ? , / null é 😀`), " ", "\n", "\n", "\t", "\r", "\u0085", "\u2028")
	for range 3000 {
		var text string
		for range random.IntN(9) {
			text += parts[random.IntN(len(parts))]
		}
		checkYAML(t, appendJSON(nil, text))
		checkYAML(t, appendJSON(nil, []any{text}))
		checkYAML(t, appendJSON(nil, object{{text, []any{text, object{{text, text}}}}}))
	}
}

func FuzzYAML(f *testing.F) {
	f.Add([]byte(sampleJSON))
	f.Add([]byte(`[{"` + strings.Repeat("k", 1100) + `":["a\nb"]}]`))
	f.Fuzz(func(t *testing.T, text []byte) {
		if isJSON(text) {
			checkYAML(t, text)
		}
	})
}

// checkYAML has a YAML library read the output.
func checkYAML(t *testing.T, text []byte) {
	t.Helper()
	out, err := YAML(text)
	var document yaml.Node
	if err == nil {
		err = yaml.Unmarshal(out, &document)
	}
	want, _ := parseJSON(text) // YAML has reported the error
	if err != nil || !isPrintable(string(out), "\t\n") || !equal(document.Content[0], want) {
		t.Fatalf("%s: %v\n%s", text, err, out)
	}
}

func equal(node *yaml.Node, value any) bool {
	kind, children := yaml.SequenceNode, []any(nil)
	switch v := value.(type) {
	case object:
		kind = yaml.MappingNode
		for _, p := range v {
			children = append(children, p.name, p.value)
		}
	case []any:
		children = v
	case string:
		return node.Tag == "!!str" && node.Value == v
	default:
		text, err := json.Marshal(v)
		return err == nil && node.Style == 0 && node.Value == string(text)
	}
	return node.Kind == kind && slices.EqualFunc(node.Content, children, equal)
}
