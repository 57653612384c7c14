// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"runtime/debug"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// A flooder is the user who overloads a member. It runs in a process of its own with idle
// priority: a real flood comes from other machines, and takes no CPU time from the member
// and the quiet user. Bench cannot lower its own priority, because only root could raise it again.
//
// The process prints floodRates twice: zeros when it has connected and starts, and the
// result after its standard input is closed.
type flooder struct {
	Address, CA, Cert, Key string
	Connections            int
}

// floodRates are per second. Requests that an overloaded member refuses do not count.
type floodRates struct{ Puts, ListedBytes float64 }

// flooderVariable makes bench act as the flooder that it holds as JSON.
const flooderVariable = "CLEAT_BENCH_FLOODER"

// floodWhile floods while do runs, which gets the ID of the process.
func (f flooder) floodWhile(ctx context.Context, do func(pid int) error) (rates floodRates, err error) {
	cmd, err := selfCommand(ctx, flooderVariable, f)
	if err != nil {
		return rates, err
	}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return rates, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return rates, err
	}
	if err := startIdle(cmd); err != nil {
		return rates, fmt.Errorf("start the flood with idle priority: %w", err)
	}
	printed := json.NewDecoder(stdout)
	if err = printed.Decode(&rates); err == nil {
		err = do(cmd.Process.Pid)
	}
	if err := errors.Join(err, stdin.Close(), printed.Decode(&rates), cmd.Wait()); err != nil {
		return rates, fmt.Errorf("flood: %w", err)
	}
	return rates, nil
}

// startIdle starts a process under SCHED_IDLE, which chrt sets before it executes the program.
// Go could pass that on only from a thread that then exits, and the members that this thread
// had started would get their parent-death signal.
func startIdle(cmd *exec.Cmd) error {
	chrt, err := exec.LookPath("chrt")
	if err != nil {
		return err
	}
	cmd.Path, cmd.Args = chrt, append([]string{chrt, "--idle", "0", cmd.Path}, cmd.Args[1:]...)
	return cmd.Start()
}

// runFlooder is the main function of the process that floodWhile starts.
func runFlooder(ctx context.Context, encoded string, stdin io.Reader, stdout io.Writer) (err error) {
	debug.SetGCPercent(clientGCPercent)
	var f flooder
	if err := json.Unmarshal([]byte(encoded), &f); err != nil {
		return fmt.Errorf("%s: %w", flooderVariable, err)
	}
	target := &member{address: f.Address}
	target.tls, err = (credentials{f.CA, f.Cert, f.Key}).load()
	if err != nil {
		return err
	}
	s, err := newSession(ctx, settings{}, cluster{target}, f.Connections)
	if err != nil {
		return err
	}
	defer s.close()
	out := json.NewEncoder(stdout)
	rates, err := s.overloadWhile(ctx, func() error {
		if err := out.Encode(floodRates{}); err != nil {
			return err
		}
		_, err := io.Copy(io.Discard, stdin)
		return err
	})
	return errors.Join(err, out.Encode(rates))
}

// overloadWhile puts on every connection and lists on one, in closed loops, while do runs.
func (s *session) overloadWhile(ctx context.Context, do func() error) (floodRates, error) {
	flooding, stop := context.WithCancel(ctx)
	defer stop()
	group, flooding := errgroup.WithContext(flooding)
	loop := func(count *atomic.Int64, request func() error) {
		group.Go(func() error {
			for flooding.Err() == nil {
				if err := request(); err == nil {
					count.Add(1)
				} else if flooding.Err() == nil && !isTransient(err) {
					return err
				}
			}
			return nil
		})
	}
	var puts, lists atomic.Int64
	start := time.Now()
	for _, client := range s.clients {
		loop(&puts, func() error {
			_, err := client.Put(flooding, randomKey(), value())
			return err
		})
	}
	loop(&lists, func() error {
		r, err := s.clients[0].Get(flooding, rangePrefix, clientv3.WithPrefix())
		if err == nil && len(r.Kvs) != listedKeys {
			return errMissingKeys
		}
		return err
	})
	err := do()
	stop()
	seconds := time.Since(start).Seconds()
	rates := floodRates{float64(puts.Load()) / seconds, float64(lists.Load()*listedKeys*listedValue) / seconds}
	return rates, errors.Join(group.Wait(), err)
}

var errMissingKeys = errors.New("a range returned too few keys")
