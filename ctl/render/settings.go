// SPDX-License-Identifier: Apache-2.0

package render

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/usertext"
)

// ReadFolder returns the files that the *.toml files of a directory describe. Files with a
// mistake are missing, and the error has a line for each.
func ReadFolder(dir string) ([]File, error) {
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return nil, fmt.Errorf("%s is not a directory: create it, and in it a file NAME.toml for each file to render", dir)
	}
	entries, err := os.ReadDir(dir) // a glob would hide its error
	failed := []error{err}
	var files []File
	from := map[string]string{} // settings by the file that they describe
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		if filepath.Ext(path) != ".toml" {
			continue
		}
		f, err := ReadSettings(path)
		if err == nil && from[f.Path] != "" {
			err = fmt.Errorf("%s: %s writes %s already: remove one of them", path, from[f.Path], f.Path)
		}
		if err != nil {
			failed = append(failed, err)
			continue
		}
		from[f.Path] = path
		files = append(files, f)
	}
	return files, errors.Join(failed...)
}

// confdNames are what confd calls the settings.
var confdNames = map[string]string{
	"src": "source", "dest": "file", "check_cmd": "check", "reload_cmd": "run", "uid": "owner",
	"gid": `owner = "USER:GROUP"`, "group": `owner = "USER:GROUP"`,
	"template": "source", "destination": "file", "command": "run", "perms": "mode", "user": "owner", // and consul-template
}

const maxSettingsBytes = 64 << 10

// ReadSettings reads the description of one file. Errors name its path.
func ReadSettings(path string) (File, error) {
	raw, err := usertext.ReadFileUpTo(path, maxSettingsBytes)
	if err != nil {
		return File{}, err
	}
	f, err := parseSettings(filepath.Dir(path), usertext.Decode(raw))
	if err != nil {
		return File{}, fmt.Errorf("%s: %w", path, err)
	}
	return f, nil
}

func parseSettings(dir string, raw []byte) (File, error) {
	var given map[string]any
	if err := toml.Unmarshal(raw, &given); err != nil {
		if at := (toml.ParseError{}); errors.As(err, &at) {
			return File{}, fmt.Errorf(`line %d: %s: write each setting as NAME = "VALUE"`, at.Position.Line, at.Message)
		}
		return File{}, err
	}
	f := File{Owner: durable.KeepOwner}
	var source, owner, mode string
	known := map[string]*string{"source": &source, "file": &f.Path, "check": &f.Check, "run": &f.Run, "owner": &owner, "mode": &mode}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		to := known[name]
		if to == nil {
			return File{}, explainUnknown(name, given[name])
		}
		text, err := settingText(name, given[name], raw)
		if err != nil {
			return File{}, err
		}
		*to = text
	}
	if source == "" || f.Path == "" {
		return File{}, errors.New(`source = "TEMPLATE" and file = "FILE" are needed`)
	}
	if !filepath.IsAbs(f.Path) {
		return File{}, fmt.Errorf("file = %q is not an absolute path", f.Path)
	}
	if !filepath.IsAbs(source) {
		source = filepath.Join(dir, source)
	}
	if err := f.SetAccess(owner, mode); err != nil {
		return File{}, err
	}
	parsed, err := ReadTemplate(source)
	if err != nil {
		return File{}, err
	}
	f.Template = parsed
	return f, f.Validate()
}

// octalMode finds the notation of the mode, which the TOML decoder does not report.
var octalMode = regexp.MustCompile(`(?m)^\s*["']?mode["']?\s*=\s*0o`)

// settingText returns a string, or a mode that is one of TOML's octal integers.
func settingText(name string, value any, raw []byte) (string, error) {
	number, isNumber := value.(int64)
	switch text, isText := value.(string); {
	case isText:
		return text, nil
	case isNumber && name == "mode" && octalMode.Match(raw):
		return strconv.FormatInt(number, 8), nil
	case name == "mode": // 420 may mean 0420 or 0644
		return "", errors.New(`the mode is not an octal number: use octal digits in quotes, such as "0640"`)
	case isNumber:
		return "", fmt.Errorf(`%[1]s = %[2]d is not text: write %[1]s = "%[2]d"`, name, number)
	}
	return "", fmt.Errorf(`%[1]s is not text: write %[1]s = "VALUE"`, name)
}

func explainUnknown(name string, value any) error {
	if _, table := value.(map[string]any); table {
		return fmt.Errorf("the settings stand in no table: remove the line [%s]", name)
	}
	if ours := confdNames[name]; ours != "" {
		return fmt.Errorf("unknown setting %q: write %s", name, ours)
	}
	return fmt.Errorf("unknown setting %q: use source, file, check, run, owner and mode", name)
}

// SetAccess sets the owner, USER or USER:GROUP by name or ID, and the mode, an octal
// number. Both are kept if they are empty. Without GROUP, an existing file keeps its group
// and a new one gets the user's.
func (f *File) SetAccess(owner, mode string) error {
	if owner != "" {
		name, group, _ := strings.Cut(owner, ":")
		found, err := lookupOwner(name, group)
		if err != nil {
			return err
		}
		f.Owner, f.keepGroup = found, group == ""
	}
	if mode != "" {
		bits, err := strconv.ParseUint(strings.TrimPrefix(mode, "0o"), 8, 32)
		if err != nil || bits == 0 || bits > 0o777 {
			return fmt.Errorf("the mode %q is not an octal number such as 0640", mode)
		}
		f.Mode = fs.FileMode(bits)
	}
	return nil
}

// lookupOwner accepts IDs without a name, which are common in containers.
func lookupOwner(name, group string) (durable.Owner, error) {
	owner, err := durable.LookupOwner(name)
	if id, idErr := strconv.ParseUint(name, 10, 31); err != nil && idErr == nil {
		owner, err = durable.Owner{UID: int(id), GID: os.Getgid()}, nil
	}
	if err != nil || group == "" {
		return owner, err
	}
	if found, err := user.LookupGroup(group); err == nil {
		group = found.Gid
	}
	id, err := strconv.ParseUint(group, 10, 31)
	if err != nil {
		return owner, fmt.Errorf("group %q does not exist on this machine", group)
	}
	owner.GID = int(id)
	return owner, nil
}
