// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// cleanupTimeout limits each step of the cleanup.
const cleanupTimeout = 30 * time.Second

func checkCommand() *cli.Command {
	return &cli.Command{
		Name:  "check",
		Usage: "Test the performance of a cluster",
		Description: `The tests write and delete keys of their own and put load on the cluster. Run them
before it is in production.

Example:
  cleatctl check perf`,
		Subcommands: []*cli.Command{checkPerfCommand(), checkDatascaleCommand()},
	}
}

type loadTest struct {
	loadClients
	c      *cli.Context
	d      dialer
	out    *printer
	prefix string
}

// runLoadTest connects n clients and checks that the prefix is empty. The context is
// canceled by SIGINT or SIGTERM, so that the keys are deleted then.
func runLoadTest(c *cli.Context, n int, check func(context.Context, *loadTest) error) error {
	out, err := newPrinter(c, anyFormat)
	if err != nil {
		return err
	}
	d, err := chooseDialer(c)
	if err != nil {
		return err
	}
	ctx, stop := interruptible(c)
	defer stop()
	clients, err := connectClients(ctx, c, d, n)
	if err != nil {
		return err
	}
	defer clients.Close()
	t := &loadTest{loadClients: clients, c: c, d: d, out: out, prefix: c.String("prefix")}
	limited, cancel := withTimeout(ctx, c)
	defer cancel()
	existing, err := clients[0].Get(limited, t.prefix, clientv3.WithPrefix(), clientv3.WithLimit(1))
	if err != nil {
		return fmt.Errorf("look for keys under prefix %q: %w", t.prefix, interrupted(ctx, err))
	}
	if len(existing.Kvs) > 0 {
		return fmt.Errorf("keys exist under prefix %q: delete them with cleatctl del --prefix %s, or use another --prefix", t.prefix, t.prefix)
	}
	return check(ctx, t)
}

// say prints to standard output, as etcdctl does.
func (t *loadTest) say(format string, args ...any) { _ = t.out.printf(format, args...) } // a closed output does not fail the test

// cleanUp deletes the keys of the test, and compacts and defragments if requested.
// It also runs after an interruption.
func (t *loadTest) cleanUp() error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.c.Context), cleanupTimeout)
	defer cancel()
	deleted, err := t.loadClients[0].Delete(ctx, t.prefix, clientv3.WithPrefix())
	if err != nil {
		return fmt.Errorf("delete the keys under prefix %q: %w", t.prefix, err)
	}
	if t.c.Bool("auto-compact") {
		if err := t.compact(deleted.Header.GetRevision()); err != nil {
			return err
		}
	}
	if !t.c.Bool("auto-defrag") {
		return nil
	}
	for _, endpoint := range t.loadClients[0].Endpoints() {
		if err := t.defragment(endpoint); err != nil {
			return err
		}
	}
	return nil
}

func (t *loadTest) compact(rev int64) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.c.Context), cleanupTimeout)
	defer cancel()
	t.say("Compacting with revision %d", rev)
	if _, err := t.loadClients[0].Compact(ctx, rev, clientv3.WithCompactPhysical()); err != nil {
		return fmt.Errorf("compact up to %d: %w", rev, err)
	}
	t.say("Compacted with revision %d", rev)
	return nil
}

func (t *loadTest) defragment(endpoint string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.c.Context), cleanupTimeout)
	defer cancel()
	t.say("Defragmenting %q", endpoint)
	if _, err := t.loadClients[0].Defragment(ctx, endpoint); err != nil {
		return fmt.Errorf("defragment %s: %w", endpoint, err)
	}
	t.say("Defragmented %q", endpoint)
	return nil
}

// printFailures counts equal errors.
func (t *loadTest) printFailures(of loadResult) bool {
	if len(of.failures) == 0 {
		return false
	}
	t.say("FAIL: too many errors")
	for _, text := range slices.Sorted(maps.Keys(of.failures)) {
		t.say("FAIL: ERROR(%s) -> %d", text, of.failures[text])
	}
	return true
}

func checkPerfCommand() *cli.Command {
	return &cli.Command{
		Name:  "perf",
		Usage: "Test whether the cluster sustains a write rate",
		Description: `Writes 150 (s, 50 clients), 1000 (m, 200), 8000 (l, 500) or 15000 (xl, 1000) keys per
second for one minute. The test passes if the cluster reaches 90 % of the rate, no
request takes longer than 0.5 s, and the standard deviation is at most 0.1 s.

Examples:
  cleatctl check perf
  cleatctl check perf --load=m --duration=10s`,
		Flags: append(workloadFlags("/etcdctl-check-perf/"),
			&cli.DurationFlag{Name: "duration", Value: time.Minute, Usage: "Write keys for `DURATION`"}),
		Action: checkPerf,
	}
}

type perfWorkload struct{ rate, clients int }

var perfWorkloads = map[string]perfWorkload{"s": {150, 50}, "m": {1000, 200}, "l": {8000, 500}, "xl": {15000, 1000}}

func checkPerf(c *cli.Context) error {
	size, err := workload(c, perfWorkloads)
	if err != nil {
		return err
	}
	duration := c.Duration("duration")
	if duration < time.Second {
		return usageErrorf("--duration is at least 1s, not %s", duration)
	}
	return runLoadTest(c, size.clients, func(ctx context.Context, t *loadTest) error {
		result := t.putAtRate(ctx, size, duration)
		if err := t.cleanUp(); err != nil {
			t.say("FAIL: Cleanup failed during key deletion: ERROR(%v)", err)
		}
		if ctx.Err() != nil {
			return errors.New("interrupted before the test was complete")
		}
		return t.verdict(result, size)
	})
}

func (t *loadTest) putAtRate(ctx context.Context, size perfWorkload, duration time.Duration) loadResult {
	timed, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	return t.run(ctx, func(puts chan<- clientv3.Op) {
		sendAtRate(timed, size.rate, puts, func() clientv3.Op { return randomPut(t.prefix, 256, 1024) })
	})
}

// verdict applies etcdctl's limits and prints its messages.
func (t *loadTest) verdict(result loadResult, size perfWorkload) error {
	bad := t.printFailures(result)
	judge := func(good bool, pass, fail string, value any) {
		text := pass
		if !good {
			bad, text = true, fail
		}
		t.say(text, value)
	}
	judge(result.rate/float64(size.rate) > 0.9, "PASS: Throughput is %d writes/s", "FAIL: Throughput too low: %d writes/s", int(result.rate)+1)
	judge(result.slowest <= 0.5, "PASS: Slowest request took %fs", "Slowest request took too long: %fs", result.slowest)
	judge(result.stddev <= 0.1, "PASS: Stddev is %fs", "Stddev too high: %fs", result.stddev)
	if bad {
		t.say("FAIL")
		return fmt.Errorf("the cluster does not sustain %d writes per second: check its disks and cleatctl endpoint status --cluster", size.rate)
	}
	t.say("PASS")
	return nil
}

func checkDatascaleCommand() *cli.Command {
	return &cli.Command{
		Name:  "datascale",
		Usage: "Measure how much memory a member needs for a number of keys",
		Description: `Writes 10000 (s), 100000 (m), 1000000 (l) or 3000000 (xl) key-value pairs of 1 KiB
and compares the memory use of the first endpoint before and after.

Example:
  cleatctl check datascale --load=m --auto-compact`,
		Flags:  workloadFlags("/etcdctl-check-datascale/"),
		Action: checkDatascale,
	}
}

type datascaleWorkload struct{ keys, clients int }

var datascaleWorkloads = map[string]datascaleWorkload{"s": {10_000, 50}, "m": {100_000, 200}, "l": {1_000_000, 500}, "xl": {3_000_000, 1000}}

const (
	residentMemory   = "process_resident_memory_bytes"
	datascaleKeySize = 512 // bytes; and as many for the value
)

func checkDatascale(c *cli.Context) error {
	size, err := workload(c, datascaleWorkloads)
	if err != nil {
		return err
	}
	return runLoadTest(c, size.clients, func(ctx context.Context, t *loadTest) error {
		before, err := t.memory(ctx)
		if err != nil {
			return t.memoryUnknown("before", err)
		}
		t.say("Start data scale check for work load [%d key-value pairs, %d bytes per key-value, %d concurrent clients].", size.keys, 2*datascaleKeySize, size.clients)
		result := t.putAll(ctx, size)
		if ctx.Err() != nil {
			return errors.Join(errors.New("interrupted before the memory was measured"), t.cleanUp())
		}
		after, err := t.memory(ctx)
		if err != nil {
			return errors.Join(t.memoryUnknown("after", err), t.cleanUp())
		}
		if err := t.cleanUp(); err != nil {
			return err
		}
		if t.printFailures(result) {
			return errors.New("the memory was not measured because writes failed")
		}
		t.say("PASS: Approximate system memory used : %.2f MB.", (after-before)/(1<<20))
		return nil
	})
}

func (t *loadTest) memoryUnknown(when string, err error) error {
	t.say("FAIL: Could not read %s %s the put operations.", residentMemory, when)
	return err
}

// putAll writes all keys as fast as possible.
func (t *loadTest) putAll(ctx context.Context, size datascaleWorkload) loadResult {
	return t.run(ctx, func(puts chan<- clientv3.Op) {
		defer close(puts)
		for range size.keys {
			select {
			case puts <- randomPut(t.prefix, datascaleKeySize, datascaleKeySize):
			case <-ctx.Done():
				return
			}
		}
	})
}

// memory reads the resident memory from the metrics of the first endpoint.
func (t *loadTest) memory(ctx context.Context) (float64, error) {
	ctx, cancel := withTimeout(ctx, t.c)
	defer cancel()
	get, address, err := t.d.httpClient()
	if err != nil {
		return 0, err
	}
	defer get.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address+"/metrics", nil)
	if err != nil {
		return 0, err
	}
	reply, err := get.Do(request)
	if err != nil {
		return 0, fmt.Errorf("read the member's metrics: %w", err)
	}
	defer reply.Body.Close()
	lines := bufio.NewScanner(reply.Body)
	for lines.Scan() {
		if value, ok := strings.CutPrefix(lines.Text(), residentMemory+" "); ok {
			return strconv.ParseFloat(value, 64)
		}
	}
	return 0, errors.Join(fmt.Errorf("%s/metrics returned %s without the metric %s", address, reply.Status, residentMemory), lines.Err())
}

// httpClient returns a client for the first endpoint and its base URL.
func (d dialer) httpClient() (client *http.Client, address string, err error) {
	transport := &http.Transport{}
	if d.socket != "" {
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", d.socket)
		}
		return &http.Client{Transport: transport}, "http://localhost", nil
	}
	_, address = dialAddress(d.endpoints[0])
	if !d.usesTLS(d.endpoints[0]) {
		return &http.Client{Transport: transport}, "http://" + address, nil
	}
	transport.TLSClientConfig, err = d.tlsConfig()
	return &http.Client{Transport: transport}, "https://" + address, err
}
