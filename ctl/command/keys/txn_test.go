// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/ctl/cmdline"
)

func TestTxn_ParsesConditions(t *testing.T) {
	for _, c := range []struct {
		line     string
		target   pb.Compare_CompareTarget
		relation pb.Compare_CompareResult
		number   int64
	}{
		{`mod("k") > "0"`, pb.Compare_MOD, pb.Compare_GREATER, 0},
		{`m("k") = "7"`, pb.Compare_MOD, pb.Compare_EQUAL, 7},
		{`create("k")<"9"`, pb.Compare_CREATE, pb.Compare_LESS, 9},
		{`c("k") != "1"`, pb.Compare_CREATE, pb.Compare_NOT_EQUAL, 1},
		{`version("k") = "2"`, pb.Compare_VERSION, pb.Compare_EQUAL, 2},
		{`ver("k") = "2"`, pb.Compare_VERSION, pb.Compare_EQUAL, 2},
		{`lease("k") = "1f"`, pb.Compare_LEASE, pb.Compare_EQUAL, 31},
	} {
		got, err := parseCondition(c.line)
		compare := got.GetCompare()
		number := compare.GetModRevision() + compare.GetCreateRevision() + compare.GetVersion() + compare.GetLease()
		if err != nil || string(compare.GetKey()) != "k" || compare.GetTarget() != c.target || compare.GetResult() != c.relation || number != c.number {
			t.Errorf("%s: got %v, %v", c.line, compare, err)
		}
	}
	got, err := parseCondition(`value("a \"key\"") != "x y"`)
	compare := got.GetCompare()
	if err != nil || string(compare.GetKey()) != `a "key"` || string(compare.GetValue()) != "x y" {
		t.Errorf("got %v, %v", compare, err)
	}
	for _, line := range []string{`mod`, `mod("k") 0`, `mod("k" > "0"`, `mod("k") ~ "0"`, `mod("k") == "0"`, `mod("k") > 0`, `mod("k") > "x"`, `size("k") > "0"`, `mod(k) > "0"`, `mod("k") > "0" x`, `lease("k") = "zz"`, `(`, ``} {
		if got, err := parseCondition(line); err == nil {
			t.Errorf("%s: got %v, want an error", line, got)
		}
	}
}

func FuzzParseCondition(f *testing.F) {
	f.Add(`mod("k") > "0"`)
	f.Add(`value("k") != "\xff"`)
	f.Fuzz(func(_ *testing.T, line string) {
		_, _ = parseCondition(line)
		_, _ = cmdline.SplitWords(line)
	})
}
