// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
)

// gauge is a resource of one part of the installation.
type gauge struct{ part, resource string }

const (
	heapKiB     = "live heap, KiB"
	residentKiB = "resident memory, KiB"
	goroutines  = "goroutines"
	descriptors = "descriptors"
	storeKiB    = "store, KiB"
	logKiB      = "raft log, KiB"
	otherKiB    = "other files, KiB"
	chainKiB    = "current chain, KiB"
)

// allowances say by how much a resource of one process may grow.
var allowances = map[string]int64{
	heapKiB:     8 << 10,
	residentKiB: 32 << 10,
	goroutines:  50,
	descriptors: 10,
}

// ceilings are for resources that grow by design until the member reclaims them.
var ceilings = map[string]int64{
	residentKiB: memoryBytes >> 10,
	// Two minutes of history are 30 MiB, 64 MiB of garbage may stay, and a compaction writes a copy.
	storeKiB: 2 * (30 + 64) << 10,
	// The trailing log, the log since the last snapshot, and a partly used segment at each end.
	logKiB:   (256 + 32 + 2*64) << 10,
	otherKiB: 1 << 10,
}

// usage has the measurements of the healthy cluster.
type usage struct {
	samples  []map[gauge]int64
	calmFrom int // the first sample after the last restart
}

// measure takes a sample. That of the members is their mean, because clients move between them.
func (l *life) measure() {
	sample := map[gauge]int64{}
	add := func(name, part string, figures map[string]int64) {
		for resource, figure := range figures {
			sample[gauge{part, resource}] += figure
			if ceiling, limited := ceilings[resource]; limited && figure > ceiling {
				l.violated(name, fmt.Errorf("%w: %s: %d, above %d", errGrowth, resource, figure, ceiling))
			}
		}
	}
	for _, m := range l.members {
		add(m.name, "members", m.figures())
	}
	for g := range sample {
		sample[g] /= int64(len(l.members))
	}
	add("site", "second site", l.site.figures())
	add("agent", "agent", l.agent.figures())
	add("follow", "follow", l.follow.processFigures())
	add("backup", "backup", map[string]int64{chainKiB: diskKiB(l.chain()), otherKiB: diskKiB(l.path("tmp"))})
	l.usage.samples = append(l.usage.samples, sample)
}

func (s *service) processFigures() map[string]int64 {
	dir := fmt.Sprint("/proc/", s.pid.Load())
	open, _ := filepath.Glob(dir + "/fd/*") // the pattern is valid
	// The store caches up to 1,000 open files, whose number follows the data. Deleted ones do count.
	open = slices.DeleteFunc(open, func(link string) bool {
		target, _ := os.Readlink(link) // it may be closed by now
		return strings.HasSuffix(target, ".sst") || strings.HasSuffix(target, ".blob")
	})
	status, err := os.ReadFile(dir + "/status")
	s.life.must(err)
	// The rest of the resident memory is the program's file, which all processes share.
	return map[string]int64{descriptors: int64(len(open)), residentKiB: s.life.field(string(status), "RssAnon:")}
}

func (m *machine) figures() map[string]int64 {
	figures := m.processFigures()
	m.get("/debug/pprof/heap?gc=1") // for its garbage collection, which an agent refuses
	metrics := m.get("/metrics")
	figures[heapKiB] = m.life.field(metrics, "go_memstats_heap_alloc_bytes") >> 10
	figures[goroutines] = m.life.field(metrics, "go_goroutines")
	store, log := filepath.Join(m.dataDir(), "state"), filepath.Join(m.dataDir(), "raft", "wal")
	figures[storeKiB], figures[logKiB] = diskKiB(store), diskKiB(log)
	figures[otherKiB] = diskKiB(m.dataDir(), store, log, filepath.Join(m.dataDir(), "raft", "ballast"))
	return figures
}

// get returns the body of an HTTP response from the machine's socket.
func (m *machine) get(path string) string {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", m.socket())
	}
	client := http.Client{Timeout: patience, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	response, err := client.Get("http://localhost" + path)
	m.life.must(err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	m.life.must(err)
	return string(body)
}

// field returns the number after the name that begins a line.
func (l *life) field(text, name string) int64 {
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) > 1 && words[0] == name {
			n, err := strconv.ParseFloat(words[1], 64)
			l.must(err)
			return int64(n)
		}
	}
	l.must(fmt.Errorf("there is no %s in %q", name, text))
	return 0
}

// diskKiB returns the size of the files below a directory, apart from some paths.
func diskKiB(dir string, except ...string) int64 {
	var bytes int64
	// A member deletes files meanwhile, so errors are expected.
	_ = filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		excepted := slices.ContainsFunc(except, func(e string) bool { return strings.HasPrefix(path, e) })
		if err == nil && info.Mode().IsRegular() && !excepted {
			bytes += info.Size()
		}
		return nil
	})
	return bytes >> 10
}

// checkLevels compares the end with the beginning twice. The whole life shows growth that
// survives restarts, and that of the agent, which has none. The calm part shows leaks.
func (l *life) checkLevels() {
	for name, samples := range map[string][]map[gauge]int64{
		"the whole life": l.usage.samples, "the time without restarts": l.usage.samples[l.usage.calmFrom:],
	} {
		if len(samples) < minSamples {
			l.logf("%s is too short to show whether it stays level", name)
			continue
		}
		for g := range samples[0] {
			allowance, limited := allowances[g.resource]
			if err := checkLevel(seriesOf(samples, g), allowance); limited && err != nil {
				l.t.Errorf("%s, %s, over %s: %v", g.part, g.resource, name, err)
			}
		}
	}
}

func seriesOf(samples []map[gauge]int64, g gauge) (all []int64) {
	for _, sample := range samples {
		all = append(all, sample[g])
	}
	return all
}

func (u *usage) summary() string {
	if len(u.samples) == u.calmFrom {
		return ""
	}
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "%d samples\t\tfirst third\tlast third\tpeak\twithout restarts (%d)\n",
		len(u.samples), len(u.samples)-u.calmFrom)
	byName := func(a, b gauge) int { return strings.Compare(a.part+a.resource, b.part+b.resource) }
	for _, g := range slices.SortedFunc(maps.Keys(u.samples[0]), byName) {
		all := seriesOf(u.samples, g)
		early, late := growth(all)
		from, to := growth(all[u.calmFrom:])
		if peak := slices.Max(all); peak > 0 {
			fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%d\t%d to %d\n", g.part, g.resource, early, late, peak, from, to)
		}
	}
	_ = table.Flush() // memory does not fail
	return text.String()
}
