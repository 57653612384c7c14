// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/internal/duration"
)

// valueSource is where a global flag's value came from, lowest precedence first. It decides
// which one is used when --socket and --endpoints are both set.
type valueSource int

const (
	FromDefault     valueSource = iota
	fromEtcd                    // ETCDCTL_*
	fromEnvironment             // CLEATCTL_*
	FromCommandLine
)

const valueSourcesKey = "sources"

// GlobalFlags are accepted everywhere on the command line. Their names and defaults
// are etcdctl's, except for --socket.
func GlobalFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "socket", Usage: "Connect to the member through the Unix socket `PATH`", DefaultText: SocketPaths()[0]},
		&cli.StringSliceFlag{Name: "endpoints", Usage: "Connect to the members at `HOST:PORT`, separated by commas"},
		&cli.StringFlag{Name: "context", Usage: "Use the context `NAME`, or the directory of a context's files"},
		&cli.StringFlag{Name: "cacert", Usage: "Verify members with the CA certificates in `FILE`"},
		&cli.StringFlag{Name: "cert", Usage: "Authenticate with the client certificate in `FILE`"},
		&cli.StringFlag{Name: "key", Usage: "Private key `FILE` of --cert"},
		&cli.StringFlag{Name: "user", Usage: "Authenticate as user `NAME`, or NAME:PASSWORD"},
		&cli.StringFlag{Name: "password", Usage: "`PASSWORD` of --user"},
		&cli.StringFlag{Name: "auth-jwt-token", Usage: "Authenticate with the JSON Web `TOKEN` instead of --user and --password"},
		&cli.DurationFlag{Name: "dial-timeout", Value: 2 * time.Second, Usage: "Give up connecting after `DURATION`; for the Unix socket the default is 30s"},
		&cli.DurationFlag{Name: "command-timeout", Value: 5 * time.Second, Usage: "Give up short-running commands after `DURATION`"},
		&cli.DurationFlag{Name: "keepalive-time", Value: 2 * time.Second, Usage: "Ping the member every `DURATION`"},
		&cli.DurationFlag{Name: "keepalive-timeout", Value: 6 * time.Second, Usage: "Reconnect if a ping gets no response within `DURATION`"},
		&cli.IntFlag{Name: "max-request-bytes", DefaultText: "2 MiB", Usage: "Send requests of at most `N` bytes"},
		&cli.IntFlag{Name: "max-recv-bytes", DefaultText: "no limit", Usage: "Accept responses of at most `N` bytes"},
		&cli.StringFlag{Name: "write-out", Aliases: []string{"w"}, Value: "simple", Usage: "Output `FORMAT`: simple, fields, json, table or protobuf"},
		&cli.BoolFlag{Name: "json", Usage: "Print JSON; unlike -w json, also for the commands that etcdctl prints only as text"},
		&cli.BoolFlag{Name: "hex", Usage: "Print keys and values in hexadecimal"},
		&cli.StringFlag{Name: "discovery-srv", Aliases: []string{"d"}, Usage: "Find members in the DNS SRV records of `DOMAIN`"},
		&cli.StringFlag{Name: "discovery-srv-name", Usage: "Look for the SRV services etcd-client-`NAME` and etcd-client-ssl-NAME"},
		&cli.BoolFlag{Name: "insecure-discovery", Value: true, Usage: "Accept SRV records without TLS; set to false to require TLS and certificates for the domain"},
		&cli.BoolFlag{Name: "insecure-transport", Value: true, Usage: "Allow unencrypted connections; set to false to require TLS"},
		&cli.BoolFlag{Name: "insecure-skip-tls-verify", Usage: "Do not verify the certificates of members (insecure)"},
		&cli.BoolFlag{Name: "debug", Usage: "Print debug logs of the client to standard error"},
	}
}

// durationFlag also accepts days and weeks, as the settings of cleatd do.
type durationFlag struct{ cli.DurationFlag }

func (f *durationFlag) Apply(set *flag.FlagSet) error {
	if err := f.DurationFlag.Apply(set); err != nil {
		return err
	}
	for _, name := range f.Names() {
		given := set.Lookup(name)
		given.Value = parsedValue[time.Duration]{given.Value.(flag.Getter), duration.Parse}
	}
	return nil
}

// SecondsFlag is a number of seconds, which may also be a duration.
type SecondsFlag struct{ cli.IntFlag }

func (f *SecondsFlag) Apply(set *flag.FlagSet) error {
	if err := f.IntFlag.Apply(set); err != nil {
		return err
	}
	given := set.Lookup(f.Name)
	given.Value = parsedValue[int64]{given.Value.(flag.Getter), duration.Seconds}
	return nil
}

// parsedValue gives a value of package flag another syntax.
type parsedValue[T any] struct {
	flag.Getter
	parse func(string) (T, error)
}

func (v parsedValue[T]) Set(text string) error {
	value, err := v.parse(text)
	if err != nil {
		return err
	}
	return v.Getter.Set(fmt.Sprint(value))
}

// decideAccess are the flags that say who connects, and where. Without their value
// the command could run as administrator, or on another cluster.
var decideAccess = []string{"user", "auth-jwt-token", "context", "socket"}

// EmptyFlagError rejects an empty value, which usually comes from an unset shell variable.
func EmptyFlagError(name string) error {
	return Errorf("--%s is empty: is a variable empty? Omit the flag to use the default", name)
}

// ApplyEnvironment sets each global flag that is not on the command line from
// CLEATCTL_NAME, or from ETCDCTL_NAME for scripts written for etcd. Empty variables
// are ignored.
func ApplyEnvironment(c *cli.Context) error {
	sources := map[string]valueSource{}
	for _, flag := range c.App.Flags {
		name := flag.Names()[0]
		if c.IsSet(name) {
			if slices.Contains(decideAccess, name) && c.String(name) == "" {
				return EmptyFlagError(name)
			}
			sources[name] = FromCommandLine
			continue
		}
		value, variable, from := Environment(name)
		if from == FromDefault {
			continue
		}
		if !takesValue(flag) {
			value = switchValue(value)
		}
		if err := c.Set(name, value); err != nil {
			return Errorf("invalid value %[1]s=%[2]q for --%[3]s: %[4]v", variable, value, name, err)
		}
		sources[name] = from
	}
	c.App.Metadata[valueSourcesKey] = sources
	return nil
}

// Environment looks up a flag's variable: CLEATCTL_NAME, and then ETCDCTL_NAME.
func Environment(name string) (value, variable string, from valueSource) {
	suffix := strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
	for _, known := range []struct {
		prefix string
		from   valueSource
	}{{"CLEATCTL_", fromEnvironment}, {"ETCDCTL_", fromEtcd}} {
		if value := os.Getenv(known.prefix + suffix); value != "" {
			return value, known.prefix + suffix, known.from
		}
	}
	return "", "", FromDefault
}

// SourceOf returns where the value of a global flag came from.
func SourceOf(c *cli.Context, name string) valueSource {
	sources, _ := c.App.Metadata[valueSourcesKey].(map[string]valueSource)
	return sources[name]
}

// badValue matches the errors of package flag for an invalid value: the value,
// the flag and the reason.
var badValue = regexp.MustCompile(`^invalid (?:boolean )?value "(.*)" for (?:flag )?-([a-z0-9-]+): (.*)$`)

// ExplainUsageError turns an error of the library into an Error that says which values the
// flag accepts. The library would print the help to standard output and exit with code 1.
func ExplainUsageError(c *cli.Context, err error, _ bool) error {
	found := badValue.FindStringSubmatch(err.Error())
	if found == nil {
		return Errorf("%v", err)
	}
	value, name, why := found[1], found[2], found[3]
	expected := expectedValue(c, name)
	if expected == "" {
		return Errorf("%v", err)
	}
	if strings.Contains(why, "out of range") {
		return Errorf("--%s %s is out of range: use %s", name, value, expected)
	}
	return Errorf("--%s %q is not %s", name, value, expected)
}

// expectedValue describes the values of a flag of this command or of a parent.
func expectedValue(c *cli.Context, name string) string {
	for _, each := range c.Lineage() {
		if each.Command == nil {
			continue
		}
		for _, f := range each.Command.Flags { // the root command has the global ones
			if !slices.Contains(f.Names(), name) {
				continue
			}
			switch f.(type) {
			case *durationFlag:
				return "a duration such as 90s, 1h30m or 90d"
			case *SecondsFlag:
				return "a number of seconds, or a duration such as 5m"
			case *cli.IntFlag, *cli.Int64Flag, *cli.UintFlag:
				return "a whole number"
			case *cli.BoolFlag:
				return "true or false"
			}
		}
	}
	return ""
}

// SplitList splits text at commas and white space.
func SplitList(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// CommaList joins the values of a repeated flag with commas. Each value may be a list.
func CommaList(c *cli.Context, name string) string { return strings.Join(c.StringSlice(name), ",") }

// SocketPaths returns where a member's Unix socket is looked for without --socket. The first
// is that of the packaged member.
func SocketPaths() []string {
	paths := []string{"/run/cleat/cleat.sock"}
	if dir := os.Getenv("XDG_RUNTIME_DIR"); dir != "" {
		paths = append(paths, filepath.Join(dir, "cleat", "cleat.sock"))
	}
	return paths
}

// FinishFlags removes "(default: false)" from switches, and makes durations accept days
// and weeks.
func FinishFlags(flags []cli.Flag) {
	for i, f := range flags {
		switch f := f.(type) {
		case *cli.BoolFlag:
			f.DisableDefaultText = true
		case *cli.DurationFlag:
			flags[i] = &durationFlag{*f}
		}
	}
}

// RawPrefixFlag is --raw-prefix, for the commands that treat a prefix as a folder.
func RawPrefixFlag() cli.Flag {
	return &cli.BoolFlag{Name: "raw-prefix", Usage: "Take the prefix as plain text, so that /app also matches /app-admin"}
}

// TokenLimits returns --ttl in seconds, and --uses, which counts machines or logins.
func TokenLimits(c *cli.Context, counted string) (ttl int64, uses int32, err error) {
	if c.Duration("ttl") < time.Second {
		return 0, 0, Errorf("invalid --ttl %s: use 1s or more", c.Duration("ttl"))
	}
	if n := c.Int("uses"); n < 1 || n > math.MaxInt32 {
		return 0, 0, Errorf("invalid --uses %d: use the number of %s, 1 or more", n, counted)
	}
	return int64(c.Duration("ttl") / time.Second), int32(c.Int("uses")), nil
}
