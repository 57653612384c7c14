// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/internal/backoff"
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
	clients []*clientv3.Client // with a connection each
	c       *cli.Context
	d       connect.Dialer
	out     *output.Printer
	prefix  string
}

// runLoadTest connects n clients and checks that the prefix is empty. The context is
// canceled by SIGINT or SIGTERM, so that the keys are deleted then.
func runLoadTest(c *cli.Context, n int, check func(context.Context, *loadTest) error) error {
	out, d, err := connect.Prepare(c, output.AnyFormat, connect.Choose)
	if err != nil {
		return err
	}
	ctx, stop := connect.Interruptible(c)
	defer stop()
	t := &loadTest{c: c, d: d, out: out, prefix: c.String("prefix")}
	for range n {
		connected, err := d.Connect(c)
		if err != nil {
			return connect.Interrupted(ctx, err)
		}
		defer connected.Close()
		if ctx.Err() != nil {
			return connect.Interrupted(ctx, nil)
		}
		t.clients = append(t.clients, connected)
	}
	limited, cancel := connect.WithTimeout(ctx, c)
	defer cancel()
	existing, err := t.clients[0].Get(limited, t.prefix, clientv3.WithPrefix(), clientv3.WithLimit(1))
	if err != nil {
		return fmt.Errorf("look for keys under prefix %q: %w", t.prefix, connect.Interrupted(ctx, err))
	}
	if len(existing.Kvs) > 0 {
		return fmt.Errorf("keys exist under prefix %q: delete them with cleatctl del --prefix %s, or use another --prefix", t.prefix, t.prefix)
	}
	return check(ctx, t)
}

// say prints to standard output, as etcdctl does.
func (t *loadTest) say(format string, args ...any) { _ = t.out.Printf(format, args...) } // a closed output does not fail the test

// cleanUp deletes the keys of the test, and compacts and defragments if requested.
// It also runs after an interruption.
func (t *loadTest) cleanUp() error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.c.Context), cleanupTimeout)
	defer cancel()
	deleted, err := t.clients[0].Delete(ctx, t.prefix, clientv3.WithPrefix())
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
	for _, endpoint := range t.clients[0].Endpoints() {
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
	if _, err := t.clients[0].Compact(ctx, rev, clientv3.WithCompactPhysical()); err != nil {
		return fmt.Errorf("compact up to %d: %w", rev, err)
	}
	t.say("Compacted with revision %d", rev)
	return nil
}

func (t *loadTest) defragment(endpoint string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.c.Context), cleanupTimeout)
	defer cancel()
	t.say("Defragmenting %q", endpoint)
	if _, err := t.clients[0].Defragment(ctx, endpoint); err != nil {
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
		return cmdline.Errorf("--duration is at least 1s, not %s", duration)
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
	ctx, cancel := connect.WithTimeout(ctx, t.c)
	defer cancel()
	get, address, err := t.d.HTTPClient()
	if err != nil {
		return 0, err
	}
	defer get.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address+"/metrics", nil)
	if err != nil {
		return 0, err
	}
	response, err := get.Do(request)
	if err != nil {
		return 0, fmt.Errorf("read the member's metrics: %w", err)
	}
	defer response.Body.Close()
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		if value, ok := strings.CutPrefix(lines.Text(), residentMemory+" "); ok {
			return strconv.ParseFloat(value, 64)
		}
	}
	return 0, errors.Join(fmt.Errorf("%s/metrics returned %s without the metric %s", address, response.Status, residentMemory), lines.Err())
}

var workloadNames = map[string]string{
	"s": "s", "small": "s", "m": "m", "medium": "m", "l": "l", "large": "l", "xl": "xl", "xlarge": "xl",
}

func workloadFlags(prefix string) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "load", Value: "s", Usage: "Workload `SIZE`: s, m, l or xl"},
		&cli.StringFlag{Name: "prefix", Value: prefix, Usage: "Write keys that begin with `PREFIX`, under which no keys may exist"},
		&cli.BoolFlag{Name: "auto-compact", Usage: "Compact the history afterwards"},
		&cli.BoolFlag{Name: "auto-defrag", Usage: "Defragment the storage afterwards (not needed for cleat members)"},
	}
}

func workload[T any](c *cli.Context, loads map[string]T) (T, error) {
	size, ok := loads[workloadNames[strings.ToLower(c.String("load"))]]
	if !ok {
		return size, cmdline.Errorf("--load is s, m, l or xl, not %q", c.String("load"))
	}
	return size, cmdline.NoArguments(c)
}

// run sends the requests of produce, which closes the channel after the last. It waits for
// requests in flight even if ctx is done: otherwise one could arrive after the cleanup.
func (t *loadTest) run(ctx context.Context, produce func(chan<- clientv3.Op)) loadResult {
	ctx, all := context.WithoutCancel(ctx), t.clients
	puts := make(chan clientv3.Op, len(all))
	took, failed := make([][]time.Duration, len(all)), make([]map[string]int, len(all))
	var working sync.WaitGroup
	working.Go(func() { produce(puts) })
	start, limit := time.Now(), t.c.Duration("command-timeout")
	for i, each := range all {
		working.Go(func() {
			failed[i] = map[string]int{}
			for op := range puts {
				began := time.Now()
				limited, cancel := context.WithTimeout(ctx, limit)
				_, err := each.Do(limited, op)
				cancel()
				if err != nil {
					failed[i][err.Error()]++
					continue
				}
				took[i] = append(took[i], time.Since(began))
			}
		})
	}
	working.Wait()
	return summarize(time.Since(start), took, failed)
}

type loadResult struct {
	rate            float64 // puts a second
	slowest, stddev float64 // in seconds
	failures        map[string]int
}

func summarize(total time.Duration, took [][]time.Duration, failed []map[string]int) loadResult {
	t := loadResult{failures: map[string]int{}}
	for _, each := range failed {
		for text, n := range each {
			t.failures[text] += n
		}
	}
	var n, mean, squares float64 // Welford's
	for _, each := range took {
		for _, one := range each {
			n++
			seconds := one.Seconds()
			t.slowest = max(t.slowest, seconds)
			off := seconds - mean
			mean += off / n
			squares += off * (seconds - mean)
		}
	}
	if n > 0 {
		t.rate, t.stddev = n/total.Seconds(), math.Sqrt(squares/n)
	}
	return t
}

// randomPut writes a unique key. The sizes are etcdctl's.
func randomPut(prefix string, keySize, valueSize int) clientv3.Op {
	key := make([]byte, keySize)
	binary.PutVarint(key, rand.Int64())
	return clientv3.OpPut(prefix+string(key), string(make([]byte, valueSize)))
}

// sendAtRate sends requests at a constant rate until ctx is done, then closes the
// channel. It catches up on delays of at most 100 ms.
func sendAtRate(ctx context.Context, rate int, puts chan<- clientv3.Op, next func() clientv3.Op) {
	defer close(puts)
	step, due := time.Second/time.Duration(rate), time.Now()
	for {
		if early := time.Until(due); early > 0 {
			if backoff.Sleep(ctx, early) != nil {
				return
			}
		} else if early < -100*time.Millisecond {
			due = time.Now()
		}
		select {
		case puts <- next():
		case <-ctx.Done():
			return
		}
		due = due.Add(step)
	}
}
