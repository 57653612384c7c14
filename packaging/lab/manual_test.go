// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// essentialPages are those that a newcomer follows first, and those that an operator needs in
// an emergency. make test-all follows them, and make lab all pages.
var essentialPages = []string{
	"../../README.md",
	"../../docs/start/install.md",
	"../../docs/start/single-member.md",
	"../../docs/start/cluster.md",
	"../../docs/start/unattended.md",
	"../../docs/operate/authentication.md",
	"../../docs/operate/backup.md",
	"../../docs/operate/restore.md",
	"../../docs/operate/recover.md",
}

// TestManual_EssentialPages types the commands of each page on new machines, and compares
// their output with the page. Package transcript describes how a page marks them.
func TestManual_EssentialPages(t *testing.T) {
	for _, page := range essentialPages {
		if len(stepsOf(t, page)) == 0 {
			t.Errorf("%s has no steps", page)
		}
		followPage(t, page)
	}
}

func TestManual_OtherPages(t *testing.T) {
	pages, err := filepath.Glob("../../docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, page := range pages {
		if !slices.Contains(essentialPages, page) && len(stepsOf(t, page)) > 0 {
			followPage(t, page)
		}
	}
}

func followPage(t *testing.T, page string) {
	t.Run(strings.TrimSuffix(filepath.Base(page), ".md"), func(t *testing.T) { newReader(t).follow(page) })
}
