// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/internal/backoff"
)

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
		return size, usageErrorf("--load is s, m, l or xl, not %q", c.String("load"))
	}
	return size, noArguments(c)
}

// loadClients are clients with a connection each.
type loadClients []*clientv3.Client

// connectClients stops when ctx is done.
func connectClients(ctx context.Context, c *cli.Context, d dialer, n int) (loadClients, error) {
	user, err := d.identify(c) // once, not for each connection
	if err != nil {
		return nil, err
	}
	d.identity = &user
	d.remember(c)
	var all loadClients
	for range n {
		connected, err := d.connect(c)
		if err == nil {
			all = append(all, connected)
		}
		if err != nil || ctx.Err() != nil {
			all.Close()
			return nil, interrupted(ctx, err)
		}
	}
	return all, nil
}

// Close closes the connections. Errors no longer matter.
func (all loadClients) Close() {
	for _, each := range all {
		_ = each.Close()
	}
}

// run sends the requests of produce, which closes the channel after the last. It waits for
// requests in flight even if ctx is done: otherwise one could arrive after the cleanup.
func (t *loadTest) run(ctx context.Context, produce func(chan<- clientv3.Op)) loadResult {
	ctx, all := context.WithoutCancel(ctx), t.loadClients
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
