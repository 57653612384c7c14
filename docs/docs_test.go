// SPDX-License-Identifier: Apache-2.0

// Package docs has only tests. They check that references to and from the
// Markdown files resolve. tools/manual tests the generated pages.
package docs

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	repository = os.DirFS("..")

	codeBlock   = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	inlineCode  = regexp.MustCompile("`[^`\n]*`")
	link        = regexp.MustCompile(`\]\(([^):]+)\)`) // without a scheme
	heading     = regexp.MustCompile(`(?m)^#+ (.*)`)
	punctuation = regexp.MustCompile(`[^\pL\pN _-]`)
)

func TestLinks_Resolve(t *testing.T) {
	count := 0
	for _, page := range files(t, ".md") {
		if strings.Contains(prose(t, page), `]\(`) {
			t.Errorf("%s has a link in plain text, such as a help text, that was escaped", page)
		}
		for _, target := range links(t, page) {
			count++
			if !resolves(t, target) {
				t.Errorf("%s links to %s, which does not exist", page, target)
			}
		}
	}
	if count < 100 {
		t.Errorf("only %d links were found", count)
	}
}

// Error messages, comments, tests and alerts name pages by their path.
func TestPathsInSources_Resolve(t *testing.T) {
	mention := regexp.MustCompile(`\bdocs/[\w/-]+\.md(#[\w-]+)?`)
	for _, file := range files(t, ".go", ".sh", ".yml", ".yaml", ".patch", ".service", ".socket", "Makefile") {
		for _, target := range mention.FindAllString(read(t, file), -1) {
			if !resolves(t, target) {
				t.Errorf("%s names %s, which does not exist", file, target)
			}
		}
	}
}

func TestIndex_ListsEveryPage(t *testing.T) {
	listed := links(t, "docs/README.md")
	for _, page := range files(t, ".md") {
		if part, _ := path.Match("docs/*/*.md", page); part && path.Dir(page) != "docs/bench" && !slices.Contains(listed, page) {
			t.Errorf("docs/README.md does not list %s", page)
		}
	}
}

func TestAlerts_LinkToTheirRunbooks(t *testing.T) {
	const page = "docs/operate/alerts.md"
	alerts := strings.Split(read(t, "packaging/prometheus/cleat.rules.yml"), "- alert: ")[1:]
	for _, alert := range alerts {
		name, _, _ := strings.Cut(alert, "\n")
		runbook := page + "#" + strings.ToLower(name)
		if !resolves(t, runbook) {
			t.Errorf("%s has no section for %s", page, name)
		}
		if want := `runbook_url: "https://github.com/cleatd/cleat/blob/main/` + runbook + `"`; !strings.Contains(alert, want) {
			t.Errorf("%s lacks the annotation %s", name, want)
		}
	}
	if runbooks := strings.Count(read(t, page), "\n## "); runbooks != len(alerts) {
		t.Errorf("%s has %d runbooks for %d alerts", page, runbooks, len(alerts))
	}
}

func TestInternals_NameExistingTests(t *testing.T) {
	declaration := regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w+)`)
	exists := map[string]bool{}
	for _, file := range files(t, "_test.go") {
		for _, m := range declaration.FindAllStringSubmatch(read(t, file), -1) {
			exists[m[1]] = true
		}
	}
	mention := regexp.MustCompile("`((?:Test|Fuzz)[A-Z]\\w+)`")
	for _, page := range files(t, ".md") {
		for _, m := range mention.FindAllStringSubmatch(read(t, page), -1) {
			if path.Dir(page) == "docs/internals" && !exists[m[1]] {
				t.Errorf("%s names %s, which does not exist", page, m[1])
			}
		}
	}
}

// files returns the files of the repository that have one of the suffixes,
// without build output and test data.
func files(t *testing.T, suffixes ...string) (found []string) {
	t.Helper()
	err := fs.WalkDir(repository, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if d.IsDir() && (d.Name()[0] == '.' || slices.Contains([]string{"dist", "run", "node_modules", "testdata"}, d.Name())) {
			return fs.SkipDir
		}
		if !d.IsDir() && slices.ContainsFunc(suffixes, func(s string) bool { return strings.HasSuffix(name, s) }) {
			found = append(found, name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := fs.ReadFile(repository, file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func prose(t *testing.T, page string) string {
	t.Helper()
	return codeBlock.ReplaceAllString(read(t, page), "")
}

// links returns the targets of a page's relative links, as paths from the root
// of the repository.
func links(t *testing.T, page string) (targets []string) {
	t.Helper()
	for _, m := range link.FindAllStringSubmatch(inlineCode.ReplaceAllString(prose(t, page), ""), -1) {
		if strings.HasPrefix(m[1], "#") {
			targets = append(targets, page+m[1])
		} else {
			targets = append(targets, path.Join(path.Dir(page), m[1]))
		}
	}
	return targets
}

// resolves reports whether the file of a target exists, and the heading after its #.
func resolves(t *testing.T, target string) bool {
	t.Helper()
	file, anchor, _ := strings.Cut(target, "#")
	if _, err := fs.Stat(repository, file); err != nil || anchor == "" || path.Ext(file) != ".md" {
		return err == nil
	}
	return slices.ContainsFunc(heading.FindAllStringSubmatch(prose(t, file), -1), func(m []string) bool {
		return strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") == anchor
	})
}
