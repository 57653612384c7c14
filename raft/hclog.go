// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/hashicorp/go-hclog"
)

// newHclog returns the logger for hraft and raft-wal. Their info messages become
// debug messages, because the Node logs what an operator needs.
func newHclog(l *slog.Logger) hclog.Logger { return &slogAdapter{hclog.NewNullLogger(), l} }

// slogAdapter implements the methods that log. The null logger supplies the others,
// which neither library calls.
type slogAdapter struct {
	hclog.Logger
	slog *slog.Logger
}

// debugOnly are warnings and errors that are normal during a start or a stop,
// and those that hraft repeats while a member is unreachable or while there is
// no leader: the Node logs that once.
var debugOnly = map[string]bool{
	"heartbeat timeout reached, starting election":        true,
	"Election timeout reached, restarting election":       true,
	"skipping application of old log":                     true,
	"failed to heartbeat to":                              true,
	"failed to contact":                                   true,
	"failed to make requestVote RPC":                      true,
	"failed to decode incoming command":                   true,
	"failed to flush response":                            true,
	"failed to get previous log":                          true, // of a new member
	"appendEntries rejected, sending older logs":          true,
	"not part of stable configuration, aborting election": true,
	"peer has newer term, stopping replication":           true,
}

func (a *slogAdapter) level(level hclog.Level, msg string) slog.Level {
	switch {
	case debugOnly[msg]:
		return slog.LevelDebug
	case level >= hclog.Error:
		return slog.LevelError
	case level == hclog.Warn:
		return slog.LevelWarn
	default:
		return slog.LevelDebug
	}
}

func (a *slogAdapter) Log(level hclog.Level, msg string, args ...any) {
	to := a.level(level, msg)
	if !a.slog.Enabled(context.Background(), to) {
		return
	}
	for i, arg := range args {
		if f, ok := arg.(hclog.Format); ok && len(f) > 0 {
			args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
	}
	a.slog.Log(context.Background(), to, "raft: "+msg, args...)
}

func (a *slogAdapter) Trace(msg string, args ...any) { a.Log(hclog.Trace, msg, args...) }
func (a *slogAdapter) Debug(msg string, args ...any) { a.Log(hclog.Debug, msg, args...) }
func (a *slogAdapter) Info(msg string, args ...any)  { a.Log(hclog.Info, msg, args...) }
func (a *slogAdapter) Warn(msg string, args ...any)  { a.Log(hclog.Warn, msg, args...) }
func (a *slogAdapter) Error(msg string, args ...any) { a.Log(hclog.Error, msg, args...) }

func (a *slogAdapter) With(args ...any) hclog.Logger  { return newHclog(a.slog.With(args...)) }
func (a *slogAdapter) Named(string) hclog.Logger      { return a }
func (a *slogAdapter) ResetNamed(string) hclog.Logger { return a }
