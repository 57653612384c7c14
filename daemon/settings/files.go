// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// dropInDir is beside the settings file. If that is a symbolic link, it is beside the link.
const dropInDir = "conf.d"

// Files returns the files of a configuration in the order in which they apply: the one at
// path, and then its drop-ins, conf.d/*.toml, in the byte order of their names. There are
// none if path is empty. If conf.d exists and cannot be listed, it returns path and the error.
func Files(path string) ([]string, error) {
	if path == "" {
		return nil, nil
	}
	files, err := listDropInDir(path)
	read := []string{path}
	for _, file := range files {
		if isDropIn(file) {
			read = append(read, file)
		}
	}
	return read, err
}

// MisnamedFiles returns the files in conf.d that are not read, and whose names do not show that
// this is intended. Editors, package managers and people set a file aside by appending to its
// name, as in a.toml~ or a.toml.dpkg-old. Only Notepad appends .txt to one that is meant to apply.
func MisnamedFiles(path string) (misnamed []string) {
	if path == "" {
		return nil
	}
	files, _ := listDropInDir(path) // Load reports it
	for _, file := range files {
		if name := filepath.Base(file); !strings.Contains(name, ".toml") || strings.HasSuffix(name, ".toml.txt") {
			misnamed = append(misnamed, file)
		}
	}
	return misnamed
}

func isDropIn(file string) bool { return filepath.Ext(file) == ".toml" }

// listDropInDir omits hidden files, as a shell's pattern does. They are the locks of editors,
// and the temporary files of tools that write a drop-in.
func listDropInDir(path string) (files []string, err error) {
	dir := filepath.Join(filepath.Dir(path), dropInDir)
	// A dangling link is an error: the member would start without the settings behind it.
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), ".") {
			files = append(files, filepath.Join(dir, entry.Name()))
		}
	}
	return files, nil
}
