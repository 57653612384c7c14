// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"hash"
	"hash/fnv"
	"io"
	"log/slog"
	"slices"
	"strings"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// journal is the log of all machines and of the simulator, by the true clock.
type journal struct {
	out  io.Writer
	hash hash.Hash64
}

func newJournal(out io.Writer) *journal { return &journal{out, fnv.New64a()} }

func (j *journal) printf(who, format string, args ...any) {
	line := fmt.Appendf(nil, "%11.6f %-4s %s\n", host.Now().Seconds(), who, fmt.Sprintf(format, args...))
	j.hash.Write(line)
	host.Outside(func() { _, _ = j.out.Write(line) }) // the report does not depend on it
}

func (j *journal) trace() string { return fmt.Sprintf("%016x", j.hash.Sum64()) }

// machineLog is the standard error of a machine's programs. It passes records to the journal.
type machineLog struct {
	machine *machine
	attrs   []slog.Attr
}

func (machineLog) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelInfo }
func (l machineLog) WithGroup(string) slog.Handler              { return l }

func (l machineLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	return machineLog{l.machine, slices.Concat(l.attrs, attrs)}
}

func (l machineLog) Handle(_ context.Context, r slog.Record) error {
	if h := &l.machine.handicap; h.logBlocks > 0 {
		<-h.logReading
	}
	if r.Message == filler {
		return nil
	}
	var text strings.Builder
	r.AddAttrs(l.attrs...)
	r.Attrs(func(a slog.Attr) bool {
		fmt.Fprintf(&text, " %s=%v", a.Key, a.Value.Resolve())
		return true
	})
	host.Outside(func() {
		l.machine.logf("%s %s%s", r.Level, r.Message, &text)
		if r.Message == "backup saved" {
			l.machine.noteBackup(text.String())
		}
		l.machine.checkSuspicion(r.Message, text.String())
		l.machine.checkRepairRecord(event(r.Message))
		l.machine.cluster.emit(l.machine, logs)
		l.machine.cluster.emit(l.machine, event(r.Message))
	})
	return nil
}
