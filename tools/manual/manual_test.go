// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/daemon/settings"
)

var anyBuild = build{"1.2.3~dev.4.gabc", "abcdef", time.Unix(1767225600, 0).UTC()}

func TestSettings_EachHasAnExplanation(t *testing.T) {
	var names []string
	for _, s := range settings.All() {
		names = append(names, s.Name)
		if notes[s.Name] == "" {
			t.Errorf("tools/manual/settings.go has no note on %s", s.Name)
		}
	}
	for name := range notes {
		if !slices.Contains(names, name) {
			t.Errorf("tools/manual/settings.go has a note on %s, which is not a setting", name)
		}
	}
}

// The file shows the real defaults: with all lines uncommented, the daemon has the
// same settings as without a file.
func TestConfigurationFile_HoldsEveryDefault(t *testing.T) {
	t.Setenv("STATE_DIRECTORY", "")
	text := configFile()
	for _, s := range settings.All() {
		if n := strings.Count(text, "\n#"+s.Name+" = "); n != 1 {
			t.Errorf("%s is in the file %d times", s.Name, n)
		}
	}
	for line := range strings.SplitSeq(text, "\n") {
		if len(line) > 80 || line != "" && line[0] != '#' {
			t.Errorf("a line is too long or not a comment: %q", line)
		}
	}
	want := settings.Default()
	uncommented := regexp.MustCompile(`(?m)^#([a-z-]+ = )`).ReplaceAllString(text, "$1")
	uncommented = strings.Replace(uncommented, `name = ""`, `name = "`+want.Name+`"`, 1) // the host's
	path := filepath.Join(t.TempDir(), "cleatd.toml")
	if err := os.WriteFile(path, []byte(uncommented), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := settings.Load(path, nil, nil); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("all lines uncommented: %v\n%+v\nwant\n%+v", err, got, want)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := settings.Load(path, nil, nil); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("unchanged file: %v\n%+v", err, got)
	}
}

// written returns all pages by file name.
func written(t *testing.T) map[string]string {
	t.Helper()
	pages, err := allPages(anyBuild)
	if err != nil {
		t.Fatal(err)
	}
	texts := map[string]string{}
	for _, p := range pages {
		name := p.name + "." + string(rune('0'+p.section))
		if texts[name] != "" {
			t.Errorf("%s is written twice", name)
		}
		texts[name] = p.roff(anyBuild)
	}
	return texts
}

func TestPages_EachCommandHasOneWithItsFlags(t *testing.T) {
	pages := written(t)
	var look func(above string, commands []*cli.Command)
	look = func(above string, commands []*cli.Command) {
		for _, c := range commands {
			if c.Hidden || c.Name == "help" {
				continue
			}
			name := above + "-" + c.Name
			page := pages[name+".1"]
			if page == "" {
				t.Errorf("there is no %s(1)", name)
			}
			for _, f := range c.VisibleFlags() {
				if want := `\fB` + literal("--"+f.Names()[0]) + `\fR`; !strings.Contains(page, want) && len(f.Names()[0]) > 1 {
					t.Errorf("%s(1) does not describe --%s", name, f.Names()[0])
				}
			}
			look(name, c.Subcommands)
		}
	}
	look("cleatctl", ctl.App().Commands)
	for _, name := range []string{"cleatctl.1", "cleatctl-put.1", "cleatctl-member-add.1", "cleatd.8", "cleatd-recover.8", "cleatd-restore.8", "cleatd.toml.5"} {
		if pages[name] == "" {
			t.Errorf("there is no %s", name)
		}
	}
	for _, s := range settings.All() {
		if !strings.Contains(pages["cleatd.8"], literal("--"+s.Name)) || !strings.Contains(pages["cleatd.toml.5"], bold(s.Name)) {
			t.Errorf("cleatd(8) or cleatd.toml(5) does not describe %s", s.Name)
		}
	}
}

// Pages refer only to pages that exist.
func TestPages_ReferToExistingPages(t *testing.T) {
	pages := written(t)
	reference := regexp.MustCompile(`(?m)^\.BR (\S+) \(([158])\)`)
	for name, text := range pages {
		for _, m := range reference.FindAllStringSubmatch(text, -1) {
			if other := strings.ReplaceAll(m[1], `\-`, "-") + "." + m[2]; pages[other] == "" {
				t.Errorf("%s refers to %s, which does not exist", name, other)
			}
		}
	}
}

func TestPages_AreReproducible(t *testing.T) {
	one, two := t.TempDir(), t.TempDir()
	for _, dir := range []string{one, two} {
		if err := write(dir, anyBuild); err != nil {
			t.Fatal(err)
		}
	}
	count := 0
	err := filepath.Walk(one, func(path string, info os.FileInfo, err error) error {
		if err != nil || info.IsDir() {
			return err
		}
		count++
		a, _ := os.ReadFile(path)
		b, err := os.ReadFile(filepath.Join(two, strings.TrimPrefix(path, one)))
		if string(a) != string(b) {
			t.Errorf("%s differs", path)
		}
		return err
	})
	if err != nil || count < 40 {
		t.Errorf("%d files, %v", count, err)
	}
}
