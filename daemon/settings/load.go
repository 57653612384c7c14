// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/BurntSushi/toml"

	"github.com/cleatd/cleat/internal/usertext"
)

// Problem describes an invalid setting.
type Problem struct {
	Source  string // FILE:LINE, a variable or a flag; empty for a default
	Setting string // empty if Source names it
	Text    string // what is wrong, and what to write instead
}

func (p Problem) String() string {
	parts := slices.DeleteFunc([]string{p.Source, p.Setting, p.Text}, func(s string) bool { return s == "" })
	return strings.ReplaceAll(strings.Join(parts, ": "), "\n", " ")
}

// Problems are all problems of a configuration. As an error they show the first.
type Problems []Problem

func (p Problems) Error() string { return p.summary("cleatd check with the same flags and variables") }

func (p Problems) summary(check string) string {
	if len(p) == 1 {
		return p[0].String()
	}
	return fmt.Sprintf("%s (and %d more: run %s to list them)", p[0], len(p)-1, check)
}

// fileProblems name the file in their advice, because cleatd check reads none by default.
type fileProblems struct {
	problems Problems
	path     string
}

func (p fileProblems) Error() string {
	return p.problems.summary("cleatd check --config " + p.path + " with the same flags and variables")
}

func (p fileProblems) Unwrap() error { return p.problems }

func (p *Problems) add(setting string, err error) {
	if err != nil {
		*p = append(*p, Problem{Setting: setting, Text: err.Error()})
	}
}

func (p Problems) ErrorOrNil() error {
	if len(p) == 0 {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrConfig, p)
}

// Load returns the configuration from the defaults, the [Files] of path (none if path
// is empty), CLEATD_* variables and flags. A later source overrides an earlier one.
// Errors wrap ErrConfig and are Problems, except for a transient one of reading a file.
func Load(path string, environ []string, flags map[string]string) (Config, error) {
	l := loader{config: Default(), origins: map[string]origin{}}
	for _, err := range l.files(path) {
		if IsTransient(err) {
			return l.config, fmt.Errorf("configuration file: %v", err)
		}
		l.report("", "", "%v", err)
	}
	l.environ(environ)
	for _, s := range All() {
		if v, given := flags[s.Name]; given {
			l.set(s, v, "flag --"+s.Name, "")
		}
	}
	l.config.CompactionMode, l.config.RaftLog = strings.ToLower(l.config.CompactionMode), strings.ToLower(l.config.RaftLog)
	for _, f := range l.config.problems() {
		if from, given := l.origins[f.Setting]; given {
			f.Source, f.Setting = from.source, from.name
		}
		l.problems = append(l.problems, f)
	}
	if path != "" && len(l.problems) > 0 {
		return l.config, fmt.Errorf("%w: %w", ErrConfig, fileProblems{l.problems, path})
	}
	return l.config, l.problems.ErrorOrNil()
}

type loader struct {
	config   Config
	origins  map[string]origin // by the name of the setting
	problems Problems
}

type origin struct {
	source string // as in Problem
	name   string // the setting's name; empty if source names it
}

func (l *loader) report(source, setting, format string, args ...any) {
	l.problems = append(l.problems, Problem{source, setting, fmt.Sprintf(format, args...)})
}

// set parses a value. A problem names the setting, unless name is empty because
// the source already does.
func (l *loader) set(s Setting, value, source, name string) {
	if err := s.Set(&l.config, value); err != nil {
		l.report(source, name, "%v", err)
		return
	}
	l.origins[s.Name] = origin{source, name}
}

func (l *loader) setList(s Setting, values []any, source, name string) {
	list, is := s.field(&l.config).(*[]string)
	if !is {
		l.report(source, name, "use text or a number, not a list")
		return
	}
	var texts []string
	for i, v := range values {
		text, is := v.(string)
		text = strings.TrimFunc(text, unicode.IsControl)
		if !is || s.joinsElements(text) { // not quoted: it may be a secret key in backup-recipients
			l.report(source, name, "element %d is not text without commas and spaces; use a list such as [\"a\", \"b\"]", i+1)
			return
		}
		if strings.TrimSpace(text) == "" && s.Name == "backup-recipients" { // as from a template with an unset variable
			l.report(source, name, "element %d is empty; use the line age1... that age-keygen -y prints, or [\"none\"] for no encryption", i+1)
			return
		}
		texts = append(texts, text)
	}
	if s.listsPaths() { // joining the elements would lose the commas in them
		*list = slices.DeleteFunc(texts, func(text string) bool { return text == "" })
		l.origins[s.Name] = origin{source, s.Name}
		return
	}
	l.set(s, strings.Join(texts, ","), source, name)
}

// files applies those that it can read, and returns the errors of the others.
func (l *loader) files(path string) (unread []error) {
	files, unlisted := Files(path)
	for _, file := range files {
		raw, err := os.ReadFile(file)
		if err != nil {
			unread = append(unread, err)
			continue
		}
		l.file(file, raw)
	}
	if unlisted != nil {
		unread = append(unread, unlisted)
	}
	return unread
}

func (l *loader) file(path string, raw []byte) {
	raw = usertext.Decode(raw)
	var keys map[string]any
	err := toml.Unmarshal(raw, &keys)
	if err != nil && toml.Unmarshal(withoutCopyMarks(raw), &keys) == nil {
		err = nil
	}
	if err != nil {
		if at, ok := errors.AsType[toml.ParseError](err); ok {
			next := `write each setting as NAME = "VALUE", with straight quotes`
			if !utf8.Valid(raw) || bytes.IndexByte(raw, 0) >= 0 {
				next = "save the file in UTF-8"
			}
			l.report(fmt.Sprintf("%s:%d", path, at.Position.Line), "", "%s; %s", at.Message, next)
			return
		}
		l.report(path, "", "%v", err)
		return
	}
	known := map[string]Setting{}
	for _, s := range All() {
		known[s.Name] = s
	}
	for _, name := range slices.Sorted(maps.Keys(keys)) {
		source := path + lineOf(raw, name)
		s, is := known[name]
		if !is {
			l.report(source, "", "%s", explainUnknown(known, name, keys[name]))
			continue
		}
		switch v := keys[name].(type) {
		case string, int64:
			l.set(s, fmt.Sprint(v), source, name)
		case float64: // 8e9
			l.set(s, strconv.FormatFloat(v, 'f', -1, 64), source, name)
		case []any:
			l.setList(s, v, source, name)
		default:
			l.report(source, name, "use text or a number, not %s", tomlKind(v))
		}
	}
}

var fence = regexp.MustCompile("(?m)^[ \t]*```.*$")

// withoutCopyMarks removes what pasting from a web page or a chat adds to a file:
// non-breaking and zero-width spaces, Markdown fences and CR line endings. Lines
// keep their numbers.
func withoutCopyMarks(raw []byte) []byte {
	text := strings.NewReplacer("\u00a0", " ", "\u200b", "", "\r\n", "\n", "\r", "\n").Replace(string(raw))
	return fence.ReplaceAll([]byte(text), nil)
}

// explainUnknown recognizes a setting in the spelling of other programs, and a TOML
// table header above the settings.
func explainUnknown(known map[string]Setting, name string, value any) string {
	if _, table := value.(map[string]any); table {
		return fmt.Sprintf("unknown table %q; the settings stand in the file without one: remove the line", name)
	}
	if s, is := known[strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(name, "ETCD_"), "_", "-"))]; is {
		return fmt.Sprintf("unknown setting %q; write %s", name, s.Name)
	}
	if current := NewName(name); current != "" {
		return fmt.Sprintf("the setting %q was renamed; write %s", name, current)
	}
	if advice := EtcdFlagAdvice(name); advice != "" {
		return fmt.Sprintf("unknown setting %q, which is etcd's; %s", name, advice)
	}
	return fmt.Sprintf("unknown setting %q; cleatd --help lists all", name)
}

func tomlKind(v any) string {
	switch v.(type) {
	case bool:
		return "true or false"
	case []map[string]any:
		return "a list"
	case map[string]any:
		return "a table"
	}
	return "a time"
}

// lineOf returns the line of a key or table in the file as ":LINE". The TOML
// library does not report it for valid syntax.
func lineOf(raw []byte, name string) string {
	named := regexp.MustCompile(`(?m)^[ \t]*(\[+[ \t]*)?["']?` + regexp.QuoteMeta(name) + `["']?[ \t]*[]=.]`)
	at := named.FindIndex(raw)
	if at == nil {
		return ""
	}
	return fmt.Sprintf(":%d", 1+bytes.Count(raw[:at[0]], []byte("\n")))
}

// InitVariable is the variable of cleatd's flag --init-if-empty, which is no setting.
const InitVariable = "CLEATD_INIT_IF_EMPTY"

// environ refuses a CLEATD_* variable that is no setting, as file refuses such a key. Most
// are misspelled, and the member would run without the backup or the restriction that was meant.
func (l *loader) environ(environ []string) {
	values := variables(environ)
	delete(values, "CLEATD_CONFIG")
	delete(values, InitVariable)
	for _, s := range All() {
		if v, given := values[s.Env()]; given {
			l.set(s, v, "variable "+s.Env(), "")
			delete(values, s.Env())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if values[name] != "" && !serviceVariable.MatchString(name) {
			advice := cmp.Or(EtcdFlagAdvice(name), "correct or unset it; cleatd --help lists all")
			if current := NewName(EtcdFlagName(name)); current != "" {
				advice = "it was renamed, so set " + Setting{Name: current}.Env() + " instead"
			}
			l.report("variable "+name, "", "unknown setting; %s", advice)
		}
	}
}

func variables(environ []string) map[string]string {
	values := make(map[string]string)
	for _, pair := range environ {
		if name, v, ok := strings.Cut(pair, "="); ok && strings.HasPrefix(name, "CLEATD_") {
			values[name] = v
		}
	}
	return values
}

// serviceVariable matches what Kubernetes adds to the environment of every
// container for a Service whose name is cleatd or begins with cleatd-.
var serviceVariable = regexp.MustCompile(`^CLEATD_(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)$`)

var socketLine = regexp.MustCompile(`(?m)^[ \t]*socket[ \t]*=[ \t]*["']([^"'\n]*)["']`)

// SocketPath returns the socket of a configuration, given as to [Load]. It finds
// it even in an invalid configuration, so that a reload can reach the member and
// report what is wrong.
func SocketPath(path string, environ []string, flags map[string]string) string {
	socket := Default().Socket
	files, _ := Files(path) // the member reports what cannot be read
	for _, name := range files {
		raw, _ := os.ReadFile(name)
		raw = usertext.Decode(raw)
		var file struct{ Socket string }
		if toml.Unmarshal(raw, &file) == nil {
			socket = cmp.Or(file.Socket, socket)
		} else if named := socketLine.FindSubmatch(raw); named != nil {
			socket = string(named[1])
		}
	}
	if v, given := variables(environ)["CLEATD_SOCKET"]; given {
		socket = v
	}
	return cmp.Or(flags["socket"], socket)
}
