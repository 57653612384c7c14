// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
)

// Commands declare a prefix in one of three ways, and users need not know which:
//
//	get KEY --prefix     a switch, as in etcdctl; --prefix=VALUE sets it and gives KEY
//	ls [PREFIX]          an argument; --prefix VALUE gives it
//	exec --prefix P      a value
//
// Where the usage has the argument PREFIX, a --prefix without a value takes the last
// argument, so that "ls /app/ --prefix" works as "get /app/ --prefix" does.

const prefixName = "prefix"

// prefixArgumentFlag is --prefix of a command that reads its prefix as the last argument.
// The command never sees the flag.
type prefixArgumentFlag struct{ cli.StringFlag }

// AddSpellings lets a command accept --prefix and --yes, if it has another way to say
// the same.
func AddSpellings(command *cli.Command) {
	declared := flagNames{}
	declared.add(command.Flags)
	if hasPrefixArgument(command) && declared[prefixName] == nil {
		flag := cli.StringFlag{Name: prefixName, Usage: "The same as the argument `PREFIX`"}
		command.Flags = append(command.Flags, &prefixArgumentFlag{flag})
	}
	if discard, ok := declared["discard"].(*cli.BoolFlag); ok && declared["yes"] == nil {
		discard.Aliases = append(discard.Aliases, "yes")
		discard.Usage += "; --yes does the same"
	}
}

// argumentNames returns the words of a command's usage without their brackets.
func argumentNames(command *cli.Command) []string {
	return strings.Fields(strings.NewReplacer("[", "", "]", "").Replace(command.ArgsUsage))
}

func hasPrefixArgument(command *cli.Command) bool {
	return command != nil && slices.Contains(argumentNames(command), "PREFIX")
}

// prefixLacksValue reports whether flag is a --prefix that follows its value. rest are the
// tokens after it.
func prefixLacksValue(command *cli.Command, names flagNames, flag cli.Flag, rest []string) bool {
	if flag.Names()[0] != prefixName || !hasPrefixArgument(command) {
		return false
	}
	if len(rest) == 0 || rest[0] == Separator {
		return true
	}
	if !isFlagToken(rest[0]) {
		return false
	}
	next, _, _, _ := readFlag(names, rest[0])
	return next != nil
}

// respellPrefix rewrites --prefix as the command declares it. line.words are the command's
// arguments. What it cannot rewrite stays, and is refused later.
func (line *parsedTokens) respellPrefix(at level) {
	isPrefix := func(f givenFlag) bool { return f.name == prefixName }
	i := slices.IndexFunc(line.flags, isPrefix)
	declared := at.flags[prefixName]
	if i < 0 || declared == nil {
		return
	}
	if !takesValue(declared) {
		// A second --prefix could turn the first off, and leave its value as a single key.
		if !slices.ContainsFunc(line.flags[i+1:], isPrefix) {
			line.splitPrefixSwitch(&line.flags[i], at.command)
		}
		return
	}
	if line.flags[i].withoutValue && hasPrefixArgument(at.command) {
		line.takeLastArgument(&line.flags[i], at.command)
	}
	// If an argument before it is missing, the prefix must not take its place.
	_, isArgument := declared.(*prefixArgumentFlag)
	if !isArgument || line.missingBeforePrefix(at.command) > 0 {
		return
	}
	var others []givenFlag
	for _, f := range line.flags {
		if isPrefix(f) && !f.withoutValue {
			last := line.lastArguments(at.command)
			*last = append(*last, f.value)
			continue
		}
		others = append(others, f)
	}
	line.flags = others
}

// splitPrefixSwitch turns --prefix=VALUE into the switch and KEY, if only KEY is missing. An
// empty value is no key: it usually comes from an unset variable, and would select all keys.
func (line *parsedTokens) splitPrefixSwitch(given *givenFlag, command *cli.Command) {
	value := strings.TrimSpace(given.value)
	_, err := strconv.ParseBool(switchValue(value))
	isOnOrOff := err == nil
	if isOnOrOff || value == "" || line.missingBeforePrefix(command) != 0 {
		return
	}
	last := line.lastArguments(command)
	*last = append(*last, given.value)
	given.value = "true"
}

// missingBeforePrefix returns how many of the arguments before KEY or PREFIX are missing. It is
// negative if that one is given too.
func (line *parsedTokens) missingBeforePrefix(command *cli.Command) int {
	position := slices.IndexFunc(argumentNames(command), func(name string) bool {
		return name == "KEY" || name == "PREFIX"
	})
	if ownsSeparator(command) {
		return position - len(line.words)
	}
	return position - len(line.words) - len(line.afterSeparator)
}

// takeLastArgument makes the last argument the value of a flag.
func (line *parsedTokens) takeLastArgument(given *givenFlag, command *cli.Command) {
	last := line.lastArguments(command)
	if len(*last) == 0 {
		return
	}
	given.value, given.withoutValue = (*last)[len(*last)-1], false
	*last = (*last)[:len(*last)-1]
}

// lastArguments returns the list that ends with the command's last argument.
func (line *parsedTokens) lastArguments(command *cli.Command) *[]string {
	if len(line.afterSeparator) > 0 && !ownsSeparator(command) {
		return &line.afterSeparator
	}
	return &line.words
}
