// SPDX-License-Identifier: Apache-2.0

package transcript

import "testing"

func TestMatch_MasksOnlyWhatVaries(t *testing.T) {
	for _, c := range []struct {
		output  Output
		printed string
		want    bool
	}{
		{Output{Text: "foo  bar\n\nbaz\n"}, "foo bar\r\n\x1b[1mbaz\x1b[0m\r\n", true},
		{Output{Text: "done\n"}, "10 %\r50 %\rdone\r\n", true},
		{Output{Text: `{"a":[{},{}],…,"c":1}`}, `{"a":[{}, {}], "b":2, "c":1}`, true},
		{Output{Text: "foo\n"}, "foo\nbar\n", false},
		{Output{Text: "foo\nbar\n"}, "foo\n", false},
		{Output{Text: ""}, "foo\n", false},
		{Output{Text: "foo\n…\nend\n"}, "foo\na\nb\nend\n", true},
		{Output{Text: "saved … to x\n"}, "saved a b to x\n", true},
		{Output{Text: "saved … to x\n"}, "saved a\nb to x\n", false},
		{Output{Text: "member 8211f1d0f64f3269\n"}, "member 91bc3c398fb3c14\n", true},
		{Output{Text: "member 8211f1d0f64f3269\n"}, "member db1\n", false},
		{Output{Text: "2027-01-04 14:03:21 for 3s\n"}, "2030-12-31 09:00:00 for 1m20s\n", true},
		{Output{Text: "0.1.0 has 12 kB\n"}, "0.1.0~dev.12.g9580263 has 1.5 MB\n", true},
		{Output{Text: "0.1.0, up\n"}, "0.1.0~dev.2967.g9580263.dirty, up\n", true},
		{Output{Text: "0.1.0, up\n"}, "0.1.0+dev.5.g594981f, up\n", true},
		{Output{Text: "0.1.0, up\n"}, "0.1.0~dev, up\n", true},
		{Output{Text: "0.1.0, up\n"}, "0.1.0.dirty, up\n", true},
		{Output{Text: "10.0.0.1:2380\n"}, "10.0.0.2:2380\n", false},
		{Output{Text: "3 keys\n"}, "4 keys\n", false},
		{Output{Text: "3 keys\n", NumbersVary: true}, "4 keys\n", true},
		{Output{Text: "db1 at 10.0.0.1\n", NumbersVary: true}, "db2 at 10.0.0.1\n", false},
		{Output{Text: "at 10.0.0.1:2380\n", NumbersVary: true}, "at 10.0.0.1:2379\n", false},
		{Output{Text: "from 10.0.0.5:41234\n", NumbersVary: true}, "from 10.0.0.5:50112\n", true},
		{Output{Text: "term 2\n/app/port\n9090\n", NumbersVary: true}, "term 3\n/app/port\n9090\n", true},
		{Output{Text: "term 2\n/app/port\n9090\n", NumbersVary: true}, "term 2\n/app/port\n7070\n", false},
		{Output{Text: "db1 leader\n"}, "db1 voter\n", false},
		{Output{Text: "db1 leader\n", LeaderVaries: true}, "db1 voter\n", true},
		{Output{Text: "db1 leader\n", LeaderVaries: true}, "db1 learner\n", false},
	} {
		if _, got := c.output.Match(c.printed); got != c.want {
			t.Errorf("%+v matches %q: %v, want %v", c.output, c.printed, got, c.want)
		}
	}
}

func TestValues_CarryFromAnOutputToACommand(t *testing.T) {
	output := Output{Text: "lease 694d77aa9e38260f\njoin --token cleat1.… host\n"}
	values, ok := output.Match("lease 32695410dcc0ca06\njoin --token cleat1.a.b host\n")
	got := values.Fill("x cleat1.… --lease=694d77aa9e38260f")
	if want := "x cleat1.a.b --lease=32695410dcc0ca06"; !ok || got != want {
		t.Errorf("got %q, %v; want %q", got, ok, want)
	}
}
