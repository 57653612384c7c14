// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
)

// Index is the YAML file at the root of a tree. It has the tree's prefix and origin, and
// the keys that cannot be files on every system. So file names need no escapes.
const Index = ".cleat.yaml"

const (
	maxFileName = 255
	maxPath     = 768 // macOS allows 1,024 bytes, with the tree's own path
)

var (
	// ignored matches hidden files, and what editors, merges and file managers leave behind.
	ignored = regexp.MustCompile(`(?i)^(\..*|.*~|#.*#|.*\.(bak|orig|rej|swp)|thumbs\.db|desktop\.ini)$`)
	// reserved matches what Windows refuses, or takes for a device or a short name.
	reserved = regexp.MustCompile(`(?i)[<>:"\\|?*]|[. ]$|~\d|^(con|conin\$|conout\$|prn|aux|nul|(com|lpt)[\d¹²³]) *(\.|$)`)
)

// WriteTree writes a file for each key, which only the user can read, and returns how many
// keys are in the [Index] instead. The directory must be new or have only ignored files,
// such as .git: nothing is overwritten or deleted. It calls progress after each file.
func (f *File) WriteTree(dir string, progress func()) (indexed int, err error) {
	index, files, size := *f, []Entry(nil), 0
	index.Entries = nil
	for i, fits := range fitTree(f.Entries) {
		if entry := f.Entries[i]; fits {
			files, size = append(files, entry), size+len(entry.Value)
		} else {
			index.Entries = append(index.Entries, entry)
		}
	}
	text := index.YAML()
	if size+len(text) > MaxBytes {
		return 0, ErrTooLarge
	}
	root, err := openEmpty(dir)
	if err != nil {
		return 0, err
	}
	defer root.Close()
	// ReadTree refuses an empty index, and thus an interrupted export.
	for _, entry := range append([]Entry{{Name: Index}}, files...) {
		if err := create(root, entry); err != nil {
			return 0, fmt.Errorf("%s is incomplete: %w", dir, err)
		}
		progress()
	}
	return len(index.Entries), root.WriteFile(Index, text, 0o600)
}

func openEmpty(dir string) (*os.Root, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	present, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, each := range present {
		if each.Name() == Index || !ignored.MatchString(each.Name()) {
			return nil, fmt.Errorf("%s already contains %q: use a new or empty directory", dir, each.Name())
		}
	}
	return os.OpenRoot(dir)
}

func create(root *os.Root, entry Entry) error {
	if err := root.MkdirAll(path.Dir(entry.Name), 0o700); err != nil {
		return err
	}
	file, err := root.OpenFile(entry.Name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(entry.Value)
	return errors.Join(err, file.Close())
}

// fitTree reports which entries can be files. It goes backwards, so that the directory of
// a/b takes precedence over the file a.
func fitTree(entries []Entry) []bool {
	fits := make([]bool, len(entries))
	taken := map[string]string{} // paths by their folded form; a directory's ends with a slash
	for i := len(entries) - 1; i >= 0; i-- {
		fits[i] = portable(entries[i].Name) && claim(taken, entries[i].Name)
	}
	return fits
}

func claim(taken map[string]string, name string) bool {
	end := 0
	for part := range strings.SplitAfterSeq(name, "/") {
		end += len(part)
		folded := cases.Fold().String(strings.ToUpper(strings.TrimSuffix(name[:end], "/")))
		if other, ok := taken[folded]; ok && other != name[:end] {
			return false
		}
		taken[folded] = name[:end]
	}
	return true
}

func portable(name string) bool {
	if len(name) > maxPath || !utf8.ValidString(name) || strings.ContainsFunc(name, invisible) || !norm.NFC.IsNormalString(name) {
		return false
	}
	for part := range strings.SplitSeq(name, "/") {
		if part == "" || len(part) > maxFileName || ignored.MatchString(part) || reserved.MatchString(part) {
			return false
		}
	}
	return true
}

// ReadTree reads a directory, with or without an [Index], and returns the paths that it
// ignored. It refuses symbolic links, which could copy any of the user's files to the store.
func ReadTree(dir string) (f *File, skipped []string, err error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, nil, err
	}
	defer root.Close()
	t := treeReader{root: root, file: new(File)}
	if err := fs.WalkDir(root.FS(), ".", t.visit); err != nil {
		return nil, nil, fmt.Errorf("read %s: %w", dir, err)
	}
	f = t.file
	if !t.indexed && len(t.entries) == 0 {
		return nil, t.skipped, fmt.Errorf("%s has no files: check that it is the right directory, and that it is mounted or checked out", dir)
	}
	f.Entries = append(f.Entries, t.entries...)
	if len(f.Entries) > MaxKeys {
		return nil, nil, fmt.Errorf("read %s: %w", dir, ErrTooLarge)
	}
	f.sort()
	for i := 1; i < len(f.Entries); i++ {
		if name := f.Entries[i].Name; name == f.Entries[i-1].Name {
			return nil, nil, fmt.Errorf("%q is both a file and a key in %s: remove one", name, filepath.Join(dir, Index))
		}
	}
	return f, t.skipped, nil
}

type treeReader struct {
	root    *os.Root
	file    *File // from the index
	indexed bool
	entries []Entry
	skipped []string
	size    int64
}

func (t *treeReader) visit(name string, entry fs.DirEntry, err error) error {
	switch {
	case err != nil || name == ".":
		return err
	case name != Index && ignored.MatchString(entry.Name()):
		if !strings.HasPrefix(entry.Name(), ".git") {
			t.skipped = append(t.skipped, name)
		}
		if entry.IsDir() {
			return fs.SkipDir
		}
		return nil
	case entry.IsDir() && name != Index:
		return nil
	case !entry.Type().IsRegular():
		return fmt.Errorf("%q is a symbolic link or another special file: replace it with a regular file", name)
	}
	info, err := entry.Info()
	if err != nil {
		return err
	}
	t.size += info.Size()
	if t.size > MaxBytes || len(t.entries) > MaxKeys {
		return ErrTooLarge
	}
	data, err := t.root.ReadFile(name)
	if err != nil {
		return err
	}
	if name == Index {
		t.indexed = true
		t.file, err = Parse(Index, data)
		return err
	}
	t.entries = append(t.entries, Entry{name, data})
	return nil
}
