// SPDX-License-Identifier: Apache-2.0

package render

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"text/template"
)

// functions are those of a template. To parse one, the view may be nil.
func functions(ctx context.Context, v *view) template.FuncMap {
	k := keys{func(r keyRange) ([]Pair, error) { return v.read(ctx, r) }, v.note}
	lookup := func(separator string) any {
		return func(host string) ([]string, error) { return v.addresses(ctx, host, separator) }
	}
	all := template.FuncMap{
		"get": k.get, "getv": k.value, "exists": k.exists, "gets": k.match, "getvs": k.values, "ls": k.list, "lsdir": k.dirs, "prefix": k.prefix,
		"key": k.value, "keyOrDefault": k.filledValue, "keyExists": k.exists, // names of consul-template

		"json": parseJSON, "jsonArray": parseJSONArray, "parseJSON": parseJSON,
		"toJSON": toJSON, "shell": quoteShell, "haproxy": quoteHAProxy, "word": onlyWord, "raw": func(text string) verbatim { return verbatim(text) },
		guardName: output, literalName: func(text string) literal { return literal(text) }, charactersName: characters, sliceableName: sliceable,

		"print": composing(fmt.Sprint), "printf": printFormat, "println": printLine, "html": composing(template.HTMLEscaper),
		"base": transforming(path.Base), "dir": transforming(path.Dir), "join": join, "split": split, "replace": replace, "contains": strings.Contains,
		"trimSpace": transforming(strings.TrimSpace), "trimPrefix": trimming(strings.TrimPrefix), "trimSuffix": trimming(strings.TrimSuffix),
		"toUpper": transforming(strings.ToUpper), "toLower": transforming(strings.ToLower),
		"base64Encode": func(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }, "base64Decode": decodeBase64,
		"map": newMap, "env": environment, "getenv": environment,

		"eq": equal, "ne": unequal, "lt": ordering(-1, -1), "le": ordering(-1, 0), "gt": ordering(1, 1), "ge": ordering(0, 1),
		"add": func(a, b int) int { return a + b }, "sub": func(a, b int) int { return a - b }, "mul": func(a, b int) int { return a * b },
		"div": divide, "mod": remainder, "seq": sequence, "atoi": parseInt, "parseBool": parseBool,
		"reverse": reverse, "sortByLength": sortByLength, "sortKVByLength": sortByKeyLength,
		"fileExists": func(path string) (bool, error) { v.polled = true; return fileExists(path) },
		"lookupIP":   lookup(""), "lookupIPV4": lookup("."), "lookupIPV6": lookup(":"),
		"lookupSRV": func(service, proto, name string) ([]*net.SRV, error) { return v.services(ctx, service, proto, name) },
	}
	for name, function := range all {
		all[name] = acceptText(function)
	}
	for _, name := range []string{
		"print", "printf", "println", "html", "base", "dir", "join", "replace", "trimSpace", "trimPrefix", "trimSuffix", "toUpper", "toLower",
	} {
		all[name] = dropPadding(all[name])
	}
	all["shell"], all["haproxy"] = acceptScalar(all["shell"].(func(any) (any, error))), acceptScalar(all["haproxy"].(func(any) (any, error)))
	return all
}

func functionNames() string {
	all := functions(context.Background(), nil)
	for _, name := range []string{guardName, literalName, charactersName, sliceableName} {
		delete(all, name)
	}
	return strings.Join(slices.Sorted(maps.Keys(all)), ", ")
}

// keys are the functions that read keys.
type keys struct {
	read func(keyRange) ([]Pair, error)
	note func(string) // says why a list is empty
}

func (k keys) one(key string) ([]Pair, error) {
	if key == "" {
		return nil, errors.New("the key is empty")
	}
	return k.read(keyRange{key: key})
}

func (k keys) get(key string) (Pair, error) {
	found, err := k.one(key)
	if err != nil {
		return Pair{}, err
	}
	if len(found) == 0 {
		return Pair{}, fmt.Errorf("the key %s does not exist: put it, or test for it with exists", quoteKey(key))
	}
	return found[0], nil
}

func (k keys) exists(key string) (bool, error) {
	found, err := k.one(key)
	return len(found) > 0, err
}

// value returns the value of a key, or the one that is given for a missing key.
func (k keys) value(key string, instead ...any) (any, error) {
	found, err := k.one(key)
	switch {
	case err != nil:
		return nil, err
	case len(found) > 0:
		return found[0].Value, nil
	case len(instead) > 0:
		return defaultText(instead[0])
	}
	return nil, fmt.Errorf(`the key %[1]s does not exist: put it, or give a value for this case, as in {{getv %[1]s "VALUE"}}`, quoteKey(key))
}

// filledValue also replaces an empty value, as consul-template does.
func (k keys) filledValue(key string, instead ...any) (any, error) {
	value, err := k.value(key, instead...)
	if len(instead) > 0 && (key == "" || value == "") {
		return defaultText(instead[0])
	}
	return value, err
}

func defaultText(value any) (any, error) {
	if _, ok := textOf(value); !ok {
		return nil, fmt.Errorf("the default is %s, not text: put it in quotes", kindOf(value))
	}
	return value, nil
}

// prefix returns a copy, which the template may sort.
func (k keys) prefix(prefix string) ([]Pair, error) {
	pairs, err := k.read(withPrefix(prefix))
	if err == nil && len(pairs) == 0 {
		k.note("no key begins with " + quoteKey(prefix) + patternHint(prefix))
	}
	return slices.Clone(pairs), err
}

// match returns the pairs whose keys match a pattern, in which * stands for a part of the
// key without a slash. As in confd, /a/* does not match /a/, which marks a directory.
func (k keys) match(pattern string) ([]Pair, error) {
	if _, err := path.Match(pattern, ""); err != nil {
		return nil, fmt.Errorf("%s is not a pattern such as /services/*", quoteKey(pattern))
	}
	literal := pattern
	if end := strings.IndexAny(pattern, `*?[\`); end >= 0 {
		literal = pattern[:end]
	}
	all, err := k.read(withPrefix(literal))
	var found []Pair
	for _, each := range all {
		marker := strings.HasSuffix(each.Key, "/") && !strings.HasSuffix(pattern, "/")
		if matches, _ := path.Match(pattern, each.Key); matches && !marker { // the pattern is valid
			found = append(found, each)
		}
	}
	if err == nil && len(found) == 0 {
		k.note(explainNoMatch(pattern, literal, all))
	}
	return found, err
}

func (k keys) values(pattern string) ([]string, error) {
	found, err := k.match(pattern)
	values := make([]string, len(found))
	for i, each := range found {
		values[i] = each.Value
	}
	slices.Sort(values)
	return values, err
}

// list returns the names directly below a directory. As in confd, a key also lists its
// own name.
func (k keys) list(dir string) ([]string, error) {
	names, err := k.names(dir, false)
	if err != nil {
		return nil, err
	}
	if dir != "" && !strings.HasSuffix(dir, "/") {
		leaf, err := k.read(keyRange{key: dir, optional: true})
		if err != nil {
			return nil, err
		}
		if len(leaf) > 0 {
			names = append(names, path.Base(dir))
			slices.Sort(names)
		}
	}
	if len(names) == 0 {
		k.note(explainNoNames(dir))
	}
	return slices.Compact(names), nil
}

// dirs returns the names directly below a directory that have keys below them.
func (k keys) dirs(dir string) ([]string, error) {
	dirs, err := k.names(dir, true)
	if err != nil || len(dirs) > 0 {
		return dirs, err
	}
	names, err := k.names(dir, false)
	if len(names) > 0 {
		k.note(fmt.Sprintf("%s has keys, but no directories: use ls instead of lsdir", quoteKey(dir)))
	} else {
		k.note(explainNoNames(dir))
	}
	return dirs, err
}

func (k keys) names(dir string, onlyDirs bool) ([]string, error) {
	dir = strings.TrimSuffix(dir, "/") + "/"
	below, err := k.read(withPrefix(dir))
	var names []string
	for _, each := range below {
		name, _, isDir := strings.Cut(strings.TrimPrefix(each.Key, dir), "/")
		if name != "" && (isDir || !onlyDirs) {
			names = append(names, name)
		}
	}
	slices.Sort(names) // "a", "a-b" and "a/c" are keys in this order
	return slices.Compact(names), err
}

// parseJSON returns whole numbers as such: a float would print 1e+06.
func parseJSON(text string) (any, error) {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	var value any
	if err := decoder.Decode(&value); err != nil || !json.Valid([]byte(text)) {
		return nil, valueError{text, "is not JSON"}
	}
	return withNumbers(value), nil
}

// parseJSONArray also accepts objects. It refuses an integer, which range would count up to.
func parseJSONArray(text string) (any, error) {
	value, err := parseJSON(text)
	if _, is := value.(int); is {
		return nil, valueError{text, "is not a JSON array"}
	}
	return value, err
}

func withNumbers(value any) any {
	switch v := value.(type) {
	case json.Number:
		if whole, err := v.Int64(); err == nil {
			return int(whole)
		}
		if float, err := v.Float64(); err == nil && !math.IsInf(float, 0) {
			return float
		}
		return v.String()
	case []any:
		for i := range v {
			v[i] = withNumbers(v[i])
		}
	case map[string]any:
		for name := range v {
			v[name] = withNumbers(v[name])
		}
	}
	return value
}

// toJSON is also right for YAML, TOML and other formats with strings in double quotes.
func toJSON(value any) (string, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return strings.TrimSuffix(text.String(), "\n"), err
}

// acceptScalar lets a quoting function take a number or a boolean, as it prints.
func acceptScalar(quote func(any) (any, error)) any {
	return func(value any) (any, error) {
		if _, is := value.(bool); is || numberOf(value) != nil {
			value = fmt.Sprint(value)
		}
		return quote(value)
	}
}

// quoteShell returns one word for a shell. A line break is harmless between its quotes.
func quoteShell(t anyText) (any, error) {
	if strings.ContainsRune(t.text, 0) {
		return "", errors.New("the value has a zero byte, which no shell accepts")
	}
	word := "'" + strings.ReplaceAll(t.text, "'", `'\''`) + "'"
	if t.foreign {
		return quoted(word), nil
	}
	return t.with(word), nil
}

// haproxyEscapes are the characters that HAProxy does not take as part of a word. Line
// breaks are missing: HAProxy would copy them into HTTP headers.
var haproxyEscapes = strings.NewReplacer(`\`, `\\`, " ", `\ `, "\t", `\t`, "#", `\#`, `"`, `\"`, "'", `\'`)

func quoteHAProxy(text string) (any, error) {
	return cmp.Or(haproxyEscapes.Replace(text), `""`), nil
}

var harmless = regexp.MustCompile(`^[\pL\pN._:/@%+,=~\[\]-]+$`)

// onlyWord returns the text if it is a word in every format, such as a name, a number or
// an address.
func onlyWord(value any) (string, error) {
	text := strings.TrimRight(fmt.Sprint(value), "\r\n")
	if value == nil {
		return "", errNoValue
	}
	if !harmless.MatchString(text) {
		return "", valueError{text, "is not one word of letters, digits and . _ : / @ % + , = ~ [ ] -"}
	}
	return text, nil
}

func decodeBase64(text string) (string, error) {
	decoded, err := base64.StdEncoding.DecodeString(strings.TrimSpace(text))
	if err != nil {
		return "", valueError{text, "is not base64"}
	}
	return string(decoded), nil
}

// newMap makes a map of names and values, for a template with several arguments.
func newMap(pairs ...any) (map[string]any, error) {
	values := map[string]any{}
	for i := 0; i+1 < len(pairs); i += 2 {
		values[fmt.Sprint(pairs[i])] = pairs[i+1]
	}
	if len(pairs)%2 != 0 {
		return nil, errors.New("map needs a value for each name")
	}
	return values, nil
}

// environment returns a variable, or the text that is given for an empty one.
func environment(name string, instead ...any) (any, error) {
	if value := os.Getenv(name); value != "" || len(instead) == 0 {
		return value, nil
	}
	return defaultText(instead[0])
}
