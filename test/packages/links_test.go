// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	codeBlock   = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	inlineCode  = regexp.MustCompile("`[^`\n]*`")
	link        = regexp.MustCompile(`\]\(([^):]+)\)`) // without a scheme
	heading     = regexp.MustCompile(`(?m)^#+ (.*)`)
	punctuation = regexp.MustCompile(`[^\pL\pN _-]`)
)

// The rpm has the same pages as the deb: TestPackages_HoldTheirFiles.
func TestDocs_HaveNoDeadLinks(t *testing.T) {
	archives, err := filepath.Glob(filepath.Join(dist, "cleatctl_*_linux_*.tar.gz"))
	if err != nil || len(archives) == 0 {
		t.Fatalf("no archive in dist (%v): make packages", err)
	}
	archive := t.TempDir()
	runCommand(t, "tar", "-C", archive, "--strip-components=1", "-xf", archives[0])
	for name, root := range map[string]string{"archive": archive, "deb": filepath.Join(unpackedDeb(t), "usr/share/doc/cleat")} {
		links := 0
		err := filepath.WalkDir(root, func(page string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(page) != ".md" {
				return err
			}
			for _, m := range link.FindAllStringSubmatch(inlineCode.ReplaceAllString(prose(t, page), ""), -1) {
				links++
				if !resolves(t, page, m[1]) {
					t.Errorf("%s: %s links to %s", name, strings.TrimPrefix(page, root+"/"), m[1])
				}
			}
			return nil
		})
		if err != nil || links < 20 {
			t.Errorf("%s: %d links, %v", name, links, err)
		}
	}
}

func prose(t *testing.T, page string) string {
	t.Helper()
	return codeBlock.ReplaceAllString(readFile(t, page), "")
}

// resolves reports whether the file and the heading of a link on a page exist.
func resolves(t *testing.T, page, target string) bool {
	t.Helper()
	file, anchor, _ := strings.Cut(target, "#")
	if file != "" {
		page = filepath.Join(filepath.Dir(page), file)
	}
	if _, err := os.Stat(page); err != nil || anchor == "" || filepath.Ext(page) != ".md" {
		return err == nil
	}
	for _, m := range heading.FindAllStringSubmatch(prose(t, page), -1) {
		if strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") == anchor {
			return true
		}
	}
	return false
}
