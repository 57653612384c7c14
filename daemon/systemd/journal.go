// SPDX-License-Identifier: Apache-2.0

package systemd

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"

	"github.com/coreos/go-systemd/v22/journal"
)

// NewLogger returns a logger that sends structured records to the journal if
// standard error is connected to it, and otherwise writes lines to w.
func NewLogger(w io.Writer, level slog.Leveler) *slog.Logger {
	if journald, err := journal.StderrIsJournalStream(); err == nil && journald {
		return slog.New(&journalHandler{send: journal.Send, level: level, fallback: w})
	}
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: level}))
}

// identifier is the syslog identifier that systemd gives to the lines on
// standard error. With the same one, journalctl -t finds both.
const identifier = "cleatd"

// PrintError writes the line with which the program exits. It goes to standard
// error and not to the journal's socket: systemd assigns such a line to the unit
// even after the process is gone.
func PrintError(w io.Writer, line string) {
	prefix := ""
	if journald, streamErr := journal.StderrIsJournalStream(); streamErr == nil && journald {
		prefix = priorityPrefix(journal.PriErr)
	}
	fmt.Fprintf(w, "%scleatd: %s\n", prefix, line)
}

// priorityPrefix is how a line on standard error tells the journal its priority.
func priorityPrefix(p journal.Priority) string { return fmt.Sprintf("<%d>", p) }

// journalHandler sends each log record to the journal: the message with its
// attributes as text, and each attribute as a field CLEAT_KEY for queries.
type journalHandler struct {
	send     func(message string, p journal.Priority, fields map[string]string) error
	level    slog.Leveler
	fallback io.Writer   // for records that the journal refuses; may be nil
	prefix   string      // names of the open groups, each with an underscore
	attrs    []slog.Attr // of the logger, with prefixed keys
}

func (h *journalHandler) Enabled(_ context.Context, l slog.Level) bool { return l >= h.level.Level() }

func (h *journalHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	c := *h
	c.attrs = slices.Clone(h.attrs)
	for _, a := range attrs {
		c.attrs = appendFlattened(c.attrs, h.prefix, a)
	}
	return &c
}

func (h *journalHandler) WithGroup(name string) slog.Handler {
	c := *h
	c.prefix = groupPrefix(h.prefix, name)
	return &c
}

func (h *journalHandler) Handle(_ context.Context, r slog.Record) error {
	attrs := slices.Clone(h.attrs)
	r.Attrs(func(a slog.Attr) bool {
		attrs = appendFlattened(attrs, h.prefix, a)
		return true
	})
	message := strings.Builder{}
	message.WriteString(r.Message)
	fields := map[string]string{"SYSLOG_IDENTIFIER": identifier} // journalctl -t
	for _, a := range attrs {
		v := a.Value.String()
		fmt.Fprintf(&message, " %s=%q", a.Key, v)
		fields[fieldName(a.Key)] = v
	}
	err := h.send(message.String(), priority(r.Level), fields)
	if err == nil || h.fallback == nil {
		return err
	}
	line := strings.ReplaceAll(message.String(), "\n", " ")
	_, err = fmt.Fprintf(h.fallback, "%s%s\n", priorityPrefix(priority(r.Level)), line)
	return err
}

// appendFlattened appends an attribute, or each member of a group with a
// prefixed key, because fields of the journal cannot be nested. Like slog it
// omits empty attributes.
func appendFlattened(attrs []slog.Attr, prefix string, a slog.Attr) []slog.Attr {
	if a.Equal(slog.Attr{}) {
		return attrs
	}
	a.Value = a.Value.Resolve()
	if a.Value.Kind() != slog.KindGroup {
		a.Key = prefix + a.Key
		return append(attrs, a)
	}
	for _, member := range a.Value.Group() {
		attrs = appendFlattened(attrs, groupPrefix(prefix, a.Key), member)
	}
	return attrs
}

func groupPrefix(prefix, group string) string {
	if group == "" {
		return prefix
	}
	return prefix + group + "_"
}

// fieldName converts a key to a field name that the journal accepts.
func fieldName(key string) string {
	return "CLEAT_" + strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z':
			return r - 'a' + 'A'
		case r >= 'A' && r <= 'Z', r >= '0' && r <= '9':
			return r
		}
		return '_'
	}, key)
}

func priority(l slog.Level) journal.Priority {
	switch {
	case l >= slog.LevelError:
		return journal.PriErr
	case l >= slog.LevelWarn:
		return journal.PriWarning
	case l >= slog.LevelInfo:
		return journal.PriInfo
	}
	return journal.PriDebug
}
