// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"os"
	"strings"
	"unicode"
)

// checkNewName refuses a new name of a user, role, certificate or file with a quote or a
// line break around it. A word processor makes “bob” of "bob", whose quotes the shell would
// have removed, and Windows' cmd.exe does not remove single quotes. The name of something
// that exists is not checked.
func checkNewName(name string) error {
	plain := strings.TrimFunc(name, func(r rune) bool {
		return unicode.In(r, unicode.Pi, unicode.Pf, unicode.Cf) || strings.ContainsRune("„‚", r) || unicode.IsSpace(r)
	})
	if plain == name && len(name) > 2 && strings.ContainsRune(`'"`+"`", rune(name[0])) && name[0] == name[len(name)-1] {
		plain = name[1 : len(name)-1]
	}
	if plain == name {
		return nil
	}
	extra := []rune(strings.Replace(name, plain, "", 1))[0]
	return usageErrorf("the name %q has the character %q (%U) around it: write %s", name, extra, extra, plain)
}

// checkNewPath is checkNewName for a file or directory, unless it exists.
func checkNewPath(path string) error {
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	return checkNewName(path)
}
