// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"unicode/utf8"
)

// The dialects of .env files agree on this much:
//
//	# a comment
//	export A=text # a comment      "export" is optional
//	B='any text, also lines'
//	C="the escapes \n \r \t \" \\ \$ \`"
//
// They disagree on $NAME, which stays as it was typed.
var (
	envAssignment = regexp.MustCompile(`^[ \t]*(?:export[ \t]+)?([A-Za-z_][\w.-]*)[ \t]*=`)
	envQuoted     = regexp.MustCompile(`(?s)^[ \t]*('[^']*'|"(?:[^"\\]|\\.)*")`)
	envComment    = regexp.MustCompile(`[ \t]#`)
	envBare       = regexp.MustCompile(`^[\w./:@%+,=-]*$`)
	envFileName   = regexp.MustCompile(`(?i)\.env$|^\.env\.`)

	envUnescaper = strings.NewReplacer(`\n`, "\n", `\r`, "\r", `\t`, "\t", `\"`, `"`, `\\`, `\`, `\$`, `$`, "\\`", "`", "\\\n", "")
	envEscaper   = strings.NewReplacer("\r", `\r`, `"`, `\"`, `\`, `\\`, `$`, `\$`, "`", "\\`")

	validVariable = regexp.MustCompile(`^[A-Za-z_]\w*$`)
	punctuation   = regexp.MustCompile(`[[:punct:] ]`)
)

// IsEnvFile reports whether a path has the name of a .env file, such as prod.env or .env.local.
func IsEnvFile(path string) bool {
	extension := strings.ToLower(filepath.Ext(path))
	return envFileName.MatchString(filepath.Base(path)) && extension != ".yaml" && extension != ".yml" && extension != ".json"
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
			return nil, fmt.Errorf("key %q gives the invalid variable name %q: rename it, or use a shorter prefix if the name is empty or begins with a digit", v.Key, v.Name)
		case keys[v.Name] != "":
			return nil, fmt.Errorf("keys %q and %q both set %s: rename one", keys[v.Name], v.Key, v.Name)
		case strings.Contains(v.Value, "\x00"):
			return nil, fmt.Errorf("the value of %q has a NUL byte, which a variable cannot hold: store it in base64", v.Key)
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
			return fmt.Errorf("%s stands for both %q and %q: rename one of these keys", entry.Name, stored.Prefix+matches[0], stored.Prefix+matches[1])
		default:
			f.Entries[i].Name = matches[0]
			delete(names, variableOf(entry.Name))
		}
	}
	f.sort()
	return nil
}

// beginsWithAssignment recognizes a .env file without its name.
func beginsWithAssignment(data []byte) bool {
	for line := range strings.Lines(string(data)) {
		if !isBlankOrComment(line) {
			return envAssignment.MatchString(line)
		}
	}
	return false
}

func isBlankOrComment(line string) bool {
	line = strings.TrimSpace(line)
	return line == "" || line[0] == '#'
}

func parseEnv(data []byte) (*File, error) {
	b := builder{file: File{Foreign: true, IsEnv: true}}
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(data))
	for number := 1; text != ""; number++ {
		line, rest, _ := strings.Cut(text, "\n")
		if isBlankOrComment(line) {
			text = rest
			continue
		}
		assignment := envAssignment.FindStringSubmatch(line)
		if assignment == nil {
			return nil, errorAt(number, "expected NAME=value: put a value of several lines in quotes, and # before a comment")
		}
		value, rest, err := cutEnvValue(text[len(assignment[0]):], number)
		if err == nil {
			err = b.add(assignment[1], value, number)
		}
		if err != nil {
			return nil, err
		}
		number += strings.Count(strings.TrimSuffix(text[:len(text)-len(rest)], "\n"), "\n")
		text = rest
	}
	if len(b.file.Entries) == 0 {
		return nil, errorAt(1, "the file is empty")
	}
	return b.finish(), nil
}

// cutEnvValue returns the value with which the text begins, and the lines after it.
func cutEnvValue(text string, number int) (value, rest string, err error) {
	if start := strings.TrimLeft(text, " \t"); !strings.HasPrefix(start, `'`) && !strings.HasPrefix(start, `"`) {
		value, rest, _ = strings.Cut(text, "\n")
		return strings.Trim(envComment.Split(value, 2)[0], " \t"), rest, nil
	}
	quoted := envQuoted.FindStringSubmatch(text)
	if quoted == nil {
		return "", "", errorAt(number, "the closing quote is missing")
	}
	after, rest, _ := strings.Cut(text[len(quoted[0]):], "\n")
	if !isBlankOrComment(after) {
		return "", "", errorAt(number, `text follows the closing quote: put the whole value in double quotes, and write \" within it`)
	}
	value = quoted[1][1 : len(quoted[1])-1]
	if quoted[1][0] == '"' {
		value = envUnescaper.Replace(value)
	}
	return value, rest, nil
}
