// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/cleatd/cleat/internal/usertext"
)

var (
	envBare     = regexp.MustCompile(`^[\w./:@%+,=-]*$`)
	envFileName = regexp.MustCompile(`(?i)\.env$|^\.env\.`)
	envEscaper  = strings.NewReplacer("\r", `\r`, `"`, `\"`, `\`, `\\`, `$`, `\$`, "`", "\\`")

	validVariable = regexp.MustCompile(`^[A-Za-z_]\w*$`)
	punctuation   = regexp.MustCompile(`[[:punct:] ]`)
)

// IsEnvFile reports whether a path has the name of a .env file, such as prod.env or .env.local.
func IsEnvFile(path string) bool {
	extension := strings.ToLower(filepath.Ext(path))
	return envFileName.MatchString(filepath.Base(path)) &&
		extension != ".yaml" && extension != ".yml" && extension != ".json"
}

// IsVariable reports whether a name is valid for an environment variable.
func IsVariable(name string) bool { return validVariable.MatchString(name) }

func variableOf(name string) string {
	return strings.ToUpper(punctuation.ReplaceAllString(strings.TrimPrefix(name, "/"), "_"))
}

// Variable is a key as an environment variable.
type Variable struct{ Key, Name, Value string }

// Variables returns the entries with names such as DB_HOST for db/host, each after envPrefix.
// It fails if a key cannot be a variable, or two keys would be the same one.
func (f *File) Variables(envPrefix string) ([]Variable, error) {
	var variables []Variable
	keys := map[string]string{}
	for _, entry := range f.Entries {
		v := Variable{f.Prefix + entry.Name, envPrefix + variableOf(entry.Name), string(entry.Value)}
		switch {
		case v.Name == envPrefix && v.Value == "":
			continue // some tools mark a directory in this way
		case !IsVariable(v.Name):
			return nil, fmt.Errorf("key %q gives the invalid variable name %q: "+
				"rename it, or use a shorter prefix if the name is empty or begins with a digit", v.Key, v.Name)
		case keys[v.Name] != "":
			return nil, fmt.Errorf("keys %q and %q both set %s: rename one", keys[v.Name], v.Key, v.Name)
		case strings.Contains(v.Value, "\x00"):
			return nil, fmt.Errorf("the value of %q has a NUL byte, which a variable cannot hold: "+
				"store it in base64", v.Key)
		}
		keys[v.Name], variables = v.Key, append(variables, v)
	}
	return variables, nil
}

// Env returns the [File.Variables] as a .env file, from which a shell runs nothing.
func (f *File) Env() ([]byte, error) {
	variables, err := f.Variables("")
	var out []byte
	for _, v := range variables {
		switch {
		case !utf8.ValidString(v.Value):
			return nil, fmt.Errorf("the value of %q is binary: export it as YAML", v.Key)
		case strings.ContainsAny(v.Value, "'\r"):
			v.Value = `"` + envEscaper.Replace(v.Value) + `"`
		case !envBare.MatchString(v.Value):
			v.Value = "'" + v.Value + "'"
		}
		out = fmt.Appendf(out, "%s=%s\n", v.Name, v.Value)
	}
	return out, err
}

// MatchVariables gives the variables of a .env file the names of the stored keys that they
// stand for, so that DB_HOST changes db/host. Other variables stay as they are.
func (f *File) MatchVariables(stored *File) error {
	exact, names := map[string]bool{}, map[string][]string{}
	for _, entry := range f.Entries {
		exact[entry.Name] = false
	}
	for _, entry := range stored.Entries {
		if _, listed := exact[entry.Name]; listed {
			exact[entry.Name] = true
		} else {
			names[variableOf(entry.Name)] = append(names[variableOf(entry.Name)], entry.Name)
		}
	}
	for i, entry := range f.Entries {
		switch matches := names[variableOf(entry.Name)]; {
		case exact[entry.Name] || len(matches) == 0:
		case len(matches) > 1:
			return fmt.Errorf("%s stands for both %q and %q: rename one of these keys",
				entry.Name, stored.Prefix+matches[0], stored.Prefix+matches[1])
		default:
			f.Entries[i].Name = matches[0]
			delete(names, variableOf(entry.Name))
		}
	}
	f.sort()
	return nil
}

func parseEnv(data []byte) (*File, error) {
	b := builder{file: File{Foreign: true, IsEnv: true}}
	for a, err := range usertext.Assignments(string(data)) {
		if syntax, ok := errors.AsType[*usertext.SyntaxError](err); ok {
			return nil, ErrorAt(syntax.Line, "%s", syntax.Reason)
		}
		if err := b.add(a.Name, a.Value, a.Line); err != nil {
			return nil, err
		}
	}
	if len(b.file.Entries) == 0 {
		return nil, ErrorAt(1, "the file is empty")
	}
	return b.finish(), nil
}
