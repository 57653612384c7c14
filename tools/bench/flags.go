// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// settings are the values of the flags.
type settings struct {
	args                            string // as they can be given again to make bench
	cleatd, cleatctl, etcd          string // programs
	applybench                      string
	tablesDir, rawDir               string
	renderFile                      string // raw results to render instead of a run
	publishFile                     string // likewise, to publish
	workloadFilter, contenderFilter *regexp.Regexp
	kubernetesOnly, recordOnly      bool
	wideOnly                        bool
	rounds                          int
	keys                            int // of the workloads storage and apply
	nodes, pods                     int // of -kubernetes
	objects                         int // of -record
	warmup, window                  time.Duration
	settleTimeout                   time.Duration // for background writes to end
	quick                           bool
}

// parse reads the flags. Partial and quick runs write to .build/bench, so that
// they never replace the published results by accident.
func parse(args []string) (settings, error) {
	s := settings{
		args: commandLine(args),
		keys: 1_000_000, warmup: 500 * time.Millisecond, settleTimeout: time.Minute,
	}
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	flags.StringVar(&s.cleatd, "cleatd", "bin/cleatd", "the cleatd to measure")
	flags.StringVar(&s.cleatctl, "cleatctl", "bin/cleatctl", "the cleatctl that issues the client certificate")
	flags.StringVar(&s.etcd, "etcd", ".build/peers/etcd", "the etcd to compare with")
	flags.StringVar(&s.applybench, "applybench", ".build/tools/applybench", "the program of the workload apply")
	flags.StringVar(&s.tablesDir, "out", "", "where to write tables (default docs/bench, or .build/bench for a partial run)")
	flags.StringVar(&s.renderFile, "render", "", "measure nothing; write tables from this `file` of raw results")
	flags.StringVar(&s.publishFile, "publish", "", "measure nothing; replace the published tables that this `file` of raw results has, except ratios and results")
	flags.IntVar(&s.rounds, "rounds", 3, "rounds of each workload, except apply, flood, storage, backup and catch-up; results are medians; with -wide, 5 by default")
	flags.BoolVar(&s.quick, "quick", false, "one round with windows of a second and a tenth of the keys")
	flags.BoolVar(&s.kubernetesOnly, "kubernetes", false, "measure Kubernetes' workloads (pods, control plane), into docs/bench/kubernetes")
	flags.IntVar(&s.nodes, "nodes", publishedNodes, "how many nodes -kubernetes has")
	flags.IntVar(&s.pods, "pods", publishedPods, "how many pods the workload pods of -kubernetes has")
	flags.BoolVar(&s.recordOnly, "record", false, "measure lease updates in one large member of cleat, through compactions, a backup and a join, into docs/bench/record")
	flags.IntVar(&s.objects, "objects", recordObjects, "how many objects -record has")
	flags.BoolVar(&s.wideOnly, "wide", false, "measure every feature through every interface at two sizes, into docs/bench/wide; needs etcdctl and etcdutl beside -etcd")
	workloads := flags.String("run", "", "only workloads, rows of -wide (\"FEATURE via INTERFACE\"), or phases of -record after the load, that match this regexp")
	contenders := flags.String("contender", "", "only contenders that match this regexp")
	seconds := flags.Float64("seconds", 2, "length of each measurement window; with -kubernetes or -record, the time between compactions, 300 by default; with -wide, 0.03 by default")
	if err := flags.Parse(args); err != nil {
		return settings{}, err
	}
	if s.rounds < 1 || s.pods < 1 || s.objects < 1 || *seconds <= 0 {
		return settings{}, errors.New("-rounds, -pods, -objects and -seconds must be above 0")
	}
	if s.kubernetesOnly && s.recordOnly || s.wideOnly && (s.kubernetesOnly || s.recordOnly) {
		return settings{}, errors.New("-kubernetes, -record and -wide are separate runs; give one of them")
	}
	if s.wideOnly && *contenders != "" {
		return settings{}, errors.New("-wide has no -contender; select interfaces with -run, such as -run 'via TLS'")
	}
	partial := s.quick || s.nodes != publishedNodes || s.pods != publishedPods || s.objects != recordObjects || *workloads != "" || *contenders != ""
	if (s.kubernetesOnly || s.recordOnly) && !isSet(flags, "seconds") {
		*seconds = cycleInterval.Seconds()
	}
	partial = partial || (s.kubernetesOnly || s.recordOnly) && *seconds < cycleInterval.Seconds()
	if s.kubernetesOnly {
		*seconds = max(*seconds, 60) // all nodes renew six times
	}
	if s.quick {
		s.rounds, s.keys, s.nodes, s.pods, s.objects = 1, s.keys/10, s.nodes/10, max(s.pods/10, 1), s.objects/10
		*seconds, s.warmup, s.settleTimeout = 1, 200*time.Millisecond, 12*time.Second
	}
	if s.wideOnly && (s.quick || !isSet(flags, "seconds")) {
		*seconds = wideWindow.Seconds()
	}
	if s.wideOnly && !s.quick && !isSet(flags, "rounds") {
		s.rounds = wideRounds
	}
	s.window = time.Duration(*seconds * float64(time.Second))
	s.chooseDirs(partial)
	return s, s.compileFilters(*workloads, *contenders)
}

func isSet(flags *flag.FlagSet, name string) (set bool) {
	flags.Visit(func(f *flag.Flag) { set = set || f.Name == name })
	return set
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

// chooseDirs puts raw results below .build, and tables where -out
// says or, of a complete run, where they are published.
func (s *settings) chooseDirs(partial bool) {
	kind := ""
	if s.kubernetesOnly {
		kind = "kubernetes"
	}
	if s.recordOnly {
		kind = "record"
	}
	if s.wideOnly {
		kind = "wide"
	}
	s.rawDir = filepath.Join(".build", "bench", kind)
	switch {
	case s.tablesDir != "":
	case s.renderFile != "":
		s.tablesDir = filepath.Dir(s.renderFile)
	case partial && s.publishFile == "":
		s.tablesDir = s.rawDir
	default:
		s.tablesDir = filepath.Join("docs", "bench", kind)
	}
}

func (s *settings) compileFilters(workloads, contenders string) (err error) {
	s.contenderFilter, err = regexp.Compile(contenders)
	if err != nil {
		return fmt.Errorf("-contender: %w", err)
	}
	s.workloadFilter, err = regexp.Compile(workloads)
	if err != nil {
		return fmt.Errorf("-run: %w", err)
	}
	return nil
}
