// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

var checkout = os.DirFS("../..")

func TestReference_IsCurrent(t *testing.T) {
	pages, err := referencePages(checkout)
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range pages {
		if got, err := fs.ReadFile(checkout, path); !bytes.Equal(got, want) {
			t.Errorf("%s is stale (read error: %v): run go generate ./tools/manual", path, err)
		}
	}
}

// The list of released metrics comes from a scrape, so it reveals a declaration that
// findMetrics misses or misreads.
func TestMetrics_MatchThoseOfARunningMember(t *testing.T) {
	metrics, err := findMetrics(checkout)
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]string{}
	for _, m := range metrics {
		found[m.name] = strings.Join(append([]string{m.kind}, m.labels...), " ")
	}
	released, err := fs.ReadFile(checkout, "test/released/testdata/metrics.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(released)) {
		name, want, _ := strings.Cut(strings.TrimSpace(line), " = ")
		if metricName.MatchString(name) && found[name] != want {
			t.Errorf("%s is %q in the source and %q in a scrape; metrics.go says how to declare it", name, found[name], want)
		}
	}
}

func TestServices_MatchTheirDescriptors(t *testing.T) {
	services, err := findServices(checkout)
	if err != nil {
		t.Fatal(err)
	}
	var got, want []string
	for _, s := range services {
		for _, m := range s.methods {
			got = append(got, s.name+"."+m.name)
		}
	}
	protoregistry.GlobalFiles.RangeFilesByPackage("cleat.admin.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			s := file.Services().Get(i)
			for j := range s.Methods().Len() {
				want = append(want, string(s.Name()+"."+s.Methods().Get(j).Name()))
			}
		}
		return true
	})
	slices.Sort(got)
	slices.Sort(want)
	if len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("methods in the .proto files:\n%v\nin the descriptors:\n%v", got, want)
	}
}

func TestMarkdown_EscapesTextButNotExamples(t *testing.T) {
	var m markdown
	m.words("Matches *.DOMAIN\nand <name>.\n\nExample:\n  get a* <b\n\n    more\n\nDone.")
	m.table([]string{"A"}, [][]string{{"x|y"}})
	want := "Matches \\*.DOMAIN and \\<name>.\n\nExample:\n\n```\nget a* <b\n\n  more\n```\n\nDone.\n\n| A |\n|---|\n| x\\|y |\n"
	if got := string(m.bytes()); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
