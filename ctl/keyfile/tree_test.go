// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func treeOf(t *testing.T, f *File) string {
	t.Helper()
	dir := t.TempDir()
	_, err := f.WriteTree(dir, func() {})
	must(t, err)
	return dir
}

func TestTree_RoundTrips(t *testing.T) {
	for seed := range uint64(30) {
		f := randomFile(seed)
		if got, _, err := ReadTree(treeOf(t, f)); dump(got) != dump(f) {
			t.Fatalf("seed %d: got %s, %v\nwant %s", seed, dump(got), err, dump(f))
		}
	}
}

func TestTree_HasOnlyPortableFiles(t *testing.T) {
	keys := map[string]string{}
	for name := range strings.FieldsSeq(`a a/b a/B A/c a//d a/ ../x a/../x /x .git/config GIT~1/config .cleat.yaml b~ nul.txt c: d\e f. é É`) {
		keys[name] = "v"
	}
	dir := treeOf(t, fileOf(keys))
	must(t, os.Remove(filepath.Join(dir, Index)))
	if f, skipped, err := ReadTree(dir); !strings.HasSuffix(dump(f), `[{"a/b" "v"} {"é" "v"}]`) || skipped != nil {
		t.Errorf("%s, skipped %q, %v", dump(f), skipped, err)
	}
}

func TestTree_LeavesUsersFilesAlone(t *testing.T) {
	dir, f := t.TempDir(), fileOf(map[string]string{"a": "v"})
	must(t, os.Mkdir(filepath.Join(dir, ".git"), 0o700))
	for _, name := range []string{".git/HEAD", "a~", ".a.swp"} {
		must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	_, err := f.WriteTree(dir, func() {})
	must(t, err)
	if _, err := fileOf(map[string]string{"a": "other"}).WriteTree(dir, func() {}); err == nil {
		t.Error("a second export succeeded")
	}
	if got, skipped, err := ReadTree(dir); dump(got) != dump(f) || fmt.Sprint(skipped) != "[.a.swp a~]" {
		t.Errorf("%s, skipped %q, %v", dump(got), skipped, err)
	}
}

func TestReadTree_RefusesAnUnfinishedExport(t *testing.T) {
	dir := t.TempDir()
	_, err := fileOf(map[string]string{"a": "v", "b": "v"}).WriteTree(dir, func() {
		if f, _, err := ReadTree(dir); err == nil {
			t.Errorf("read %s", dump(f))
		}
	})
	must(t, err)
}

func TestReadTree_RefusesLinksDuplicatesAndHugeFiles(t *testing.T) {
	for want, spoil := range map[string]func(dir string) error{
		"symbolic link": func(dir string) error { return os.Symlink("a", filepath.Join(dir, "link")) },
		"both a file":   func(dir string) error { return os.WriteFile(filepath.Join(dir, Index), []byte(head), 0o600) },
		"at most":       func(dir string) error { return os.Truncate(filepath.Join(dir, "a"), MaxBytes) },
	} {
		dir := treeOf(t, fileOf(map[string]string{"a": "v"}))
		must(t, spoil(dir))
		if _, _, err := ReadTree(dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %s", err, want)
		}
	}
}
