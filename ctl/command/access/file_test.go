// SPDX-License-Identifier: Apache-2.0

package access

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/cleattest"
	"github.com/cleatd/cleat/ctl/accessfile"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

const shopFile = `authentication: true
users:
  root:
    roles: [root]
  shop:
    roles: [shop]
roles:
  shop:
    permissions:
      - {allow: readwrite, prefix: /shop/}
    rate: {writes: 500, bytes: 5MB}
quotas:
  /shop/: 1GB
`

// accessCluster is a real member, and a file for the commands.
type accessCluster struct {
	*clientv3.Client
	t    *testing.T
	path string
}

func startAccessCluster(t *testing.T) accessCluster {
	return accessCluster{cleattest.Start(t), t, filepath.Join(t.TempDir(), "access.yaml")}
}

// run runs a subcommand of access, with a file unless the text is empty.
func (c accessCluster) run(wantCode int, line, text string) (stdout, stderr string) {
	c.t.Helper()
	words := append(
		[]string{"--endpoints", c.Endpoints()[0], "--command-timeout=1m"}, strings.Fields("access "+line)...)
	if text != "" {
		ctltest.WriteFile(c.t, c.path, text, 0o600)
		words = append(words, c.path)
	}
	code, stdout, stderr := ctltest.Run(c.t, words...)
	if code != wantCode {
		c.t.Fatalf("access %s: exit code %d, want %d: %s%s\n%s", line, code, wantCode, stdout, stderr, text)
	}
	return stdout, stderr
}

func (c accessCluster) prints(line, text, want string) {
	c.t.Helper()
	if got, _ := c.run(cmdline.ExitOK, line, text); got != want {
		c.t.Fatalf("access %s printed\n%s\nwant\n%s", line, got, want)
	}
}

func (c accessCluster) refuses(code int, line, text, want string) {
	c.t.Helper()
	if _, stderr := c.run(code, line, text); !strings.Contains(stderr, want) {
		c.t.Errorf("access %s: %q, want %q", line, stderr, want)
	}
}

func TestAccessApply_ShowsTheChangeAndDetectsDrift(t *testing.T) {
	c := startAccessCluster(t)
	const changes = `changed authentication
  - false
  + true
added user root
  + role: root
added user shop
  + role: shop
added role shop
  + {allow: readwrite, prefix: /shop/}
  + rate: {writes: 500, bytes: 5MB}
added quota /shop/
  + 1GB
4 added, 1 changed, 0 deleted
`
	c.prints("apply --dry-run", shopFile, changes)
	c.prints("apply", shopFile, changes+"Applied at auth revision 2\n")
	c.prints("apply --prune", shopFile, "No changes\n")
	c.prints("diff --exit-code", shopFile, "No changes\n")
	c.prints("export", "", shopFile)

	if _, err := c.UserAdd(t.Context(), "rogue", "secret"); err != nil {
		t.Fatal(err)
	}
	c.refuses(cmdline.ExitFailed, "diff --exit-code", shopFile, "the access differs")
	c.refuses(cmdline.ExitUsage, "diff --exit-code", "user: {}", `access.yaml:1: unknown field "user"`)
	c.refuses(cmdline.ExitOK, "apply", shopFile, `--prune would delete: user "rogue"`)
	c.prints("diff --exit-code --prune=false", shopFile, "No changes\n")
	const deletion = `{"kind":"deleted","type":"user","name":"rogue"}`
	c.prints("diff -w json", shopFile, deletion+"\n")
	c.prints("apply --prune -w json", shopFile,
		`{"added":0,"changed":0,"deleted":1,"changes":[`+deletion+`],"auth_revision":4}`+"\n")
}

func TestAccessApply_LikelyMistakesChangeNothing(t *testing.T) {
	c := startAccessCluster(t)
	c.run(cmdline.ExitOK, "apply", shopFile)
	c.refuses(cmdline.ExitFailed, "apply --prune --yes", "\n", "access.yaml:1: the file is empty")
	c.refuses(cmdline.ExitFailed, "apply --prune --yes", "users: {other: {}}", "would delete the user root")
	c.refuses(cmdline.ExitFailed, "apply --prune", "users: {root: {roles: [root]}}",
		"deletes 3 of 4 users, roles and quotas")
	c.refuses(cmdline.ExitFailed, "apply", "authentication: false", "turns authentication off")
	c.refuses(cmdline.ExitFailed, "apply", `{"quotas": {"/a/*": 1}}`, "not as a pattern")
	c.refuses(cmdline.ExitFailed, "export --out "+c.path, "", "exists and may have edits")
	c.prints("export", "", shopFile)
}

func TestAccessApply_NewUserHasNoPasswordAndKeepsALaterOne(t *testing.T) {
	c := startAccessCluster(t)
	c.run(cmdline.ExitOK, "apply", shopFile)
	if _, err := c.Authenticate(t.Context(), "shop", ""); !errors.Is(err, rpctypes.ErrAuthFailed) {
		t.Errorf("log in with an empty password: %v", err)
	}
	if _, err := c.UserChangePassword(t.Context(), "shop", "secret"); err != nil {
		t.Fatal(err)
	}
	c.run(cmdline.ExitOK, "apply", "users: {shop: {roles: [root]}}")
	if _, err := c.Authenticate(t.Context(), "shop", "secret"); err != nil {
		t.Errorf("log in after a change: %v", err)
	}

	const asShop, demotion = "apply --user shop:secret", "users: {shop: {roles: [shop]}}"
	c.refuses(cmdline.ExitFailed, asShop, demotion, `leaves your user "shop" without the role root`)
	c.run(cmdline.ExitOK, asShop+" --yes", demotion)
	c.refuses(cmdline.ExitFailed, asShop, demotion, "permission denied")
}

// oddTexts are names and keys that YAML or JSON might read as something else.
var oddTexts = []string{
	"a", "b", "/app/", "no", "null", "~", "1.0", "a,b", "a: b", "x:y", " a", "#", "*", "/a/*", "<<",
	"“q”", `"`, "'", "é", "base64",
	"two\nlines", "\x00", "\xff", "a\xff\xff", "\ufeff", "\u2028", `\/`, strings.Repeat("long", 300),
}

// randomAccess returns a valid file, whose users have only its own roles.
func randomAccess(random *rand.Rand) *accessfile.File {
	text := func() string { return oddTexts[random.IntN(len(oddTexts))] }
	size := func() int64 { return []int64{1, 1000, 1 << 20, 5e9, 1<<62 + 1}[random.IntN(5)] }
	f := &accessfile.File{
		Authentication: []*bool{nil, new(true), new(false)}[random.IntN(3)],
		Users:          map[string][]string{}, Roles: map[string]accessfile.Role{}, Quotas: map[string]int64{},
	}
	for range random.IntN(12) {
		role := accessfile.Role{Rate: accessfile.Rate{Writes: random.Int64N(2), Bytes: random.Int64N(2) * size()}}
		keys := slices.Sorted(slices.Values([]string{text(), text(), text()}))
		for _, key := range slices.Compact(keys)[random.IntN(2):] {
			end := []string{"", "\x00", clientv3.GetPrefixRangeEnd(key), key + text()}[random.IntN(4)]
			allow := authpb.Permission_Type(random.IntN(3))
			role.Permissions = append(role.Permissions, accessfile.Permission{Key: key, End: end, Allow: allow})
		}
		f.Roles[strings.ToValidUTF8(text(), "?")] = role
	}
	for range random.IntN(12) {
		roles := slices.Sorted(maps.Keys(f.Roles))
		name := strings.ToValidUTF8(text(), "?")
		f.Users[name] = slices.DeleteFunc(roles, func(string) bool { return random.IntN(3) > 0 })
		f.Quotas[text()] = size()
	}
	f.Users["root"] = []string{"root"}
	return f
}

func TestAccessApply_GivesExactlyTheFile(t *testing.T) {
	c, random := startAccessCluster(t), rand.New(rand.NewPCG(101, 1))
	want := randomAccess(random)
	want.Authentication = new(false)
	c.run(cmdline.ExitOK, "apply --yes", string(want.YAML()))
	for round := range 60 {
		f, prune := randomAccess(random), random.IntN(2) == 0
		if prune {
			want.Users, want.Roles, want.Quotas = f.Users, f.Roles, f.Quotas
		}
		maps.Copy(want.Users, f.Users)
		maps.Copy(want.Roles, f.Roles)
		maps.Copy(want.Quotas, f.Quotas)
		if f.Authentication != nil {
			want.Authentication = f.Authentication
		}
		text, line := string([][]byte{f.YAML(), f.JSON()}[round%2]), fmt.Sprint("apply --yes --prune=", prune)
		c.run(cmdline.ExitOK, line, text)
		c.prints(line, text, "No changes\n")
		for format, exported := range map[string][]byte{"yaml": want.YAML(), "json": want.JSON()} {
			c.prints("export --format "+format, "", string(exported))
			c.prints("diff --exit-code", string(exported), "No changes\n")
		}
	}
}
