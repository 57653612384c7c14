// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// settings are the values of the flags.
type settings struct {
	args                            string // as they can be given again to make bench
	cleatd, cleatctl, etcd          string // programs
	tablesDir, rawDir               string
	renderFile                      string // raw results to render instead of a run
	workloadFilter, contenderFilter *regexp.Regexp
	mode                            string // one of modes, or "" for the standard workloads
	members                         int    // of each cluster
	rounds                          int
	keys, valueSize                 int // of the storage modes
	leases                          int // of the keep-alive workload
	nodes                           int // of -kubernetes
	warmup, window                  time.Duration
	settleTimeout                   time.Duration // for background writes to end
	quick                           bool
	axes                            axes // of -scale
}

// modes are long measurements. Each has a flag and an output directory of its
// name.
var modes = []struct{ name, usage string }{
	{"storage", "measure memory, disk, restarts and the longest puts with a million keys"},
	{"small", "measure memory, disk and restarts with ten million small keys"},
	{"large", "measure a member with 20 GB of data and GOMEMLIMIT=" + largeLimit},
	{"scale", "measure how costs grow with keys, connections, watchers and value size"},
	{"long", "measure the whole lifetime of leases, and a watcher that stops reading"},
	{"layers", "profile cleat: CPU time by layer"},
	{"kubernetes", "measure the requests of Kubernetes' apiservers to a store of three members"},
	{"agents", "measure a member with 1,000 programs, directly and through ten agents"},
	{"aims", "measure what has an aim, in 40 minutes"},
	{"idle", "measure CPU time and memory of members without requests, and of 10,000 connections"},
	{"fair", "measure puts while 50 clients list 100 MB each, with " + memoryLimit},
}

// parse reads the flags. Partial and quick runs write to .build/bench, so that
// they never replace the published results by accident.
func parse(args []string) (settings, error) {
	s := settings{
		args: commandLine(args),
		keys: 1_000_000, valueSize: valueBytes, leases: 100_000, warmup: 500 * time.Millisecond, settleTimeout: time.Minute,
	}
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	flags.StringVar(&s.cleatd, "cleatd", "bin/cleatd", "the cleatd to measure")
	flags.StringVar(&s.cleatctl, "cleatctl", "bin/cleatctl", "the cleatctl that issues the client certificate")
	flags.StringVar(&s.etcd, "etcd", ".build/peers/etcd", "the etcd to compare with")
	flags.StringVar(&s.tablesDir, "out", "", "where to write tables and plots (default docs/bench, or .build/bench for a partial run)")
	flags.StringVar(&s.renderFile, "render", "", "measure nothing; write tables and plots from this `file` of raw results")
	flags.IntVar(&s.rounds, "rounds", 5, "rounds of each workload; results are medians")
	flags.IntVar(&s.members, "members", 1, "measure clusters of `N` members, into docs/bench/cluster")
	flags.BoolVar(&s.quick, "quick", false, "one round with windows of a second and a tenth of the keys")
	workloads := flags.String("run", "", "only workloads that match this regexp")
	contenders := flags.String("contender", "", "only contenders that match this regexp")
	flags.IntVar(&s.nodes, "nodes", publishedNodes, "how many nodes -kubernetes has")
	seconds := flags.Float64("seconds", 3, "length of each measurement window")
	intsFlag(flags, "keys", "of keys", &s.axes.Keys, 10_000, 100_000, 1_000_000, 10_000_000)
	intsFlag(flags, "connections", "of connections, a client each", &s.axes.Connections, 1, 10, 100, 1000, 10_000)
	intsFlag(flags, "watchers", "of watchers", &s.axes.Watchers, 10, 1000, 100_000)
	intsFlag(flags, "values", "of bytes a value", &s.axes.Values, 16, 1<<10, 64<<10, 1<<20)
	for _, m := range modes {
		flags.BoolFunc(m.name, m.usage+", into docs/bench/"+m.name, func(text string) error { return s.selectMode(m.name, text) })
	}
	if err := flags.Parse(args); err != nil {
		return settings{}, err
	}
	if s.mode != "" && s.members > 1 {
		return settings{}, fmt.Errorf("-%s measures one member: leave out -members", s.mode)
	}
	partial := s.quick || s.nodes != publishedNodes || *workloads != "" || *contenders != "" && s.mode != "layers" && s.mode != "large"
	flags.Visit(func(f *flag.Flag) { partial = partial || strings.HasSuffix(f.Usage, scaleSuffix) })
	if (s.mode == "layers" || s.mode == "large") && *contenders == "" {
		*contenders = "^" + cleatTLS
	}
	s.applySize(seconds)
	if s.rounds < 1 || s.members < 1 || *seconds <= 0 {
		return settings{}, errors.New("-rounds, -members and -seconds must be above 0")
	}
	s.window = time.Duration(*seconds * float64(time.Second))
	s.chooseDirs(partial)
	return s, s.compileFilters(*workloads, *contenders)
}

// commandLine quotes arguments with spaces or characters that a shell would expand.
func commandLine(args []string) string {
	quoted := slices.Clone(args)
	for i, a := range args {
		if strings.ContainsAny(a, " ()|*?[]$&;<>") {
			quoted[i] = `"` + a + `"`
		}
	}
	return strings.Join(quoted, " ")
}

func (s *settings) selectMode(name, text string) error {
	chosen, err := strconv.ParseBool(text)
	if err != nil || !chosen {
		return err
	}
	if s.mode != "" && s.mode != name {
		return fmt.Errorf("run it apart from -%s", s.mode)
	}
	s.mode = name
	return nil
}

// applySize sets the number of keys and their size for the mode, and reduces
// everything for -quick.
func (s *settings) applySize(seconds *float64) {
	switch s.mode {
	case "large":
		s.keys, s.valueSize = 2_500_000, 8<<10 // 100 values stay within the request limit
	case "small":
		s.keys, s.valueSize = 10_000_000, 16
	case "kubernetes":
		*seconds = max(*seconds, 60) // all nodes renew six times
	}
	if s.quick {
		s.rounds, s.keys, s.leases, s.nodes = 1, s.keys/10, 10_000, s.nodes/10
		*seconds, s.warmup, s.settleTimeout = 1, 200*time.Millisecond, 12*time.Second
	}
}

// chooseDirs puts raw results below .build, and tables and plots where -out
// says or, of a complete run, where they are published.
func (s *settings) chooseDirs(partial bool) {
	kind := s.mode
	if s.members > 1 {
		kind = "cluster"
	}
	s.rawDir = filepath.Join(".build", "bench", kind)
	switch {
	case s.tablesDir != "":
	case s.renderFile != "":
		s.tablesDir = filepath.Dir(s.renderFile)
	case partial:
		s.tablesDir = s.rawDir
	default:
		s.tablesDir = filepath.Join("docs", "bench", kind)
	}
}

func (s *settings) compileFilters(workloads, contenders string) (err error) {
	if s.contenderFilter, err = regexp.Compile(contenders); err != nil {
		return fmt.Errorf("-contender: %w", err)
	}
	if s.workloadFilter, err = regexp.Compile(workloads); err != nil {
		return fmt.Errorf("-run: %w", err)
	}
	return nil
}

// scaleSuffix ends the usage of the flags that only -scale has. A run that sets
// one of them is partial.
const scaleSuffix = ", for -scale"

// intsFlag adds a flag for an increasing list of numbers.
func intsFlag(flags *flag.FlagSet, name, usage string, into *[]int, standard ...int) {
	*into = standard
	flags.Func(name, fmt.Sprintf("the `numbers` %s (default %s)%s", usage, joinInts(standard), scaleSuffix), func(text string) error {
		*into = nil
		for part := range strings.SplitSeq(text, ",") {
			n, err := strconv.Atoi(part)
			if err != nil {
				return err
			}
			if n < 1 || len(*into) > 0 && n <= slices.Max(*into) {
				return errors.New("the numbers must be above 0 and increase")
			}
			*into = append(*into, n)
		}
		return nil
	})
}

func joinInts(numbers []int) string {
	var texts []string
	for _, n := range numbers {
		texts = append(texts, strconv.Itoa(n))
	}
	return strings.Join(texts, ",")
}
