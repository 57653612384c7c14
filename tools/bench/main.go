// SPDX-License-Identifier: Apache-2.0

// Bench measures cleat beside real etcd, on one machine, in one run. Its flags
// and results are in docs/performance.md.
//
// A contender is a way to run a server: cleat over mutual TLS, etcd over mutual
// TLS, or etcd in plaintext.
//
//	scenario    a fresh cluster of one contender, its connections and its data
//	workload    what clients do there, a row in the tables
//	measurement one workload during one time window: latencies, CPU, memory
//	report      medians of all rounds, rendered as tables
//
// Contenders alternate within a round, so that whatever else the machine does
// affects all of them. Clients and servers share its cores: throughput depends
// on the client's part of the work, CPU time per operation does not.
//
// The wide run, in the files wide*.go, times every feature through every interface instead.
//
// Bench knows cleatd and etcd only as programs and by their protocols.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"syscall"
)

// clientGCPercent is high because the client's garbage collector takes CPU time from the servers.
const clientGCPercent = 400

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), stopSignals()...)
	defer stop()
	if user := os.Getenv(quietVariable); user != "" {
		exit(runQuietUser(ctx, user, os.Stdout))
	}
	if user := os.Getenv(flooderVariable); user != "" {
		exit(runFlooder(ctx, user, os.Stdin, os.Stdout))
	}
	exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// stopSignals leaves out SIGHUP when it is ignored, as under nohup.
func stopSignals() []os.Signal {
	all := []os.Signal{syscall.SIGINT, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		all = append(all, syscall.SIGHUP)
	}
	return all
}

func exit(err error) {
	if err == nil || errors.Is(err, flag.ErrHelp) {
		os.Exit(0)
	}
	fmt.Fprintln(os.Stderr, "bench:", err)
	os.Exit(1)
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	s, err := parse(args)
	if err != nil {
		return err
	}
	if s.renderFile != "" {
		r, err := loadReport(s.renderFile)
		if err != nil {
			return err
		}
		return r.render(s.tablesDir)
	}
	if s.publishFile != "" {
		r, err := loadReport(s.publishFile)
		if err != nil {
			return err
		}
		return r.publish(s.tablesDir)
	}
	debug.SetGCPercent(clientGCPercent)
	root, err := makeDataRoot()
	if err != nil {
		return err
	}
	defer os.RemoveAll(root)

	all, err := contenders(s, root)
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(c contender) bool { return !s.contenderFilter.MatchString(c.name) })
	report := newReport(ctx, s)
	if probe, err := newCgroup(); err != nil {
		report.NoCgroup = err.Error()
	} else {
		probe.remove()
	}
	b := bench{settings: s, root: root, contenders: all, log: stderr}
	failed := b.measureAll(ctx, report)
	if ctx.Err() != nil {
		failed = context.Cause(ctx)
	}
	report.sort(scenarios())
	report.computeRatios()
	fmt.Fprint(stdout, report.text())
	if failed != nil {
		return fmt.Errorf("stopped early, no results written: %w", failed)
	}
	if err := report.save(s.rawDir); err != nil {
		return err
	}
	return report.render(s.tablesDir)
}

// makeDataRoot makes the directory for all data of the servers. It is not in
// the system's temporary directory, which may be in memory, where fsync is free.
func makeDataRoot() (string, error) {
	build, err := filepath.Abs(".build")
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(build, 0o755); err != nil {
		return "", err
	}
	return os.MkdirTemp(build, "bench-")
}

// A bench is one run of the program.
type bench struct {
	settings
	root       string // of the servers' data
	contenders []contender
	log        io.Writer
}

// measureAll runs the workloads that the flags select.
func (b bench) measureAll(ctx context.Context, r *report) error {
	if b.wideOnly {
		return b.wide(ctx, r)
	}
	if b.recordOnly {
		return b.hostedRecord(ctx, r)
	}
	if b.kubernetesOnly {
		if err := b.podLifeCycle(ctx, r); err != nil {
			return err
		}
		return b.kubernetes(ctx, r)
	}
	if err := b.runScenarios(ctx, scenarios(), r); err != nil {
		return err
	}
	if err := b.apply(ctx, r); err != nil {
		return err
	}
	if err := b.flood(ctx, r); err != nil {
		return err
	}
	if err := b.storage(ctx, r); err != nil {
		return err
	}
	if err := b.backup(ctx, r); err != nil {
		return err
	}
	return b.catchUp(ctx, r)
}
