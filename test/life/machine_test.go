// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/test/support/testca"
)

// All machines have the same ports, each at its own address.
const clientPort, peerPort, caPort, metricsPort = ":21379", ":21380", ":21381", ":21382"

// memoryBytes is the setting memory-bytes. It is small, so that the caches fill early.
const memoryBytes = 256 << 20

// electionTimeout is longer than the default, which spares elections on a machine that runs a dozen programs.
const electionTimeout = 2 * time.Second

// reserveNetwork finds loopback addresses that no other life uses, by listening at the first one.
func (l *life) reserveNetwork() {
	l.await("a loopback network is free", func() error {
		l.network = fmt.Sprintf("127.%d.%d", 1+rand.IntN(254), rand.IntN(256))
		listener, err := net.Listen("tcp", l.network+".1"+clientPort)
		if err == nil {
			l.t.Cleanup(func() { _ = listener.Close() }) // it has accepted nothing
		}
		return err
	})
	l.hosts = 1
}

func (l *life) newHost() string {
	l.hosts++
	if l.hosts > 254 {
		l.must(errors.New("the life has used up its addresses"))
	}
	return fmt.Sprint(l.network, ".", l.hosts)
}

// machine is an address, a disk, and the cleatd that runs there.
type machine struct {
	*service
	host    string
	program string
}

func (l *life) newMachine(name, program string) *machine {
	return &machine{service: l.newService(name, 2), host: l.newHost(), program: program}
}

// newNumberedMachine returns one of the current version, with a name that none has had.
func (l *life) newNumberedMachine(name string) *machine {
	return l.newMachine(fmt.Sprint(name, l.hosts+1), l.cleatd())
}

func (m *machine) dataDir() string  { return m.life.path(m.name) }
func (m *machine) socket() string   { return m.life.path(m.name + ".sock") }
func (m *machine) settings() string { return m.life.path(m.name + ".toml") }

// configure writes the settings that all machines have, and further lines.
func (m *machine) configure(more string) {
	text := fmt.Sprintf("name = %q\ndata-dir = %q\nsocket = %q\nadvertise = %q\n",
		m.name, m.dataDir(), m.socket(), m.host)
	text += fmt.Sprintf("listen-client = %q\nlisten-peer = %q\nlisten-ca = %q\nlisten-metrics = %q\n",
		m.host+clientPort, m.host+peerPort, m.host+caPort, m.host+metricsPort)
	text += fmt.Sprintf("election-timeout = \"%v\"\nmemory-bytes = %d\nreserve-bytes = %d\n",
		electionTimeout, memoryBytes, 16<<20)
	m.life.writeFile(m.name+".toml", text+more)
}

// outsideSettings accept the clients of the outside CA, and serve them a certificate of it.
func (m *machine) outsideSettings() string {
	l := m.life
	file := l.path(m.host + ".pem")
	if _, err := os.Stat(file); err != nil {
		addresses := []net.IP{net.ParseIP(m.host)}
		if l.floating != nil {
			addresses = append(addresses, net.ParseIP(l.floating.host))
		}
		address := func(c *testca.Cert) { c.IPAddresses = addresses }
		testca.Write(l.t, file, l.corp.Server(l.t, m.name, address, oneYear).WithKey(l.t))
	}
	return fmt.Sprintf("cert-file = %q\ntrusted-ca-file = [%q]\n", file, l.path("corp.crt")) +
		`trusted-ca-users = ["apiserver", "app-*", "guest", "mallory"]` + "\n"
}

// configureMember writes the settings of a member of the first site.
func (m *machine) configureMember(hashInterval time.Duration) {
	l, more := m.life, m.outsideSettings()
	if l.voters > 0 {
		more += fmt.Sprintf("voters = %d\n", l.voters)
	}
	m.configure(more + fmt.Sprintf(`join = ["%s"]
cluster-token-file = %q
continuous-backup-to = %q
continuous-backup-keep = "%v"
backup-recipients = [%q]
hash-interval = "%v"
repairs-per-day = 100
`, strings.Join(l.addresses(peerPort), `", "`), l.path("cluster-token"), l.path("backups"), backupWindow,
		l.recipient, hashInterval))
}

// reloadMembers gives all members the current addresses and number of voters.
func (l *life) reloadMembers() {
	for _, m := range l.members {
		m.configureMember(hashInterval)
		m.cleatd("reload")
	}
}

// hashInterval lets members compare their data between any two events.
const hashInterval = 20 * time.Second

// addresses returns those of the members at a port.
func (l *life) addresses(port string) (all []string) {
	for _, m := range l.members {
		all = append(all, m.host+port)
	}
	return all
}

func (m *machine) start() { m.service.start(m.program, "--config", m.settings()) }

// found runs cleatctl init on a machine that has just been started.
func (m *machine) found(flags ...string) {
	m.life.t.Helper()
	m.awaitStatus("it responds", func(report) error { return nil })
	m.ctl(append([]string{"init"}, flags...)...)
}

// stop fails the test unless cleatd exits cleanly.
func (m *machine) stop() {
	m.service.stop()
	if m.code != 0 {
		m.life.must(fmt.Errorf("%s has exited with code %d after SIGTERM", m.name, m.code))
	}
}

func (m *machine) wipe() { m.life.must(os.RemoveAll(m.dataDir())) }

// cleatd runs a subcommand with the machine's settings.
func (m *machine) cleatd(command string, args ...string) string {
	m.life.t.Helper()
	return m.life.run("root", m.program, slices.Concat([]string{command, "--config", m.settings()}, args)...)
}

// ctl runs cleatctl at the machine's socket.
func (m *machine) ctl(args ...string) string {
	m.life.t.Helper()
	return m.life.run("root", m.life.cleatctl(), append([]string{"--socket", m.socket()}, args...)...)
}

// printed runs a cleatctl command that prints another one, such as invite, and returns the
// arguments of that one.
func (m *machine) printed(args ...string) []string {
	m.life.t.Helper()
	return strings.Fields(m.ctl(args...))[2:]
}

// join runs cleatd join with an invitation of a member, and starts the machine.
func (m *machine) join(host *machine) {
	m.cleatd("join", append([]string{"--discard"}, host.printed("invite")...)...)
	m.start()
}

// report is the output of cleatctl status.
type report struct {
	*admin.StatusResponse
	findings doctor.Findings
}

func (m *machine) status() (report, error) {
	text, _, err := m.life.try("root", m.life.cleatctl(), "--socket", m.socket(), "status", "--json")
	if text == "" {
		return report{}, cmp.Or(err, errors.New("cleatctl status has printed nothing"))
	}
	var advice struct{ Todo doctor.Findings }
	status := new(admin.StatusResponse)
	if err := errors.Join(json.Unmarshal([]byte(text), &advice),
		protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(text), status)); err != nil {
		return report{}, err
	}
	if faults := advice.Todo.Count(doctor.Fault); (faults > 0) != (err != nil) {
		m.life.violated(m.name, fmt.Errorf("the exit code of status does not fit its %d faults: %v", faults, err))
	}
	return report{status, advice.Todo}, nil
}

// awaitStatus waits until the machine responds, and its status passes a check.
func (m *machine) awaitStatus(what string, check func(report) error) (r report) {
	m.life.t.Helper()
	m.life.await(m.name+": "+what, func() (err error) {
		r, err = m.status()
		if err != nil {
			return err
		}
		return check(r)
	})
	return r
}

func (m *machine) awaitLeader() report {
	m.life.t.Helper()
	return m.awaitStatus("it has a leader", func(r report) error {
		return require(r.GetRaft().GetLeader() != 0, "it has none")
	})
}

func (m *machine) dial() (*grpc.ClientConn, error) {
	return grpc.NewClient("unix://"+m.socket(), grpc.WithTransportCredentials(insecure.NewCredentials()))
}

// read sends a linearizable read to the machine's socket.
func (m *machine) read(ctx context.Context, prefix string) (*etcdserverpb.RangeResponse, error) {
	conn, err := m.dial()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return etcdserverpb.NewKVClient(conn).Range(ctx, prefixRange(prefix))
}

// require returns an error unless a claim holds.
func require(holds bool, format string, args ...any) error {
	if holds {
		return nil
	}
	return fmt.Errorf(format, args...)
}
