// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// publish puts the tables of a partial run into the bench.md in dir, each with its own
// date and versions. It leaves the ratios and results alone: a partial run has only some
// of their rows.
func (r *report) publish(dir string) error {
	if r.Quick {
		return errors.New("the results of -quick are too rough to publish; measure without it")
	}
	published, err := os.ReadFile(filepath.Join(dir, "bench.md"))
	if err != nil {
		return fmt.Errorf("publish: %w", err)
	}
	page := string(published)
	for _, t := range r.separateTables() {
		if len(t.rows) > 0 {
			t.note += "\n\n" + r.origin()
			page = replaceSection(page, t)
		}
	}
	return writeFile(dir, "bench.md", page)
}

// replaceSection appends the table if the page has no section with its title.
func replaceSection(page string, t table) string {
	before, rest, _ := strings.Cut(page, "\n## "+t.title+"\n")
	if next := strings.Index(rest, "\n## "); next >= 0 {
		return before + t.markdown() + rest[next:]
	}
	return before + t.markdown()
}
