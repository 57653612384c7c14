// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"io"
	"log/slog"
	"time"

	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/systemd"
)

// NewLogger returns a logger that sends structured records to the journal if
// standard error is connected to it, and otherwise writes lines to w.
func NewLogger(w io.Writer, level slog.Leveler) *slog.Logger { return systemd.NewLogger(w, level) }

// PrintError writes the error with which the program exits to w, as one line. If w
// blocks, it gives up after a second, so that the program still exits.
func PrintError(w io.Writer, err error) {
	written := make(chan struct{})
	go func() {
		defer close(written)
		systemd.PrintError(w, process.OneLine(err))
	}()
	select {
	case <-written:
	case <-time.After(time.Second):
	}
}
