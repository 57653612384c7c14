// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// writeDropIns returns the path of a settings file with these files in its conf.d.
func writeDropIns(t *testing.T, main string, files map[string]string) (path, dir string) {
	t.Helper()
	path = writeConfig(t, main)
	dir = filepath.Join(filepath.Dir(path), "conf.d")
	err := os.Mkdir(dir, 0o700)
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	return path, dir
}

func TestDropIns_LaterSourceOverrides(t *testing.T) {
	path, _ := writeDropIns(t, "name = 'main'\nmax-txn-ops = 1\nlog-level = 'warn'\njoin = ['a:1']\n", map[string]string{
		"10-a.toml": "name = 'ten'\nmax-txn-ops = 2\njoin = ['b:1']\nadvertise = 'ten'",
		"9-b.toml":  "name = 'nine'",
		"9-c.toml":  "",
	})
	c, err := Load(path, []string{"CLEATD_ADVERTISE=variable"}, nil)
	if err != nil || c.Name != "nine" || c.MaxTxnOps != 2 || c.LogLevel.String() != "WARN" ||
		!slices.Equal(c.Join, []string{"b:1"}) || c.Advertise != "variable" {
		t.Errorf("%v: %+v", err, c)
	}
}

func TestDropIns_AreValidatedTogether(t *testing.T) {
	path, _ := writeDropIns(t, "key-file = '/k'\nmax-txn-ops = 0", map[string]string{"a.toml": "cert-file = '/c'\nmax-txn-ops = 1"})
	if _, err := Load(path, nil, nil); err != nil {
		t.Error(err)
	}
}

func TestDropIns_AsWindowsSavesThem(t *testing.T) {
	path, _ := writeDropIns(t, "", map[string]string{
		"notepad.toml":    "\ufeffname = 'a'\r\nmax-txn-ops = 7\r\n",
		"powershell.toml": "\xff\xfe" + strings.Join(strings.Split("advertise = 'b'\r\n", ""), "\x00") + "\x00",
	})
	if c, err := Load(path, nil, nil); err != nil || c.Name != "a" || c.MaxTxnOps != 7 || c.Advertise != "b" {
		t.Errorf("%v: %+v", err, c)
	}
}

func TestDropIns_OtherFilesAreNotRead(t *testing.T) {
	misnamed := []string{"A.TOML", "a", "a.conf", "a.toml.txt"}
	files := map[string]string{}
	for _, name := range append(misnamed, "a.toml~", "#a.toml#", ".#a.toml", ".a.toml.swp", "._a.toml", ".ansible_tmp1a.toml",
		"a.toml.dpkg-old", "a.toml.dpkg-dist", "a.toml.rpmnew", "a.toml.rpmsave", "a.toml.disabled", ".keep") {
		files[name] = "invalid"
	}
	path, dir := writeDropIns(t, "", files)
	if _, err := Load(path, nil, nil); err != nil {
		t.Error(err)
	}
	for i, name := range misnamed {
		misnamed[i] = filepath.Join(dir, name)
	}
	if got := MisnamedFiles(path); !slices.Equal(got, misnamed) {
		t.Errorf("misnamed: %q, want %q", got, misnamed)
	}
}

func TestDropIns_ProblemsNameFileAndLine(t *testing.T) {
	path, dir := writeDropIns(t, "max-txn-ops = 1", map[string]string{
		"a.toml": "\nnmae = 'a'",
		"b.toml": "name = 'a'\n\nname = 'b'",
		"c.toml": "\n\n\nmax-txn-ops = 0",
	})
	_, err := Load(path, nil, nil)
	problems, _ := errors.AsType[Problems](err)
	var sources []string
	for _, p := range problems {
		sources = append(sources, strings.TrimPrefix(p.Source, dir))
	}
	if !slices.Equal(sources, []string{"/a.toml:2", "/b.toml:3", "/c.toml:4"}) || !strings.Contains(err.Error(), "--config "+path) {
		t.Errorf("%q: %v", sources, err)
	}
}

func TestDropIns_UnreadableSourceIsAnError(t *testing.T) {
	for name, c := range map[string]struct {
		harm func(path, dir string) error
		want string
	}{
		"the main file is missing": {func(path, _ string) error { return os.Remove(path) }, "cleatd.toml: no such file"},
		"a drop-in is a directory": {func(_, dir string) error { return os.Mkdir(dir+"/a.toml", 0o700) }, "a.toml: is a directory"},
		"a drop-in is a dangling link": {
			func(_, dir string) error { return os.Symlink("none", dir+"/a.toml") }, "a.toml: no such file",
		},
		"conf.d is a file": {
			func(path, dir string) error { return errors.Join(os.Remove(dir), os.Link(path, dir)) }, "conf.d: not a directory",
		},
		"conf.d is a dangling link": {
			func(_, dir string) error { return errors.Join(os.Remove(dir), os.Symlink("none", dir)) }, "conf.d: no such file",
		},
	} {
		path, dir := writeDropIns(t, "", nil)
		if err := c.harm(path, dir); err != nil {
			t.Fatal(err)
		}
		if _, err := Load(path, nil, nil); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

func TestDropIns_NeedASettingsFile(t *testing.T) {
	path, _ := writeDropIns(t, "", map[string]string{"a.toml": "invalid", "b": ""})
	t.Chdir(filepath.Dir(path))
	if _, err := Load("", nil, nil); err != nil || MisnamedFiles("") != nil {
		t.Errorf("%v, misnamed: %q", err, MisnamedFiles(""))
	}
}

func TestSocketPath_FromTheLastDropIn(t *testing.T) {
	path, _ := writeDropIns(t, "socket = '/main'", map[string]string{
		"a.toml": "socket = '/a'", "b.toml": "socket = '/b'\nname =", "c.toml": "name = 'c'",
	})
	if got := SocketPath(path, nil, nil); got != "/b" {
		t.Errorf("%q, want /b", got)
	}
}
