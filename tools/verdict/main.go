// SPDX-License-Identifier: Apache-2.0

// Verdict reads the output of `go test -json` and prints what `go test` would: the
// packages and the output of failed tests. It also appends the skipped tests with
// their reasons to a file, because a test that did not run must not be mistaken for
// one that passed. The slowest tests come last, and then those that failed or did not
// finish, with their messages, which logs or a dump of all goroutines would bury.
//
//	go test -json ./... | verdict FILE
//
// The exit code is 1 if a test failed.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
)

func main() {
	if err := run(os.Args[1:], os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "verdict:", err)
		os.Exit(1)
	}
}

var errFailed = errors.New("not everything passed")

func run(args []string, in io.Reader, out io.Writer) (err error) {
	if len(args) != 1 {
		return errors.New("name the file for what was skipped")
	}
	skipped, err := os.OpenFile(args[0], os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, skipped.Close()) }()
	return (&reader{out: out, skipped: skipped, lines: make(map[test][]string), running: make(map[test]bool)}).read(in)
}

// An event is a line of `go test -json`, see `go doc test2json`.
type event struct {
	Action, Package, Test, Output string

	Elapsed float64 // duration of a finished test in seconds
}

// A test is identified by package and name. The name is "" for a package's own output.
type test struct{ pkg, name string }

// At most mostLong tests that took longTest seconds or more are listed.
const (
	longTest = 10.0
	mostLong = 8
)

// A slow test with its duration.
type slow struct {
	test
	seconds float64
}

// A reader processes the events in one pass.
type reader struct {
	out, skipped io.Writer
	lines        map[test][]string // output of unfinished tests
	running      map[test]bool     // begun, and neither finished nor waiting for its turn
	slow         []slow
	failures     []string // lines of the summary
	failed       bool
}

func (r *reader) read(in io.Reader) error {
	lines := bufio.NewReader(in)
	for {
		line, err := lines.ReadString('\n')
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if line != "" {
			r.line(line)
		}
		if err == nil {
			continue
		}
		r.printSlowest()
		slices.Sort(r.failures)
		fmt.Fprint(r.out, strings.Join(r.failures, ""))
		if r.failed {
			return errFailed
		}
		return nil
	}
}

// line prints a line that is not an event, such as a program's own output, unchanged.
func (r *reader) line(line string) {
	var e event
	if json.Unmarshal([]byte(line), &e) != nil {
		fmt.Fprint(r.out, line)
		return
	}
	t := test{e.Package, e.Test}
	if e.Elapsed >= longTest && e.Test != "" && !strings.Contains(e.Test, "/") {
		r.slow = append(r.slow, slow{t, e.Elapsed})
	}
	r.track(t, e.Action)
	switch e.Action {
	case "output", "build-output":
		r.output(t, e.Output)
	case "pass":
		delete(r.lines, t)
	case "skip":
		r.skip(t)
	case "fail", "build-fail":
		r.failed = true
		r.printOutput(t)
	}
}

// track notes which tests failed, and which were running when their package did.
func (r *reader) track(t test, action string) {
	switch action {
	case "run", "cont":
		r.running[t] = true
	case "pause", "pass", "skip":
		delete(r.running, t)
	case "fail":
		delete(r.running, t)
		if t.name != "" {
			r.failures = append(r.failures, fmt.Sprintf("FAIL\t%s\t%s\n%s", t.pkg, t.name, r.messages(t)))
			return
		}
		for other := range r.running {
			if other.pkg == t.pkg {
				r.failures = append(r.failures, fmt.Sprintf("FAIL\t%s\t%s\tdid not finish\n", t.pkg, other.name))
			}
		}
	}
}

// messageStart matches the first line of what t.Error or t.Log prints.
var messageStart = regexp.MustCompile(`^ +\w+\.go:\d+: `)

// mostMessages limits the messages of one test in the summary.
const mostMessages = 8

// messages returns the first line of each of a test's last messages.
func (r *reader) messages(t test) string {
	var starts []string
	for _, text := range r.lines[t] {
		if messageStart.MatchString(text) {
			starts = append(starts, fmt.Sprintf("\t%.400s\n", strings.TrimSpace(text)))
		}
	}
	starts = slices.Compact(starts)
	return strings.Join(starts[max(0, len(starts)-mostMessages):], "")
}

// output keeps a test's output until its result is known.
func (r *reader) output(t test, text string) {
	if t.name == "" {
		if text != "PASS\n" { // go test prints it for single packages only
			fmt.Fprint(r.out, text)
		}
		return
	}
	if !strings.HasPrefix(text, "=== ") {
		r.lines[t] = append(r.lines[t], text)
	}
}

// skip records the reason, which is in the test's last line of output. A package
// without tests is also skipped, but prints that itself.
func (r *reader) skip(t test) {
	if t.name == "" {
		return
	}
	reason := ""
	for _, text := range r.lines[t] {
		if _, said, found := strings.Cut(text, ".go:"); found {
			_, reason, _ = strings.Cut(strings.TrimSpace(said), ": ")
		}
	}
	delete(r.lines, t)
	fmt.Fprintf(r.skipped, "%s %s: %s\n", t.pkg, t.name, reason)
}

// printOutput prints the output of a test. If a package has failed, it prints the output of
// its unfinished tests, such as one that a panic or a timeout ended.
func (r *reader) printOutput(t test) {
	for other, said := range r.lines {
		if other == t || t.name == "" && other.pkg == t.pkg {
			fmt.Fprint(r.out, strings.Join(said, ""))
			delete(r.lines, other)
		}
	}
}

func (r *reader) printSlowest() {
	slices.SortFunc(r.slow, func(a, b slow) int { return cmp.Compare(b.seconds, a.seconds) })
	for _, s := range r.slow[:min(len(r.slow), mostLong)] {
		fmt.Fprintf(r.out, "slow\t%s\t%s\t%.0fs\n", s.pkg, s.name, s.seconds)
	}
}
