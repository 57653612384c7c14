// SPDX-License-Identifier: Apache-2.0

// Package cmdline reads cleatctl's command line. It accepts flags anywhere, as etcdctl
// does, fills the global flags from the environment, and parses the kinds of arguments
// that commands of several groups have.
//
// Invalid input yields an Error, which [ErrorCode] turns into exit code 2. It never
// talks to a member, so an invalid command line changes nothing.
//
// [PrintError] and [ErrorCode] turn the error of any command into messages and an exit code.
package cmdline

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"unicode"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/internal/usertext"
)

// Error is an invalid command line. Nothing was changed.
type Error struct{ text string }

func (e Error) Error() string { return e.text }

// Errorf returns an Error.
func Errorf(format string, args ...any) error {
	return Error{fmt.Sprintf(format, args...)}
}

// CommandPath is the command as it is typed, without the program's name.
func CommandPath(c *cli.Context) string {
	return strings.TrimPrefix(c.Command.HelpName, c.App.Name+" ")
}

// ProgramVersion returns cleatctl's version without the details of its build.
func ProgramVersion(c *cli.Context) string {
	version, _, _ := strings.Cut(c.App.Version, " (commit ")
	return version
}

// NoArguments fails if the command has an argument.
func NoArguments(c *cli.Context) error {
	if c.NArg() != 0 {
		return Errorf("%s takes no argument", CommandPath(c))
	}
	return nil
}

// WithoutArguments makes an action reject arguments.
func WithoutArguments(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		if err := NoArguments(c); err != nil {
			return err
		}
		return action(c)
	}
}

// NameArgument returns the command's only argument, which must not be empty.
func NameArgument(c *cli.Context) (string, error) {
	if c.NArg() != 1 || c.Args().First() == "" {
		return "", Errorf("%s needs NAME", CommandPath(c))
	}
	return c.Args().First(), nil
}

// ParseRange applies --prefix and --from-key to KEY or KEY RANGE_END. With these flags,
// an empty key means the first of all.
func ParseRange(c *cli.Context, args []string) (key, end string, err error) {
	prefix, fromKey := c.Bool("prefix"), c.Bool("from-key")
	key = args[0]
	switch {
	case prefix && fromKey:
		return "", "", Errorf("--prefix and --from-key cannot be combined")
	case len(args) == 2 && (prefix || fromKey):
		return "", "", Errorf("--prefix and --from-key take KEY without RANGE_END")
	case len(args) == 2:
		return key, args[1], nil
	case key == "" && (prefix || fromKey):
		return "\x00", "\x00", nil
	case prefix:
		return key, clientv3.GetPrefixRangeEnd(key), nil
	case fromKey:
		return key, "\x00", nil
	}
	return key, "", nil
}

// ParseID parses an ID in hexadecimal, as the commands print it and the log does.
func ParseID(text string) (uint64, error) {
	return strconv.ParseUint(strings.TrimPrefix(strings.ToLower(strings.TrimSpace(text)), "0x"), 16, 64)
}

// CheckNewName refuses a new name of a user, role, certificate or file with a quote or a
// line break around it. A word processor makes “bob” of "bob", whose quotes the shell would
// have removed, and Windows' cmd.exe does not remove single quotes. The name of something
// that exists is not checked.
func CheckNewName(name string) error {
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
	return Errorf("the name %q has the character %q (%U) around it: write %s", name, extra, extra, plain)
}

// CheckNewPath is CheckNewName for a file or directory, unless it exists.
func CheckNewPath(path string) error {
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	return CheckNewName(path)
}

// PeerPort is the default port of the peer listener.
const PeerPort = "2380"

// CAPort is the default port for logins.
const CAPort = "2381"

// MemberAddress parses HOST or HOST:PORT, where HOST may be an IPv6 address with
// or without brackets, or a URL as member list prints it.
func MemberAddress(text, defaultPort string) (string, error) {
	host, port, err := HostAndPort(strings.TrimSuffix(strings.TrimPrefix(usertext.Word(text), "https://"), "/"))
	if err != nil {
		return "", Errorf("invalid member address %q: %v: use HOST or HOST:PORT, such as 10.0.0.1:%s or [fd00::1]:%s", text, err, defaultPort, defaultPort)
	}
	return net.JoinHostPort(host, cmp.Or(port, defaultPort)), nil
}

// HostAndPort splits HOST or HOST:PORT. An IPv6 address without a port needs no brackets.
func HostAndPort(text string) (host, port string, err error) {
	bare := strings.TrimSuffix(strings.TrimPrefix(text, "["), "]")
	if _, err := netip.ParseAddr(bare); err == nil {
		return bare, "", nil
	}
	host = text
	if strings.Contains(text, ":") {
		host, port, err = net.SplitHostPort(text)
		if err != nil {
			return "", "", errors.New("cannot separate host and port")
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return "", "", fmt.Errorf("invalid port %q", port)
		}
	}
	if host == "" || strings.ContainsAny(host, " /[]@?#") {
		return "", "", errors.New("the host is missing or invalid")
	}
	return host, port, nil
}
