// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// cleatctl runs a command on the machine, if that is on. An exit code other than 0 is an
// error.
func (m *machine) cleatctl(ctx context.Context, args ...string) (output string, err error) {
	if !m.process.Running() {
		return "", fmt.Errorf("cleatd does not run on %s", m)
	}
	m.noteCommand(args[0])
	var stdout, stderr strings.Builder
	p := m.Start(map[string]string{"HOME": m.Disk.Dir}, func(*host.Process) error {
		line := append([]string{"cleatctl", "--socket", m.path("socket")}, args...)
		if code := ctl.Main(line, strings.NewReader(""), &stdout, &stderr); code != 0 {
			return fmt.Errorf("exit code %d", code)
		}
		return nil
	})
	select {
	case <-p.Done():
	case <-ctx.Done():
		p.Kill()
	}
	if errors.Is(p.Err(), host.ErrPanic) {
		m.cluster.failf(ruleLives, "cleatctl %s on %s: %v", strings.Join(args, " "), m, p.Err())
	}
	if p.Err() != nil {
		err = fmt.Errorf("cleatctl %s on %s: %w: %s", strings.Join(args, " "), m, p.Err(), strings.TrimSpace(stderr.String()))
	}
	m.logf("cleatctl %s: %v %s", strings.Join(args, " "), p.Err(), strings.TrimSpace(stderr.String()))
	return stdout.String(), err
}

// administer repeats a command on one member after another until it succeeds.
func (c *cluster) administer(ctx context.Context, args ...string) (output string, err error) {
	next := 0
	err = eventually(ctx, 15*time.Second, func(ctx context.Context) (err error) {
		members := c.members()
		output, err = members[next%len(members)].cleatctl(ctx, args...)
		next++
		return err
	})
	return output, err
}

// newFolder returns an unused path on no machine's disk.
func (c *cluster) newDir() string {
	c.dirs++
	return fmt.Sprint(host.Root, "/folder-", c.dirs)
}

var tokenPattern = regexp.MustCompile(`cleat1\.[^\s'"]+`)

// token runs a command that prints a token.
func (c *cluster) token(ctx context.Context, args ...string) (string, error) {
	output, err := c.administer(ctx, args...)
	return tokenPattern.FindString(output), err
}

// eventually repeats try, each time with a timeout, until it succeeds. When ctx ends it
// returns the last error.
func eventually(ctx context.Context, timeout time.Duration, try func(context.Context) error) error {
	for {
		short, cancel := context.WithTimeout(ctx, timeout)
		err := try(short)
		cancel()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// requireSoon requires that a check soon succeeds.
func (c *cluster) requireSoon(rule string, check func() error) {
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery()+15*time.Second)
	defer cancel()
	if err := eventually(ctx, time.Minute, func(context.Context) error { return check() }); err != nil {
		c.fail(rule, err.Error())
	}
}

// sendCompaction tells the workload first, which knows a request only by its revision.
func (c *cluster) sendCompaction(ctx context.Context, kv pb.KVClient, r *pb.CompactionRequest) error {
	c.workload.Announce(r)
	_, err := kv.Compact(ctx, r)
	return err
}
