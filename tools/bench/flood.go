// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// floodStats tell how much one user's flood delays another user.
type floodStats struct {
	Contender string  `json:"contender"`
	PutAlone  float64 `json:"put_p99_ms_alone"`
	PutP50    float64 `json:"put_p50_ms_in_flood"`
	PutP99    float64 `json:"put_p99_ms_in_flood"`
	GetAlone  float64 `json:"get_p99_ms_alone"`
	GetP50    float64 `json:"get_p50_ms_in_flood"`
	GetP99    float64 `json:"get_p99_ms_in_flood"`
	Failed    int     `json:"failed_requests"` // of the quiet user
	Puts      float64 `json:"flood_puts_per_s"`
	Listed    float64 `json:"flood_listed_bytes_per_s"`
	OtherCPU  float64 `json:"cpu_share_of_others"`
}

func (f floodStats) noise() float64    { return f.OtherCPU }
func (f floodStats) contender() string { return f.Contender }

const (
	floodWorkload    = "flood"
	floodConnections = 1_000
	floodWindows     = 5 // in each of the two measurements
	listedKeys       = 10_000
	listedValue      = 10_000
	quietInterval    = 20 * time.Millisecond // between two puts, and between two gets
)

// flood measures a quiet user alone, and then while another user overloads the member.
func (b bench) flood(ctx context.Context, report *report) (err error) {
	report.Floods, err = measureRounds(b, floodWorkload, 1, func(c contender) (floodStats, error) {
		return b.measureFlood(ctx, c)
	})
	return err
}

func (b bench) measureFlood(ctx context.Context, c contender) (f floodStats, err error) {
	all, err := startCluster(ctx, c, b.root, 1)
	if err != nil {
		return f, err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, 4)
	if err != nil {
		return f, err
	}
	defer s.close()
	if err := s.putObjects(ctx, 4, listedKeys, putsPerTxn, rangeKey, randomValues(listedValue)); err != nil {
		return f, fmt.Errorf("load: %w", err)
	}
	flooding, err := c.user(ctx, s.member, floodName)
	if err != nil {
		return f, err
	}
	files, err := c.user(ctx, s.member, quietName)
	if err != nil {
		return f, err
	}
	if err := s.waitIdle(ctx); err != nil {
		return f, err
	}
	quiet := quietUser{s.member.address, files.ca, files.cert, files.key, 4 * s.warmup, floodWindows * s.window}
	alone, err := quiet.spawn(ctx)
	if err != nil {
		return f, err
	}
	var flooded quietResult
	var used usage
	rates, err := flooder{s.member.address, flooding.ca, flooding.cert, flooding.key, floodConnections}.floodWhile(ctx, func(pid int) error {
		m, err := startMeter(s.member.pid(), pid)
		if err != nil {
			return err
		}
		flooded, err = quiet.spawn(ctx)
		if err != nil {
			return err
		}
		used, err = m.stop()
		return err
	})
	f.Puts, f.Listed, f.OtherCPU = rates.Puts, rates.ListedBytes, used.otherCPU
	f.Contender, f.Failed = c.name, alone.Failed+flooded.Failed
	f.PutAlone, f.PutP50, f.PutP99 = alone.Put.P99, flooded.Put.P50, flooded.Put.P99
	f.GetAlone, f.GetP50, f.GetP99 = alone.Get.P99, flooded.Get.P50, flooded.Get.P99
	return f, err
}

// A quietUser sends a few puts and linearizable gets. It runs in a process of its own,
// so that the garbage collector of this one does not delay it.
type quietUser struct {
	Address, CA, Cert, Key string
	Warmup, Window         time.Duration
}

type quietResult struct {
	Put, Get stats
	Failed   int
}

// quietVariable makes bench act as the quietUser that it holds as JSON.
const quietVariable = "CLEAT_BENCH_QUIET_USER"

func (q quietUser) spawn(ctx context.Context) (r quietResult, err error) {
	cmd, err := selfCommand(ctx, quietVariable, q)
	if err != nil {
		return r, err
	}
	out, err := cmd.Output()
	if err != nil {
		return r, fmt.Errorf("quiet user: %w", err)
	}
	err = json.Unmarshal(out, &r)
	return r, err
}

// selfCommand runs this program with an environment variable that holds a user as JSON.
func selfCommand(ctx context.Context, variable string, user any) (*exec.Cmd, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	encoded, err := json.Marshal(user)
	cmd := exec.CommandContext(ctx, self)
	cmd.Env, cmd.Stderr = append(os.Environ(), variable+"="+string(encoded)), os.Stderr
	return cmd, err
}

// runQuietUser is the main function of the process that spawn starts.
func runQuietUser(ctx context.Context, encoded string, stdout io.Writer) (err error) {
	var q quietUser
	if err := json.Unmarshal([]byte(encoded), &q); err != nil {
		return fmt.Errorf("%s: %w", quietVariable, err)
	}
	target := member{address: q.Address}
	target.tls, err = (credentials{q.CA, q.Cert, q.Key}).load()
	if err != nil {
		return err
	}
	client, err := target.client(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	return json.NewEncoder(stdout).Encode(q.measure(ctx, client))
}

// measure starts each request on time, whether or not earlier ones have returned. The
// latency of a request that fails counts too.
func (q quietUser) measure(ctx context.Context, client clientv3.KV) quietResult {
	ctx, cancel := context.WithTimeout(ctx, q.Warmup+q.Window+time.Minute)
	defer cancel()
	requests := []clientv3.Op{clientv3.OpPut("quiet", value()), clientv3.OpGet("quiet")}
	var took [2]latencies
	var failed atomic.Int64
	var running sync.WaitGroup
	begin := time.Now()
	for i := range 2 * (q.Warmup + q.Window) / quietInterval {
		due := i * quietInterval / 2
		if waitUntil(ctx, begin.Add(due)) != nil {
			break
		}
		running.Go(func() {
			start := time.Now()
			if _, err := client.Do(ctx, requests[i%2]); err != nil {
				failed.Add(1)
			}
			if due >= q.Warmup {
				took[i%2].add(time.Since(start))
			}
		})
	}
	running.Wait()
	summary := func(l *latencies) stats {
		return measurement{elapsed: q.Window, latencies: l.take()}.stats()
	}
	return quietResult{summary(&took[0]), summary(&took[1]), int(failed.Load())}
}

func (r *report) floodTable() table {
	note := fmt.Sprintf("One user puts over %s connections and lists %d MB, in closed loops, from a process with idle priority. Another user sends %d puts and as many linearizable gets a second, "+
		"first alone and then during the flood. The users have different certificates, and share the cores with the member. One round.",
		formatCount(floodConnections), listedKeys*listedValue/1_000_000, time.Second/quietInterval)
	return sideBySide("A quiet user beside a flood", note, r.Floods, []row[floodStats]{
		{"put alone, p99", " ms", 1, func(f floodStats) float64 { return f.PutAlone }},
		{"put during the flood, p50", " ms", 1, func(f floodStats) float64 { return f.PutP50 }},
		{"put during the flood, p99", " ms", 1, func(f floodStats) float64 { return f.PutP99 }},
		{"put, p99 during the flood ÷ alone", "", 1, func(f floodStats) float64 { return ratio(f.PutP99, f.PutAlone) }},
		{"get alone, p99", " ms", 1, func(f floodStats) float64 { return f.GetAlone }},
		{"get during the flood, p50", " ms", 1, func(f floodStats) float64 { return f.GetP50 }},
		{"get during the flood, p99", " ms", 1, func(f floodStats) float64 { return f.GetP99 }},
		{"get, p99 during the flood ÷ alone", "", 1, func(f floodStats) float64 { return ratio(f.GetP99, f.GetAlone) }},
		{"failed requests of the quiet user", "", 0, func(f floodStats) float64 { return float64(f.Failed) }},
		{"the flood's puts", "/s", 0, func(f floodStats) float64 { return f.Puts }},
		{"the flood's lists", " MB/s", 0, func(f floodStats) float64 { return f.Listed / 1e6 }},
	})
}
