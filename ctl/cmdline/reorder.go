// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// The library stops reading flags at the first argument, and accepts a flag only at the
// level that declares it. Users also write "get foo --prefix -w json". Therefore Reorder
// puts a command line in the library's order:
//
//	cleatctl [global flags] command [its flags] [subcommand [its flags]] -- arguments
//
// A flag that takes a value does so in every command, so that values and arguments can
// be distinguished before the command is known. A test checks this. The exception is
// --prefix, which takes a value only in some commands, such as make-mirror and exec: there
// it stands after the command, or has the form --prefix=VALUE. See spellings.go.

// Separator ends the flags of a command line.
const Separator = "--"

type parsedTokens struct {
	flags          []givenFlag
	words          []string // command names and arguments before the separator
	afterSeparator []string
	hasSeparator   bool
}

type givenFlag struct {
	name, value  string
	typed        string // the name or alias on the command line, with its hyphens
	withoutValue bool   // a switch without "=true" or "=false"
	wordsBefore  int
}

// text returns the flag as one token, so that its value is not mistaken for a flag.
// The command declares the flag as declared.
func (f givenFlag) text(declared cli.Flag) string {
	value := f.value
	if !takesValue(declared) {
		value = switchValue(value)
	}
	return "--" + f.name + "=" + value
}

// switchValue accepts the usual words for on and off.
func switchValue(text string) string {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "true", "yes", "y", "on":
		return "true"
	case "false", "no", "n", "off":
		return "false"
	}
	return text
}

type flagNames map[string]cli.Flag

// add keeps the first flag of each name.
func (k flagNames) add(flags []cli.Flag) {
	for _, f := range flags {
		for _, name := range f.Names() {
			if _, exists := k[name]; !exists {
				k[name] = f
			}
		}
	}
}

func (k flagNames) addAll(commands []*cli.Command) {
	for _, command := range commands {
		k.add(command.Flags)
		k.addAll(command.Subcommands)
	}
}

// within returns the names as they apply after a command's name: its own flags take
// precedence.
func (k flagNames) within(command *cli.Command) flagNames {
	own, names := flagNames{}, maps.Clone(k)
	own.addAll([]*cli.Command{command})
	maps.Copy(names, own)
	return names
}

// behindDash returns the flag that token names behind a typographic dash, which word
// processors and web pages make of hyphens. As an argument it would be the end of a
// range, and "del a —prefix" would delete all keys from a on.
func (k flagNames) behindDash(token string) string {
	rest := strings.TrimLeft(token, "\u2010\u2011\u2012\u2013\u2014\u2015\u2212")
	name, _, _ := strings.Cut(strings.TrimLeft(rest, "-"), "=")
	if flag, ok := k[name]; ok && rest != token {
		return flag.Names()[0]
	}
	return ""
}

func takesValue(f cli.Flag) bool {
	d, ok := f.(cli.DocGenerationFlag)
	return ok && d.TakesValue()
}

// Reorder returns args, which begin with the program's name, in the library's order. It
// fails with an Error for an unknown, misplaced or contradictory flag.
func Reorder(app *cli.App, args []string) ([]string, error) {
	if len(args) == 0 || args[len(args)-1] == completionRequest {
		return args, nil
	}
	names := flagNames{}
	names.add([]cli.Flag{cli.HelpFlag, cli.VersionFlag})
	names.add(app.Flags)
	names.addAll(app.Commands)
	line, err := parseTokens(names, &cli.Command{Flags: app.Flags, Subcommands: app.Commands}, args[1:])
	if err != nil {
		return nil, err
	}
	if len(line.words) > 0 && line.words[0] == "help" {
		line.words = line.words[1:]
		line.flags = []givenFlag{{name: "help", value: "true", withoutValue: true}}
	}
	levels, words := resolveCommand(app, line.words)
	if err := checkVersionFlag(levels, line.flags, len(words)+len(line.afterSeparator)); err != nil {
		return nil, err
	}
	own := line.forCommand(levels[len(levels)-1], words)
	placed, err := placeFlags(levels, own.flags)
	if err != nil {
		return nil, err
	}
	noteOverriddenCluster(app.ErrWriter, line.flags)
	noteFlagsAfterJob(app.ErrWriter, levels, line)
	return append(append(args[:1:1], placed...), placeArguments(levels, own)...), nil
}

// parseTokens splits tokens into flags and words. It replaces a flag's alias by its first
// name. The first word may be one of the subcommands of current.
func parseTokens(names flagNames, current *cli.Command, tokens []string) (parsedTokens, error) {
	var line parsedTokens
	commands, accepted := current.Subcommands, flagNames{}
	accepted.add(append([]cli.Flag{cli.HelpFlag}, current.Flags...))
	for i := 0; i < len(tokens); i++ {
		token := tokens[i]
		if token == Separator {
			line.afterSeparator, line.hasSeparator = slices.Clone(tokens[i+1:]), true
			break
		}
		if !isFlagToken(token) {
			if name := names.behindDash(token); name != "" {
				return line, Errorf("%q begins with a dash of a word processor: use --%s, or put -- before the argument if it is none", token, name)
			}
			line.words = append(line.words, token)
			command := findCommand(commands, token)
			commands = nil
			if command != nil {
				names, current, commands = names.within(command), command, command.Subcommands
				accepted.add(command.Flags)
			}
			continue
		}
		flag, name, value, attached := readFlag(names, token)
		if flag == nil {
			return line, Errorf("unknown flag %s: %s --help; put -- before an argument that begins with a hyphen",
				name, suggestFlags(name, accepted))
		}
		withoutValue := !attached && (!takesValue(flag) || prefixLacksValue(current, names, flag, tokens[i+1:]))
		switch {
		case attached:
		case withoutValue:
			value = "true"
		case i+1 == len(tokens):
			return line, Errorf("flag %s needs a value", token)
		default:
			i++
			value = tokens[i]
		}
		line.flags = append(line.flags, givenFlag{flag.Names()[0], value, name, withoutValue, len(line.words)})
	}
	return line, nil
}

func isFlagToken(token string) bool { return len(token) > 1 && token[0] == '-' }

// readFlag parses --name, --name=value, -n, -n=value and -nvalue. It returns a nil flag
// for an unknown name.
func readFlag(names flagNames, token string) (flag cli.Flag, name, value string, attached bool) {
	name, value, attached = strings.Cut(token, "=")
	bare := strings.TrimPrefix(strings.TrimPrefix(name, "-"), "-")
	if flag, ok := names[bare]; ok && bare != "" {
		return flag, name, value, attached
	}
	if token[1] == '-' {
		return nil, name, "", false
	}
	if flag, ok := names[token[1:2]]; ok && takesValue(flag) {
		return flag, token[:2], token[2:], true
	}
	return nil, name, "", false
}

// level is a place where flags can stand: the program or a command.
type level struct {
	name    string // empty for the program
	flags   flagNames
	command *cli.Command
}

// forCommand returns the line as the command of a level gets it, with only its arguments as words.
func (line parsedTokens) forCommand(at level, arguments []string) parsedTokens {
	line.flags = slices.Clone(line.flags)
	line.words = slices.Clone(arguments)
	isGroup := at.command == nil || len(at.command.Subcommands) > 0
	if isGroup && len(arguments) > 0 {
		// The unknown command is the mistake, not its flags.
		line.flags = slices.DeleteFunc(line.flags, func(f givenFlag) bool { return f.name != "version" })
	}
	line.respellPrefix(at)
	return line
}

// resolveCommand finds the command that words begin with, level by level, and
// returns the words that are its arguments.
func resolveCommand(app *cli.App, words []string) ([]level, []string) {
	top := level{flags: flagNames{}}
	top.flags.add(app.Flags)
	top.flags.add([]cli.Flag{cli.VersionFlag})
	levels, commands := []level{top}, app.Commands
	for len(words) > 0 {
		command := findCommand(commands, words[0])
		if command == nil {
			break
		}
		next := level{name: command.Name, flags: flagNames{}, command: command}
		next.flags.add(command.Flags)
		levels, words, commands = append(levels, next), words[1:], command.Subcommands
	}
	return levels, words
}

// placeFlags puts each flag after the last command that declares it, and --help after
// the last command.
func placeFlags(levels []level, flags []givenFlag) ([]string, error) {
	at, values := make([][]string, len(levels)), map[string]string{}
	for _, flag := range flags {
		depth := len(levels) - 1
		if own, ok := levels[depth].flags[strings.TrimLeft(flag.typed, "-")]; ok {
			flag.name = own.Names()[0] // commands may use one letter for different flags
		}
		for ; depth >= 0 && flag.name != "help"; depth-- {
			if _, ok := levels[depth].flags[flag.name]; ok {
				break
			}
		}
		if depth >= 0 && flag.withoutValue && takesValue(levels[depth].flags[flag.name]) {
			followsCommand := flag.wordsBefore >= len(levels)-1
			if followsCommand {
				return nil, Errorf("flag %s needs a value", flag.typed)
			}
			return nil, Errorf("flag %[1]s needs a value: put it after %[2]s, or use %[1]s=VALUE", flag.typed, strings.TrimSpace(commandNames(levels)))
		}
		if depth < 0 {
			return nil, errNoFlag(levels, flag.typed)
		}
		if before, repeated := values[flag.name]; repeated && before != flag.value && takesOneValue(levels[:depth+1], flag.name) {
			// The values may be secrets.
			return nil, Errorf("--%s is repeated with another value, but %q takes only one: remove the other", flag.name, strings.TrimSpace(commandNames(levels)))
		}
		values[flag.name] = flag.value
		at[depth] = append(at[depth], flag.text(levels[depth].flags[flag.name]))
	}
	var out []string
	for depth, level := range levels {
		if level.name != "" {
			out = append(out, level.name)
		}
		out = append(out, at[depth]...)
	}
	return out, nil
}

// takesOneValue reports whether a second value for a flag of the last level would drop
// the first, although the user may have meant both. Lists accumulate. The last value
// overrides the others in etcdctl's commands, as it does there; in global flags, which
// aliases preset; and in switches, whose two values cannot both be meant.
func takesOneValue(levels []level, name string) bool {
	if len(levels) == 1 || slices.Contains(etcdctlCommands, levels[1].name) {
		return false
	}
	declared := levels[len(levels)-1].flags[name]
	_, isList := declared.(*cli.StringSliceFlag)
	return !isList && takesValue(declared)
}

// noteOverriddenCluster says which of several clusters the command uses. The global flags
// that etcdctl has too are overridden silently, as they are there.
func noteOverriddenCluster(stderr io.Writer, flags []givenFlag) {
	for _, name := range []string{"context", "socket"} {
		given := slices.DeleteFunc(slices.Clone(flags), func(f givenFlag) bool { return f.name != name })
		if slices.ContainsFunc(given, func(f givenFlag) bool { return f.value != given[0].value }) {
			fmt.Fprintf(stderr, "cleatctl: --%s is repeated: only the last value, %q, is used\n", name, given[len(given)-1].value)
		}
	}
}

// checkVersionFlag refuses what people type for "verbose", "invert" or a key's version.
// Printing cleatctl's version instead of running the command would look like a success.
func checkVersionFlag(levels []level, flags []givenFlag, arguments int) error {
	if len(levels) == 1 || levels[1].name == "version" {
		return nil
	}
	for _, f := range flags {
		if f.name == "version" && (f.typed == "-v" || arguments > 0) {
			return errNoFlag(levels, f.typed)
		}
	}
	return nil
}

func errNoFlag(levels []level, typed string) error {
	accepted := flagNames{}
	for _, level := range levels {
		maps.Copy(accepted, level.flags)
	}
	command := commandNames(levels)
	return Errorf("%q has no flag %s: %s cleatctl %s--help",
		strings.TrimSpace(command), typed, suggestFlags(typed, accepted), command)
}

func commandNames(levels []level) string {
	var text strings.Builder
	for _, level := range levels[1:] {
		text.WriteString(level.name + " ")
	}
	return text.String()
}

func ownsSeparator(command *cli.Command) bool {
	return strings.Contains(command.ArgsUsage, Separator+" ")
}

// placeArguments returns the separator and the arguments. A command whose usage contains
// the separator gets it as an argument too.
func placeArguments(levels []level, line parsedTokens) []string {
	last, words := levels[len(levels)-1].command, line.words
	if line.hasSeparator && last != nil && ownsSeparator(last) {
		words = append(slices.Clip(words), Separator)
	}
	words = append(slices.Clip(words), line.afterSeparator...)
	if len(words) == 0 {
		return nil
	}
	return append([]string{Separator}, words...)
}

// etcdctlCommands are etcdctl's commands. Scripts abbreviate them ("compact"), which
// etcdctl accepts if the prefix is unique. It need not be unique among cleatctl's others.
var etcdctlCommands = strings.Fields(`alarm auth check compaction completion defrag del downgrade elect endpoint get lease lock
	make-mirror member move-leader options put role snapshot txn user version watch`)

// findCommand returns the command with this name or unique prefix, or nil.
func findCommand(commands []*cli.Command, word string) *cli.Command {
	var begin, theirs []*cli.Command
	for _, command := range commands {
		if command.HasName(word) {
			return command
		}
		if word != "" && strings.HasPrefix(command.Name, word) {
			begin = append(begin, command)
			if slices.Contains(etcdctlCommands, command.Name) {
				theirs = append(theirs, command)
			}
		}
	}
	switch {
	case len(theirs) == 1:
		return theirs[0]
	case len(begin) == 1:
		return begin[0]
	}
	return nil
}

// completionRequest is the argument with which a shell's script asks the
// library for completions.
const completionRequest = "--generate-bash-completion"
