// SPDX-License-Identifier: Apache-2.0

package shell

import (
	"encoding/gob"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
)

// GuardName is the name of the guard's process. cleatctl runs [Guard] when it is started under it.
const GuardName = "lock-guard"

const (
	// sweepInterval is how often a job that is being stopped is searched for orphans.
	sweepInterval = 100 * time.Millisecond

	// grace is the time between SIGTERM and SIGKILL when the next holder may have the lock already.
	// It lets a program such as sudo or docker pass the signal on, which SIGKILL would prevent.
	grace = 500 * time.Millisecond
)

// processes are those of one job.
type processes interface {
	// start starts the command.
	start(command *exec.Cmd) error

	// terminate sends SIGTERM to the command and its descendants. It spares those
	// that the job may have started to clean up. A later call sends SIGTERM to the ones that
	// have since lost their parent.
	terminate()

	// kill sends SIGKILL to all of them. It must be repeated, because they may be forking.
	kill()

	// sweep reaps the orphans that have exited, and describes the processes that remain.
	// If it returns none after the command was reaped, the job has no process left.
	sweep() []string

	// childExited receives when sweep may have something to reap.
	childExited() <-chan os.Signal
}

// guard is the parent of a job, and carries out cleatctl's orders.
type guard struct {
	all     processes
	reports *gob.Encoder

	deadline time.Duration // on sharedClock; zero: none
	lost     bool          // the deadline can no longer be extended
	stopping bool
	result   JobResult
}

// runGuard runs a job with an environment and output streams, and returns when it is over.
func runGuard(connection io.ReadWriteCloser, all processes, env []string, stdout, stderr io.Writer) {
	// The kernel signals the command when the thread that has started it exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	orders, stopReading := receive[order](connection)
	defer stopReading()
	first := <-orders
	if len(first.Args) == 0 { // cleatctl is gone
		return
	}
	g := guard{all: all, reports: gob.NewEncoder(connection), deadline: first.Deadline}
	if g.isOverdue() {
		g.send(report{Done: true, Failure: "the lease may have expired"})
		return
	}
	command := exec.Command(first.Args[0], first.Args[1:]...)
	command.Env, command.Stdout, command.Stderr = env, stdout, stderr
	if err := all.start(command); err != nil {
		g.send(report{Done: true, Failure: err.Error()})
		return
	}
	exited := make(chan *os.ProcessState, 1)
	go func() {
		_ = command.Wait() // ProcessState has the result
		exited <- command.ProcessState
	}()
	g.watch(orders, exited)
	g.send(report{Done: true, Result: g.result})
}

// watch returns when the job is released, or has been stopped and has no process left.
func (g *guard) watch(orders <-chan order, exited <-chan *os.ProcessState) {
	var overdue <-chan time.Time
	for {
		select {
		case o, open := <-orders:
			if o.Release {
				return
			}
			if !open {
				o.Lost, orders = Freed, nil
			}
			g.obey(o)
		case state := <-exited:
			exited = nil
			g.result.Code, g.result.Status = state.ExitCode(), state.String()
			g.send(report{Result: g.result})
		case <-overdue:
			if running := g.all.sweep(); len(running) > 0 {
				g.send(report{Lingering: running})
			}
		case <-g.all.childExited():
			g.all.sweep()
		case <-g.nextCheck():
		}
		switch {
		case g.isOverdue():
			g.result.Killed = g.result.Killed || exited != nil || len(g.all.sweep()) > 0
			g.lost, g.stopping = true, true
			g.all.kill()
		case g.stopping:
			g.all.terminate()
		default:
			continue
		}
		if running := g.all.sweep(); exited == nil && len(running) == 0 {
			return
		}
		if overdue == nil {
			overdue = time.After(patience)
		}
	}
}

func (g *guard) obey(o order) {
	g.stopping = g.stopping || o.Stop || o.Lost != 0
	switch {
	case g.deadline == 0:
	case o.Lost == Freed:
		g.lost, g.deadline = true, min(g.deadline, sharedClock()+grace)
	case o.Lost == Unconfirmed || g.lost:
		g.lost = true
	default:
		g.deadline = o.Deadline
	}
}

func (g *guard) isOverdue() bool { return g.deadline != 0 && sharedClock() >= g.deadline }

// nextCheck receives at the deadline, and at intervals while the job is being stopped.
func (g *guard) nextCheck() <-chan time.Time {
	left := g.deadline - sharedClock()
	switch {
	case g.stopping && (g.deadline == 0 || g.result.Killed):
		return time.After(sweepInterval)
	case g.stopping:
		return time.After(min(left, sweepInterval))
	case g.deadline == 0:
		return nil
	}
	return time.After(left)
}

func (g *guard) send(r report) {
	_ = g.reports.Encode(r) // if cleatctl is gone, the orders are closed
}

// startInProcess runs the guard as a goroutine, where a process of its own could do no more.
func (j Job) startInProcess() (io.ReadWriteCloser, func(done bool), error) {
	ours, theirs := net.Pipe()
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		runGuard(theirs, new(commandOnly), j.Env, j.Stdout, j.Stderr)
	}()
	return ours, func(bool) { <-returned }, nil
}

// commandOnly is a job whose descendants cannot be found.
type commandOnly struct {
	process    *os.Process
	terminated bool
}

func (c *commandOnly) start(command *exec.Cmd) error {
	dieWithParent(command)
	err := command.Start()
	c.process = command.Process
	return err
}

func (c *commandOnly) terminate() {
	if c.terminated {
		return
	}
	c.terminated = true
	if runtime.GOOS == "windows" { // it has no signal that asks a process to exit
		c.kill()
		return
	}
	_ = c.process.Signal(syscall.SIGTERM) // it may have exited
}

func (c *commandOnly) kill() {
	_ = c.process.Kill() // it may have exited
}

func (*commandOnly) sweep() []string               { return nil }
func (*commandOnly) childExited() <-chan os.Signal { return nil }
