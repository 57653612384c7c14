// SPDX-License-Identifier: Apache-2.0

package transcript

import (
	"reflect"
	"strings"
	"testing"
)

// fenced lets a test write a page in a raw string.
func fenced(page string) string { return strings.ReplaceAll(page, "~~~", "```") }

var example = fenced(`# Title

~~~sh
make deb
~~~

1. A step in a list:

   ~~~sh on=db1,db2:2 given=start/cluster type=yes retry
   cleatctl status
     --json
   ~~~

   ~~~text output numbers-vary
   ok
   ~~~
`)

func TestParse_ReturnsTheStepsWithTheirOutput(t *testing.T) {
	steps, err := Parse(example)
	want := []Step{{
		Line:     9,
		Language: "sh",
		Text:     "cleatctl status\n  --json\n",
		On:       []string{"db1", "db2:2"},
		Given:    []string{"start/cluster"},
		Type:     []string{"yes"},
		Retry:    true,
		Outputs:  []Output{{Line: 14, Text: "ok\n", NumbersVary: true}},
	}}
	if err != nil || !reflect.DeepEqual(steps, want) {
		t.Errorf("got %+v, %v\nwant %+v", steps, err, want)
	}
}

func TestParse_ReadsWhereTextGoes(t *testing.T) {
	steps, err := Parse(fenced("~~~ini on=a edit=cleatd\nx\n~~~\n~~~sh on=a prints=TOKEN\ny\n~~~\n"))
	if err != nil || steps[0].Edit != "cleatd" || steps[1].Prints != "TOKEN" {
		t.Errorf("got %+v, %v", steps, err)
	}
}

func TestParse_SplitsAConsoleBlock(t *testing.T) {
	steps, err := Parse(fenced("~~~console on=a\n$ one\n1\n$ two\n2\n~~~\n"))
	if err != nil || steps[0].Text != "one\ntwo\n" || steps[0].Outputs[0].Text != "1\n2\n" {
		t.Errorf("got %+v, %v", steps, err)
	}
}

func TestParse_RefusesWhatWouldNotBeChecked(t *testing.T) {
	for name, page := range map[string]string{
		"an output without a step":         "~~~text output\nok\n~~~\n",
		"the output of an untested block":  "~~~sh on=a\nx\n~~~\n~~~sh\ny\n~~~\n~~~text output\nok\n~~~\n",
		"the output of events":             "~~~lab\nboot a\n~~~\n~~~text output\nok\n~~~\n",
		"an output without a language":     "~~~sh on=a\nx\n~~~\n~~~output\nok\n~~~\n",
		"a running step that fails":        "~~~sh on=a running fails\nx\n~~~\n",
		"a running step that asks":         "~~~sh on=a running type=yes\nx\n~~~\n",
		"a misspelled output":              "~~~sh on=a\nx\n~~~\n~~~text ouput\nok\n~~~\n",
		"a misspelled option of an output": "~~~sh on=a\nx\n~~~\n~~~text output vary\nok\n~~~\n",
		"a step without a machine":         "~~~sh retry\nx\n~~~\n",
		"a block that is not closed":       "~~~sh on=a\nx\n",
	} {
		if _, err := Parse(fenced(page)); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(example, "ok\r\n")
	f.Fuzz(func(_ *testing.T, page, printed string) {
		steps, _ := Parse(page) // only a panic fails
		for _, step := range steps {
			for _, output := range step.Outputs {
				output.Match(printed)
			}
		}
	})
}
