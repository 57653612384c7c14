// SPDX-License-Identifier: Apache-2.0

package accesslog

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestRules_FirstMatchDecides(t *testing.T) {
	key := func(k string) []Range { return []Range{{Key: []byte(k)}} }
	read := func(user string, keys []Range) Access { return Access{User: user, Keys: keys} }
	write := func(user string, keys []Range) Access { return Access{User: user, Keys: keys, Write: true} }
	for _, c := range []struct {
		rules string
		a     Access
		want  bool
	}{
		{"", read("a", key("k")), true},
		{"writes", read("a", key("k")), false},
		{"writes", write("a", key("k")), true},
		{"none@prom,all", read("prom", key("k")), false},
		{"none@prom,all", read("a", key("k")), true},
		{"reads:secret/,writes", read("a", key("secret/x")), true},
		{"reads:secret/,writes", read("a", key("secre")), false},
		{"reads:secret/", read("a", []Range{{[]byte("a"), []byte("z")}}), true},
		{"reads:secret/", read("a", []Range{{[]byte("a"), []byte{0}}}), true},
		{"reads:secret/", read("a", []Range{{[]byte("t"), []byte{0}}}), false},
		{"reads:secret/", read("a", []Range{{[]byte("a"), []byte("b")}}), false},
		{"reads:secret/", read("a", append(key("a"), key("secret/x")...)), true},
		{"writes:k", write("a", nil), false}, // such as a lease without keys
		{"writes", write("a", nil), true},
		{"reads:secret/", write("a", key("secret/x")), false},
		{"reads:secret/", Access{Write: true, Keys: key("secret/x"), Reads: key("secret/x")}, true},
		{"none:tmp/,all", read("a", key("tmp/x")), false},
		{"none:tmp/,all", read("a", []Range{{[]byte("tmp/"), []byte("tmp0")}}), false},
		{"none:tmp/,all", read("a", []Range{{[]byte("tmp/"), []byte("tmp1")}}), true},
		{"none:tmp/,all", read("a", []Range{{[]byte("tmp/"), []byte{0}}}), true},
		{"none:tmp/,all", read("a", []Range{{[]byte{0}, []byte{0}}}), true},
		{"none:t\xff,all", read("a", []Range{{[]byte("t\xff"), []byte("u")}}), false},
		{"none@a,all", read("a", []Range{{[]byte{0}, []byte{0}}}), false},
	} {
		var lines []string
		if c.rules != "" {
			lines = strings.Split(c.rules, ",")
		}
		rules, err := ParseRules(lines)
		if err != nil {
			t.Fatal(err)
		}
		if got := rules.Log(&c.a); got != c.want {
			t.Errorf("%q: %+v is logged: %v", c.rules, c.a, got)
		}
	}
}

func FuzzParseRules_AnyText(f *testing.F) {
	for _, line := range []string{"", "all", "none@a:b", "reads:", "write", "all@a@b:c:d"} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		rules, err := ParseRules([]string{line})
		if (err == nil) != (len(rules) == 1) {
			t.Errorf("%q: %v, %v", line, rules, err)
		}
	})
}

func TestLog_GoesOnAfterARotation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	l, err := Open(path, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	a := func(key string) *Access {
		return &Access{Call: "Put", Write: true, Keys: []Range{{Key: []byte(key)}}, UID: -1, Result: "OK"}
	}
	l.Record(a("one"))
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	file := &logFile{path: path}
	if err := file.open(); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	file.checked = time.Time{} // as if it was long ago
	for line := range newQueued(a("two\xff"), nil).lines() {
		if _, err := file.Write(line); err != nil {
			t.Fatal(err)
		}
	}
	if err := file.Close(); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{path + ".1": "one", path: "dHdv/w=="} {
		text, err := os.ReadFile(path)
		if err != nil || strings.Count(string(text), "\n") != 1 || !strings.Contains(string(text), want) || !json.Valid(text) {
			t.Errorf("%s: %s, %v", path, text, err)
		}
	}
}

// entries returns the lines of an access, decoded, and their size.
func entries(t *testing.T, a *Access, rules Rules) (all []entry, size int) {
	t.Helper()
	for line := range newQueued(a, rules).lines() {
		var e entry
		if err := json.Unmarshal(line, &e); err != nil {
			t.Fatal(err)
		}
		all, size = append(all, e), size+len(line)
	}
	return all, size
}

func TestLines_NameEveryKey(t *testing.T) {
	a := new(Access)
	for i := range 250 {
		a.Keys = append(a.Keys, Range{Key: fmt.Append(nil, i)})
	}
	all, _ := entries(t, a, nil)
	got := ""
	for _, e := range all {
		got += fmt.Sprintf("part %d: %d from %s, %d more; ", e.Part, len(e.Keys), *e.Keys[0].Key, e.More)
	}
	if want := "part 0: 100 from 0, 150 more; part 2: 100 from 100, 50 more; part 3: 50 from 200, 0 more; "; got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}

func TestLines_OfARefusedRequestAreOneShortLine(t *testing.T) {
	long := strings.Repeat("€", 100_000)
	a := &Access{Refused: true, Name: long}
	for range 500 {
		a.Keys = append(a.Keys, Range{Key: []byte("a" + long[:3000]), End: []byte("bc" + long[:3000])})
	}
	a.Keys = append(a.Keys, Range{Key: []byte("secret/" + long)})
	rules, _ := ParseRules([]string{"reads:secret/"})
	all, size := entries(t, a, rules)
	if len(all) != 1 || size > 2*maxLineBytes || len(all[0].Keys)+all[0].More != len(a.Keys) {
		t.Fatalf("%d lines, %d bytes", len(all), size)
	}
	if k := all[0].Keys[0]; k.Key == nil || !strings.HasPrefix(*k.Key, "secret/€") || !k.Truncated || all[0].Keys[1].End == nil {
		t.Errorf("the first keys are %+v", all[0].Keys[:2])
	}
}

// faultyTarget fails its first writes.
type faultyTarget struct {
	journalWriter
	faults int
	text   strings.Builder
}

func (f *faultyTarget) Write(line []byte) (int, error) {
	f.faults--
	if f.faults >= 0 {
		return 0, errors.New("disk full")
	}
	return f.text.Write(line)
}

func TestLog_CountsWhatItLoses(t *testing.T) {
	target := &faultyTarget{faults: 3}
	l := &Log{target: target, log: slog.New(slog.DiscardHandler), queue: make(chan *queued, queueSize), quit: make(chan struct{})}
	for range 4 {
		l.Record(new(Access))
	}
	l.waiting.Add(queueBytes + 1) // as if large entries were waiting
	l.Record(new(Access))
	close(l.quit)
	l.write()
	if text := target.text.String(); strings.Count(text, "\n") != 2 || !strings.Contains(text, `"4 entries lost"`) {
		t.Errorf("the log has\n%s", text)
	}
}

func TestLogFile_IsReopenedAfterAFailedRotation(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "logs")
	file := &logFile{path: filepath.Join(dir, "audit.log")}
	if err := errors.Join(os.Mkdir(dir, 0o700), file.open(), os.RemoveAll(dir)); err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if file.followRotation() == nil {
		t.Error("no error without the directory")
	}
	if err := errors.Join(os.Mkdir(dir, 0o700), file.followRotation()); err != nil {
		t.Error(err)
	}
}

func TestLog_DoesNotWaitForAStalledFIFO(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	rules, _ := ParseRules(nil)
	l, err := Open(path, rules, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	for range 2 * queueSize {
		l.Record(&Access{User: "a", Keys: []Range{{Key: make([]byte, 100)}}})
	}
	if err := l.Close(); err == nil {
		t.Error("Close does not report the entries that wait")
	}
}

func TestLog_KeepsEntriesForALateReaderOfAFIFO(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	rules, _ := ParseRules(nil)
	l, err := Open(path, rules, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	l.Record(&Access{User: "early", Keys: []Range{{Key: []byte("k")}}})
	reader, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	line := make([]byte, 1024)
	if n, err := reader.Read(line); !strings.Contains(string(line[:n]), "early") {
		t.Errorf("read %q, %v", line[:n], err)
	}
}
