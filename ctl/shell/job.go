// SPDX-License-Identifier: Apache-2.0

package shell

import (
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// A [Job] runs the command that "cleatctl lock" protects, and stops it together with
// its descendants.
//
//	cleatctl ── orders ──► guard ──► command ──► descendants
//	         ◄─ reports ──
//
// The invariant: the job's processes have been sent SIGKILL by its deadline, which the caller
// sets before the earliest expiry of its lease. cleatctl cannot ensure that alone, because it may be
// killed or suspended, so a second process does, the guard:
//
//   - If cleatctl is cut off or suspended, no order extends the deadline, and the guard kills the job.
//   - If cleatctl is killed, the guard's connection is closed. Nobody would notice a revocation of the
//     lease any more, so the guard stops the job as after a loss of the lock.
//   - If the guard is killed, its orphans become cleatctl's children, and cleatctl kills them.
//   - The guard has its own name and session, so a signal to all processes named cleatctl, or to
//     cleatctl's process group, does not reach it.
//
// Not covered are a machine that is paused, SIGKILL for both cleatctl and the guard, processes that
// cleatctl's user may not signal, and work that the job has handed to another service.
//
// Once a job is being stopped, Run returns only after all its processes have exited, so
// that the caller can hold the lock until then. A command that exits by itself may leave
// processes behind, such as a daemon that it has started.
//
// The job stays in cleatctl's process group. A group of its own would be easier to signal,
// but it could not read from the terminal, and a supervisor that kills cleatctl's group
// would miss it. Only Linux lets a process find all its descendants without a group. On
// other systems, the job is the command's own process, and the guard is a goroutine.

// patience is how long a job usually takes at most to exit after a signal.
const patience = 5 * time.Second

// Job is a command to run once. Run calls its functions.
type Job struct {
	Args, Env      []string
	Stdout, Stderr io.Writer

	Deadline func() time.Time // when the job is killed; nil: never
	Extended <-chan struct{}  // it receives when Deadline has moved
	Lost     <-chan Loss      // it stops the job

	// These run in goroutines of their own, so that a blocked message does not delay an extension.
	Signaled  func(os.Signal)        // a signal to cleatctl stops the job
	Lingering func(running []string) // these processes have not exited some time after SIGTERM
}

// Loss says how a lock was lost. After either kind, the deadline is no longer extended.
type Loss int

const (
	// Freed means that the next holder may have the lock. The job is killed after a short grace period.
	Freed Loss = iota + 1

	// Unconfirmed means that the lease lasts until the deadline, and so may the job's cleanup.
	Unconfirmed
)

// JobResult says how the command has exited.
type JobResult struct {
	Code   int    // -1 after a signal
	Status string // such as "exit status 3"
	Killed bool   // a process of the job was still running at the deadline
}

// ExitCode and String are those of [os.ProcessState].
func (r JobResult) ExitCode() int  { return r.Code }
func (r JobResult) String() string { return r.Status }

// JobSignals returns the signals that ask cleatctl to stop. A SIGHUP that is ignored, as
// under nohup, stays so.
func JobSignals() []os.Signal {
	signals := []os.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	return signals
}

// Run starts the command and waits for it. It fails if the command is not started, or if the
// guard is killed. Either way, no process of the job is left.
//
// The caller must catch Signals before and after Run, and cancel ctx on one. ctx only
// prevents the start: from then on, Run handles the signals.
func (j Job) Run(ctx context.Context) (JobResult, error) {
	signals := make(chan os.Signal, len(JobSignals()))
	signal.Notify(signals, JobSignals()...)
	defer signal.Stop(signals)
	if ctx.Err() != nil {
		return JobResult{}, j.notRun(context.Cause(ctx))
	}

	// A message to a closed pipe, as after Ctrl-C on "2>&1 | tee", must not kill cleatctl.
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE)
	defer signal.Stop(brokenPipe)

	connection, wait, err := j.startGuard()
	if err != nil {
		return JobResult{}, j.notRun(err)
	}
	reports, stopReading := receive[report](connection)
	last := j.supervise(gob.NewEncoder(connection), reports, signals)
	stopReading()
	wait(last.Done)
	switch {
	case !last.Done:
		return JobResult{}, fmt.Errorf("%s was killed because its parent process %s has died", j.Args[0], GuardName)
	case last.Failure != "":
		return JobResult{}, j.notRun(errors.New(last.Failure))
	}
	return last.Result, nil
}

func (j Job) notRun(cause error) error { return fmt.Errorf("%s was not run: %w", j.Args[0], cause) }

// supervise gives the guard its orders until it is done or gone, and returns its last report.
func (j Job) supervise(guard *gob.Encoder, reports <-chan report, signals chan os.Signal) report {
	send := func(o order) {
		if j.Deadline != nil {
			o.Deadline = sharedClock() + time.Until(j.Deadline())
		}
		_ = guard.Encode(o) // if the guard is gone, reports is closed
	}
	send(order{Args: j.Args})
	var messages sync.WaitGroup
	defer messages.Wait()
	var interrupted time.Time
	for {
		select {
		case <-j.Extended:
			send(order{})
		case loss := <-j.Lost:
			send(order{Lost: loss})
			j.Lost, signals = nil, nil
		case received := <-signals:
			if mayBeTyped(received) { // the terminal has signaled the command too, which may clean up or carry on
				interrupted = time.Now()
				continue
			}
			send(order{Stop: true})
			messages.Go(func() { j.Signaled(received) })
			signals = nil
		case r, open := <-reports:
			switch {
			case r.Done || !open:
				return r
			case len(r.Lingering) > 0:
				messages.Go(func() { j.Lingering(r.Lingering) })
			case signals != nil:
				// A signal to the whole group can make the command exit before the channel has
				// received it. Stop waits for the signals that are in flight.
				acceptPendingSignals()
				signal.Stop(signals)
				aborted := len(signals) > 0 || wasAborted(r.Result, interrupted)
				send(order{Stop: aborted, Release: !aborted})
				signals = nil
			}
		}
	}
}

// wasAborted distinguishes a command that a signal has killed or made exit from one that
// has carried on after Ctrl-C, and finished its work.
func wasAborted(r JobResult, interrupted time.Time) bool {
	if killed := r.Code == -1; killed {
		return true
	}
	if interrupted.IsZero() {
		return false
	}
	return r.Code != 0 || time.Since(interrupted) < patience
}

// mayBeTyped reports whether a signal can come from a key, such as Ctrl-C.
func mayBeTyped(received os.Signal) bool {
	return (received == syscall.SIGINT || received == syscall.SIGQUIT) && inForeground()
}
