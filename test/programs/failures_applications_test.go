// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"context"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testkube"
	"github.com/cleatd/cleat/test/support/testnetwork"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// database is a primary and a replica under Patroni, and a session that writes to the primary.
type database struct {
	*postgres
	patronis []*patroniLog
	session  *testprocess.Process
}

// patroniLog is the log of a Patroni, and how far it has been searched.
type patroniLog struct {
	*testprocess.Process
	requests, demotions int // offsets
}

// since returns the complete lines from an offset on, and advances the offset.
func (l *patroniLog) since(offset *int) string {
	text := l.String()
	text = text[*offset : strings.LastIndexByte(text, '\n')+1]
	*offset += len(text)
	return text
}

func (d *database) start(t *testing.T, s *store) {
	t.Helper()
	t.Setenv("PATRONI_LOG_LOGGERS", "urllib3.connectionpool: DEBUG") // has a line for each response
	d.own(t, s.app.Dir, s.app.CAFile, s.app.CertFile, s.app.KeyFile)
	roles := map[string]string{}
	for i, name := range []string{"one", "two"} {
		d.etcd3 = s.patroni(i)
		d.patronis = append(d.patronis, &patroniLog{Process: d.postgres.start(t, name, 8008+i, 5432+i)})
		roles[name] = []string{"leader", "replica"}[i]
		d.await(t, roles)
	}
	if _, err := d.sql(5432, "create table beats (at timestamptz)"); err != nil {
		t.Fatal(err)
	}
	d.startSession(t)
}

// stop must come before the members stop, or Patroni would wait for them.
func (d *database) stop() {
	for _, l := range slices.Backward(d.patronis) {
		l.Stop()
	}
}

// startSession inserts a row every second, so that Patroni has a new WAL position to publish in each
// of its loops. psql exits at the first error.
func (d *database) startSession(t *testing.T) {
	t.Helper()
	const primary = "host=127.0.0.1,127.0.0.1 port=5432,5433 user=postgres target_session_attrs=read-write"
	testprocess.Eventually(t, "there is a primary", func() error {
		return d.command(d.bin+"/psql", primary, "-c", "select").Run()
	})
	psql := d.command(d.bin+"/psql", primary, "--set=ON_ERROR_STOP=on", "--output=/dev/null")
	psql.Stdin = strings.NewReader(`insert into beats values (now()) \watch 1`)
	d.session = testprocess.Start(t, psql)
}

// takeDemotions returns 1 if Patroni has logged a demotion or the session has broken since the last
// call, and otherwise 0. After a demotion it waits for the next primary.
func (d *database) takeDemotions(t *testing.T) int {
	t.Helper()
	demoted := d.session.HasExited()
	for _, l := range d.patronis {
		demoted = strings.Contains(l.since(&l.demotions), "Demoting self") || demoted
	}
	if !demoted {
		return 0
	}
	d.session.Kill()
	d.startSession(t)
	return 1
}

// These match the debug line of a response, and the error of a request that has none.
var (
	patroniResponse   = regexp.MustCompile(`"POST (/v3/\S+) HTTP/1.1" (\d+)`)
	patroniNoResponse = regexp.MustCompile(`ERROR: (?:Request to server|Failed to get list of machines) .*?: (\w+)\(`)
)

// takeRequests counts the requests that both Patronis have logged since the last call. Every
// attempt counts.
func (d *database) takeRequests() (c tally) {
	for _, l := range d.patronis {
		text := l.since(&l.requests)
		for _, match := range patroniResponse.FindAllStringSubmatch(text, -1) {
			c.sent++
			if path, status := match[1], match[2]; status != "200" {
				c.fail("Patroni: "+path+": HTTP "+status, 1)
			}
		}
		for _, match := range patroniNoResponse.FindAllStringSubmatch(text, -1) {
			c.sent++
			c.fail("Patroni: "+match[1], 1)
		}
	}
	return c
}

const (
	configMaps = "/api/v1/namespaces/default/configmaps"

	// requestInterval is the time between two writes, and between two reads.
	requestInterval = 200 * time.Millisecond
	// requestTimeout is that of the leader election of Kubernetes' controllers.
	requestTimeout = 5 * time.Second
)

// kubernetes is a kube-apiserver that has the addresses of all members.
type kubernetes struct {
	*testkube.APIServer
	process *testprocess.Process
}

func startKubernetes(t *testing.T, s *store, port string, c testcluster.Certificate, flags ...string) *kubernetes {
	t.Helper()
	host := testnetwork.Address(len(s.members)) // the test's own
	k := &kubernetes{
		APIServer: testkube.NewAPIServer(t, t.TempDir(), host, port, testca.Root(t, "kubernetes"), requestTimeout),
	}
	flags = slices.Concat(k.Flags, flags, []string{
		"--etcd-servers", strings.Join(s.urls(), ","),
		"--etcd-cafile", c.CAFile, "--etcd-certfile", c.CertFile, "--etcd-keyfile", c.KeyFile,
	})
	k.process = testprocess.Start(t, exec.Command(testprocess.Program(t, ".build/kubernetes/kube-apiserver"), flags...))
	t.Cleanup(k.process.Kill) // a graceful stop takes long
	testprocess.Eventually(t, "kube-apiserver is ready", func() error { return k.Ready(t.Context()) })
	if err := k.Call(t.Context(), "POST", configMaps, `{"metadata": {"name": "read"}}`, nil); err != nil {
		t.Fatal(err)
	}
	return k
}

// startRequests creates ConfigMaps and reads one at a fixed rate, however long the responses take.
// stop waits for the requests in flight.
func (k *kubernetes) startRequests(t *testing.T) (stop func() (writes, reads tally)) {
	var (
		mu            sync.Mutex
		writes, reads tally // under mu
		running       sync.WaitGroup
	)
	send := func(c *tally, method, path, body string) {
		err := k.Call(t.Context(), method, path, body, nil)
		mu.Lock()
		defer mu.Unlock()
		c.note(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	running.Go(func() {
		for tick := time.Tick(requestInterval); ctx.Err() == nil; <-tick {
			running.Go(func() { send(&writes, "POST", configMaps, `{"metadata": {"generateName": "written-"}}`) })
			running.Go(func() { send(&reads, "GET", configMaps+"/read", "") })
		}
	})
	t.Cleanup(running.Wait)
	return func() (tally, tally) {
		cancel()
		running.Wait()
		return writes, reads
	}
}
