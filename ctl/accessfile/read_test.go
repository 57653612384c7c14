// SPDX-License-Identifier: Apache-2.0

package accessfile

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/keyfile"
)

const team = `authentication: true
users:
  root:
    roles: [root]
  shop:
    roles: [shop]
roles:
  shop:
    permissions:
      - {allow: readwrite, prefix: /shop/}
      - {allow: read, from: a, to: c}
      - {allow: write, key: k}
      - {allow: read, from: x}
    rate: {writes: 500, bytes: 5MB}
quotas:
  /shop/: 1GB
`

func mustRead(t testing.TB, text string) *File {
	t.Helper()
	f, err := Read("f", strings.NewReader(text))
	if err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	return f
}

func wantMistake(t *testing.T, text string, err error, want string) {
	t.Helper()
	if _, is := errors.AsType[*keyfile.Error](err); !is || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("%.200q: %v, want %s", text, err, want)
	}
}

func TestRead_GivesTheRangesOfEtcd(t *testing.T) {
	f := mustRead(t, team)
	want := Role{[]Permission{{"/shop/", "/shop0", 2}, {"a", "c", 0}, {"k", "", 1}, {"x", "\x00", 0}}, Rate{500, 5e6}}
	if !f.Roles["shop"].equal(want) || f.Quotas["/shop/"] != 1e9 ||
		!f.Enabled() || !f.IsAdmin(Root) || f.IsAdmin("shop") {
		t.Errorf("got %+v", f)
	}
	if got := string(mustRead(t, string(f.JSON())).YAML()); got != team {
		t.Errorf("through JSON:\n%s", got)
	}
}

func TestRead_AcceptsAWholeNumberThatWasAFloat(t *testing.T) {
	if rate := mustRead(t, `{"roles": {"r": {"rate": {"writes": 500.0}}}}`).Roles["r"].Rate; rate.Writes != 500 {
		t.Errorf("got %v", rate)
	}
}

func TestRead_NamesTheLineOfAMistake(t *testing.T) {
	permission := func(text string) string { return "roles:\n  r:\n    permissions:\n      - " + text }
	many := func(head, line string) string {
		for i := range 1001 {
			head += fmt.Sprintf(line, i)
		}
		return head
	}
	for _, tc := range [][2]string{
		{"", "f:1: the file is empty"},
		{"# nothing\n", "f:1: the file is empty"},
		{"[]", "f:1: an access file needs the fields"},
		{"users: {}\nuser: {}", `f:2: unknown field "user"`},
		{"prefix: /app/\nkeys: {}", `f:1: unknown field "prefix"`},
		{"users: {}\nusers: {}", `f:2: duplicate field "users"`},
		{"authentication: yes", `f:1: authentication is "yes"`},
		{"authentication:", "f:1: authentication is missing"},
		{"users:", `f:1: "users" needs indented lines`},
		{"users:\n  a:", `f:2: user "a" needs the field roles, or {}`},
		{"users:\n  a:\n    roles:", `f:3: "roles" needs a list`},
		{"users:\n  a: {roles: r}", `f:2: "roles" needs a list`},
		{"users:\n  a: {roles: [r, r]}", `f:2: user "a" has the role "r" twice`},
		{"users:\n  a: {}\n  'a': {}", `f:3: duplicate user "a", first in line 2`},
		{"users:\n  '': {}", "f:2: a user needs a name"},
		{"users:\n  “a”: {}", `f:2: the name "“a”" has the character`},
		{"users:\n  a:\n    password: secret", "f:3: an access file has no passwords"},
		{"users:\n  a: &x {}\n  b: *x", "f:3: unsupported anchor or alias"},
		{`{"quotas": {"a": 1},` + "\n" + `"base64_quotas": {"YQ==": 1}}`, `f:2: duplicate quota "a", first in line 1`},
		{"roles:\n  !!binary /w==: {}", `f:2: the name of role "\xff" is not UTF-8`},
		{"{\"users\": {\"a\": {\n\"role\": []}}}", `f:2: unknown field "role"`},
		{"roles:\n  root:\n    permissions: [{allow: read, key: k}]", "f:3: the role root permits everything"},
		{permission("{prefix: /a/}"), `f:4: a permission needs "allow"`},
		{permission("{allow: all, prefix: /a/}"), `f:4: allow is "all"`},
		{permission("{allow: [read, write], prefix: /a/}"), "f:4: allow is one value"},
		{permission("{allow: read}"), "f:4: a permission needs one range"},
		{permission("{allow: read, prefix: a, key: a}"), "f:4: a permission needs one range"},
		{permission("{allow: read, prefix: a, to: b}"), "f:4: a permission needs one range"},
		{permission("{allow: read, prefix: }"), "f:4: prefix is missing"},
		{permission(`{allow: read, key: ""}`), "f:4: a key is not empty"},
		{permission("{allow: read, from: b, to: b}"), `f:4: the range from "b" to "b" has no key`},
		{permission(`{allow: read, from: b, to: "\0"}`), "f:4: the range from"},
		{permission("{allow: read, prefix: a}\n      - {allow: write, from: a, to: b}"),
			"f:5: duplicate range, first in line 4"},
		{"roles:\n  r:\n    rate: {}", `f:3: a rate needs "writes" or "bytes"`},
		{"roles:\n  r:\n    rate: {writes: 0}", "f:3: writes must be positive"},
		{"roles:\n  r:\n    rate: {writes: 5KB}", `f:3: "5KB" is not a whole number`},
		{"roles:\n  r:\n    rate: {writes: 1.000}", `f:3: "1.000" is not a whole number`},
		{"quotas:\n  /a/: 2G", `f:2: "2G" may mean two sizes`},
		{"quotas:\n  /a/: 99999999999999999999", "f:2: 99999999999999999999 is out of range"},
		{"quotas:\n  '': 1GB", "f:2: a quota needs a prefix"},
		{many("quotas:", "\n  /%d/: 1GB"), "f:1002: at most 1000 prefixes"},
		{many("roles:", "\n  r%d: {rate: {writes: 1}}"), "f:1002: at most 1000 roles"},
	} {
		_, err := Read("f", strings.NewReader(tc[0]))
		wantMistake(t, tc[0], err, tc[1])
	}
}

func TestOf_NormalizesWhatEtcdMayHaveStored(t *testing.T) {
	stored := func(kind int32, key, end string) *admin.AccessPermission {
		return &admin.AccessPermission{Type: kind, Key: []byte(key), RangeEnd: []byte(end)}
	}
	f := Of(&admin.ReadAccessResponse{Roles: []*admin.AccessRole{
		{Name: "old", Permissions: []*admin.AccessPermission{
			stored(0, "", "\x00"), stored(2, "", ""), stored(0, "a", "c"), stored(0, "a", ""), stored(1, "a", "c"),
			stored(0, "a", ""), stored(2, "c", "b"), stored(7, "d", ""),
		}},
		{Name: "root", Permissions: []*admin.AccessPermission{stored(0, "a", "")}},
	}})
	const want = `authentication: false
roles:
  old:
    permissions:
      - {allow: read, prefix: ""}
      - {allow: read, key: a}
      - {allow: readwrite, from: a, to: c}
  root: {}
`
	if got := string(f.YAML()); got != want {
		t.Errorf("got\n%s", got)
	}
	if p, err := mustRead(t, want).Plan(f, true); err != nil || len(p.Changes) > 0 {
		t.Errorf("the export differs: %+v, %v", p, err)
	}
}

// FuzzRead checks that whatever is accepted round-trips through both syntaxes.
func FuzzRead(f *testing.F) {
	f.Add(team)
	f.Add(string(mustRead(f, team).JSON()))
	f.Add("users:\n  a: {roles: [\"a,b\", 'no']}\nquotas: {\"\\0\\n\": 7, !!binary /w==: 1}")
	f.Fuzz(func(t *testing.T, text string) {
		file, err := Read("f", strings.NewReader(text))
		if err != nil || file.Len() == 0 {
			return
		}
		for _, written := range [][]byte{file.YAML(), file.JSON()} {
			if again := mustRead(t, string(written)); !bytes.Equal(again.JSON(), file.JSON()) {
				t.Fatalf("%s has become %s", file.JSON(), again.JSON())
			}
		}
	})
}
