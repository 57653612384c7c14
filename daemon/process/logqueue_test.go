// SPDX-License-Identifier: Apache-2.0

package process

import (
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
)

func TestHandler_HasWrittenWhenItReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lines strings.Builder
		slog.New(NewLogQueue(slog.NewTextHandler(&lines, nil))).With("a", 1).WithGroup("g").Info("last words", "err", io.EOF, "key", []byte("k"))
		if !strings.HasSuffix(lines.String(), `msg="last words" a=1 g.err=EOF g.key=k`+"\n") {
			t.Errorf("got %q", lines.String())
		}
	})
}

func TestHandler_DropsAndCountsWhileNobodyReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		h := NewLogQueue(slog.NewTextHandler(w, nil))
		log, reused := slog.New(h), []int{0}
		const records = 2 * maxBytes / recordBytes
		for reused[0] = range records {
			log.Info("record", "n", reused)
		}
		h.Flush()
		go func() {
			h.Flush()
			log.Info("after")
			_ = w.Close()
		}()
		text, _ := io.ReadAll(r)
		kept := strings.Count(string(text), "msg=record")
		if dropped := int(h.Dropped()); dropped == 0 || kept+dropped != records {
			t.Errorf("%d records written, %d dropped", kept, dropped)
		}
		lines := strings.Split(string(text), "\n")
		for at, want := range map[int]string{1: "n=[1]", kept - 1: fmt.Sprintf("n=[%d]", kept-1), kept: fmt.Sprint("count=", records-kept), kept + 1: "msg=after"} {
			if !strings.HasSuffix(lines[at], want) {
				t.Errorf("line %d is %q, want %q", at, lines[at], want)
			}
		}
	})
}
