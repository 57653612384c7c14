// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestIdentityDir_IsOneDirForEachUser(t *testing.T) {
	seen := map[string]string{}
	for _, user := range []string{"web", ".", "..", "../x", "a/b", "a%2Fb", "a b", "%2E", ".hidden", "über", strings.Repeat("/", 64)} {
		dir := identityDir("/d", user)
		if filepath.Dir(dir) != "/d/"+usersDir || strings.HasPrefix(filepath.Base(dir), ".") || len(filepath.Base(dir)) > 255 {
			t.Errorf("%q is stored in %s", user, dir)
		}
		if other, taken := seen[dir]; taken {
			t.Errorf("%q and %q are stored in %s", user, other, dir)
		}
		seen[dir] = user
	}
}

func TestState_RulesAreReplacedAtTheirPlace(t *testing.T) {
	s := state{}.with(Rule{Who: "@a", User: "x"}).with(Rule{Who: "@b", User: "y"}).with(Rule{Who: "@a", User: "z", Namespace: "n/"})
	if want := []Rule{{"@a", "z", "n/"}, {"@b", "y", ""}}; !reflect.DeepEqual(s.Rules, want) {
		t.Errorf("rules %v, want %v", s.Rules, want)
	}
	if left := s.without("@a"); !reflect.DeepEqual(left.Rules, []Rule{{"@b", "y", ""}}) || len(s.Rules) != 2 {
		t.Errorf("left %v of %v", left, s)
	}
}

func FuzzState(f *testing.F) {
	f.Add(`{"format":1,"cluster_id":"c1","rules":[{"who":"root","user":"web"}]}`)
	f.Add(`{"format":2}`)
	f.Add(`{`)
	f.Fuzz(func(t *testing.T, text string) {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, stateFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := readState(dir)
		if err != nil {
			if !errors.Is(err, ErrState) {
				t.Errorf("%v, want ErrState", err)
			}
			return
		}
		if err := s.write(dir); err != nil {
			t.Fatal(err)
		}
		if again, err := readState(dir); err != nil || !reflect.DeepEqual(again, s) {
			t.Errorf("%+v is read back as %+v, %v", s, again, err)
		}
	})
}
