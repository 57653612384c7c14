// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/daemon/restore"
)

// entryPoints are the ways in which data leaves a machine, in the order of the columns in
// servingTable. Package api tests that all methods of a listener obey the same gate.
var entryPoints = []entryPoint{
	{"socket", "Socket", (*site).readAtSocket},
	{"client port", "Client", (*site).readAtClientPort},
	{"gateway", "Client", (*site).readThroughGateway},
	{"snapshot", "Socket", (*site).saveSnapshot},
	{"backup", "Socket", (*site).saveBackup},
	{"CRL", "CA", (*site).fetchCRL},
	{"agent port", "Agent", (*site).readAtAgentPort},
	{"peers", "Peer", (*site).connectAsPeer},
	{"liveness", "Metrics", (*site).checkLiveness},
	{"recover", "", (*site).recoverCopy},
	{"salvage", "", (*site).salvageCopy},
}

type entryPoint struct {
	name     string
	listener string // the name of its constant in package listen
	use      func(*site, context.Context) error
}

// servingTable says what each state serves (x) and refuses (-). A read counts as served only
// if it returns the cluster's key, and as refused only if it gets no response from the store.
var servingTable = []servingRow{
	// socket, client port, gateway, snapshot, backup, CRL, agent port, peers, liveness, recover, salvage
	{lifecycle.Refused, "with foreign files", "- - - - - - - - - - -", fromNothing("member/wal")},
	{lifecycle.Waiting, "logged out", "- - - - - - - - x - -", (*origins).loggedOutAgent},
	{lifecycle.Waiting, "without a cluster", "- - - - - - - - x - -", (*origins).noCluster},
	{lifecycle.Agent, "", "x - - x - - x - x - -", (*origins).agent},
	{lifecycle.Active, "after an interrupted join", "- - - - - - - x x - -", (*origins).interruptedJoin},
	{lifecycle.Refused, "restoring", "- - - - - - - - - - -", fromNothing("restoring")},
	{lifecycle.Refused, "without member.json", "- - - - - - - - - - x", fromFollower(without("member.json"))},
	{lifecycle.Refused, "too new", "- - - - - - - - - - -", fromFollower(withNewerFormat)},
	{lifecycle.Refused, "removed and recovering", "- - - - - - - - - x x", fromFollower(marked(datadir.RemovedNote, "raft/recovering"))},
	{lifecycle.Waiting, "for a repair", "- - - - - - - x x - -", fromFollower(marked(noLog), withRepairs)},
	{lifecycle.Refused, "removed", "- - - - - - - - - x x", fromFollower(marked(datadir.RemovedNote))},
	{lifecycle.Refused, "outdated", "- - - - - - - - - x -", fromFollower(marked(datadir.OutdatedNote))},
	{lifecycle.Refused, "without its log", "- - - - - - - - - - -", fromFollower(marked(noLog))},
	{lifecycle.Refused, "corrupt", "- - - - - - - - - - x", fromFollower(marked("state/CORRUPT"))},
	{lifecycle.Refused, "recovering", "- - - - - - - - - x x", fromFollower(marked("raft/recovering"))},
	{lifecycle.Refused, "superseded as the only voter", "- - - - - - - - - x -", fromFounder(marked(datadir.SupersededNote))},
	{lifecycle.Salvaging, "after a yield", "x - - x - - - - x x -", fromFounder(withYield)},
	{lifecycle.Salvaging, "and superseded", "x - - x - x - - x x -", fromFollower(marked(datadir.SupersededNote, "state/SALVAGE"))},
	{lifecycle.Salvaging, "", "x x x x - x - - x x x", fromFollower(marked("state/SALVAGE"))},
	{lifecycle.Superseded, "", "x - - x - x - - x x -", fromFollower(marked(datadir.SupersededNote))},
	{lifecycle.Waiting, "marked as wiped", "- - - - - - - - x x -", fromFounder(marked(datadir.WipedNote))},
	{lifecycle.Active, "new", "x x x x x x - x x - -", (*origins).newCluster},
	{lifecycle.Active, "", "x x x x x x - x x x x", fromFounder()},
	{lifecycle.Active, "without a quorum", "x x x x - x - x x x x", fromFollower()},
	{lifecycle.Active, "joined, and without data", "- - - - - - - x x - -", (*origins).emptyJoiner},
	{lifecycle.Active, "after a crash", "- - - - - - - x x x x", (*origins).crashedFollower},
	{lifecycle.Active, "a second site in its first load", "x - - - - x - x x x x", (*origins).loadingSite},
	{lifecycle.Active, "a second site without a source", "- - - - - x - x x x x", (*origins).awaitingSite},
}

type servingRow struct {
	state     lifecycle.State
	condition string
	serves    string
	prepare   func(*origins, *testing.T) *site
}

func TestStates_HaveARowForEachEntryPoint(t *testing.T) {
	for _, state := range []lifecycle.State{
		lifecycle.Active, lifecycle.Waiting, lifecycle.Agent, lifecycle.Superseded, lifecycle.Salvaging, lifecycle.Refused,
	} {
		if !slices.ContainsFunc(servingTable, func(r servingRow) bool { return r.state == state }) {
			t.Errorf("servingTable has no row for the state %q", state)
		}
	}
	for _, row := range servingTable {
		if n := len(strings.Fields(row.serves)); n != len(entryPoints) {
			t.Errorf("the state %q has %d columns for %d entry points", row.state, n, len(entryPoints))
		}
	}
	for _, name := range listenerConstants(t) {
		if !slices.ContainsFunc(entryPoints, func(e entryPoint) bool { return e.listener == name }) {
			t.Errorf("entryPoints lacks listen.%s", name)
		}
	}
}

// listenerConstants returns the exported constants that are declared together with listen.Socket.
func listenerConstants(t *testing.T) []string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "listen/listen.go", nil, 0)
	must(t, err)
	for _, declaration := range file.Decls {
		var names []string
		if block, ok := declaration.(*ast.GenDecl); ok && block.Tok == token.CONST {
			for _, spec := range block.Specs {
				names = append(names, spec.(*ast.ValueSpec).Names[0].Name)
			}
		}
		if slices.Contains(names, "Socket") {
			return slices.DeleteFunc(names, func(name string) bool { return !ast.IsExported(name) })
		}
	}
	t.Fatal("listen.Socket has moved")
	return nil
}

// refusalTimeout ends a request that must not be served, at a port where nothing responds.
const refusalTimeout = 4 * time.Second

func TestStates_ServeWhatTheTableSays(t *testing.T) {
	o := newOrigins(t)
	var checks sync.WaitGroup
	for _, row := range servingTable {
		s := row.prepare(o, t)
		checks.Go(func() { // most of the time goes to waiting for refusals
			t.Run(strings.TrimSpace(fmt.Sprint(row.state, " ", row.condition)), func(t *testing.T) { s.check(t, row) })
		})
	}
	checks.Wait()
}

func (s *site) check(t *testing.T, row servingRow) {
	s.toRecover, s.toSalvage = copyOptions(t, s.Options), copyOptions(t, s.Options)
	d, err := Open(t.Context(), s.Options)
	if refuses := row.state == lifecycle.Refused; refuses != errors.Is(err, ErrConfig) || err != nil && !refuses {
		t.Fatalf("the start returned %v", err)
	}
	if err == nil {
		s.run(t, d, row.state)
	}
	var uses sync.WaitGroup
	for i, column := range strings.Fields(row.serves) {
		uses.Go(func() {
			if err := s.checkEntryPoint(t.Context(), entryPoints[i], column == "x"); err != nil {
				t.Errorf("%s: %v", entryPoints[i].name, err)
			}
		})
	}
	uses.Wait()
}

// run runs a member that is open, and checks its state.
func (s *site) run(t *testing.T, d *Daemon, want lifecycle.State) {
	m, isMember := d.role.(*member)
	running := runMember(t, s.Options, d)
	if isMember && m.facts.State() != want {
		t.Errorf("the member is %v", m.facts.State())
	}
	if s.empty {
		s.client = running.issue()
		running.awaitCRL()
	}
}

func (s *site) checkEntryPoint(ctx context.Context, e entryPoint, served bool) error {
	timeout := refusalTimeout
	if served {
		timeout = testTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := e.use(s, ctx)
	switch {
	case served:
		return err
	case err == nil:
		return errors.New("it is served")
	case errors.Is(err, errEmptyStore):
		return err
	}
	return nil
}

// site is a machine with a data directory in some state.
type site struct {
	Options
	toRecover, toSalvage Options // copies from before the start

	client *tls.Config // of the cluster that the directory is from
	empty  bool        // the cluster is new, and has no key
}

var errEmptyStore = errors.New("the response comes from an empty store")

func (s *site) wantKey(found bool) error {
	if found || s.empty {
		return nil
	}
	return errEmptyStore
}

func (s *site) read(ctx context.Context, target string, security credentials.TransportCredentials) error {
	conn, err := grpc.NewClient(target, grpc.WithTransportCredentials(security))
	if err != nil {
		return err
	}
	defer conn.Close()
	r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k"), Serializable: true})
	if err != nil {
		return err
	}
	return s.wantKey(r.Count == 1)
}

func (s *site) readAtSocket(ctx context.Context) error {
	return s.read(ctx, "unix://"+s.Config.Socket, insecure.NewCredentials())
}

func (s *site) readAtClientPort(ctx context.Context) error {
	return s.read(ctx, s.Config.ListenClient, credentials.NewTLS(s.client))
}

func (s *site) readAtAgentPort(ctx context.Context) error {
	return s.read(ctx, strings.TrimPrefix(s.Config.ListenAgent, "root@"), insecure.NewCredentials())
}

func (s *site) fetch(ctx context.Context, method, url, body string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	web := http.Client{Transport: &http.Transport{TLSClientConfig: s.client.Clone(), DisableKeepAlives: true}}
	response, err := web.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, text)
	}
	return string(text), err
}

func (s *site) readThroughGateway(ctx context.Context) error {
	text, err := s.fetch(ctx, http.MethodPost, "https://"+s.Config.ListenClient+"/v3/kv/range", `{"key":"aw==","serializable":true}`)
	if err != nil {
		return err
	}
	return s.wantKey(strings.Contains(text, `"kvs"`))
}

func (s *site) fetchCRL(ctx context.Context) error {
	_, err := s.fetch(ctx, http.MethodGet, "https://"+s.Config.ListenCA+"/crl", "")
	return err
}

func (s *site) checkLiveness(ctx context.Context) error {
	_, err := s.fetch(ctx, http.MethodGet, "http://"+s.Config.ListenMetrics+"/livez", "")
	return err
}

func (s *site) saveSnapshot(ctx context.Context) error {
	conn, err := grpc.NewClient("unix://"+s.Config.Socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, new(pb.SnapshotRequest))
	if err != nil {
		return err
	}
	_, err = stream.Recv()
	return err
}

func (s *site) saveBackup(ctx context.Context) error {
	conn, err := grpc.NewClient("unix://"+s.Config.Socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	stream, err := admin.NewBackupClient(conn).Save(ctx, new(admin.SaveBackupRequest))
	for err == nil {
		_, err = stream.Recv()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// connectAsPeer succeeds if the peer port shows a certificate of the cluster.
func (s *site) connectAsPeer(ctx context.Context) error {
	config := s.client.Clone()
	config.NextProtos = []string{"h2"}
	conn, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", s.Config.ListenPeer)
	if err != nil {
		return err
	}
	_ = conn.Close() // the member has refused a client's certificate by now
	return nil
}

func (s *site) recoverCopy(context.Context) error {
	r, err := Recover(s.toRecover, restore.RecoverOptions{})
	if err != nil {
		return err
	}
	return s.wantKey(r.Revision > 1)
}

// salvageCopy succeeds if the report calls the snapshot whole.
func (s *site) salvageCopy(ctx context.Context) error {
	dir := s.toSalvage.Config.DataDir
	r, err := repair.Salvage(context.WithoutCancel(ctx), dir, dir+".db")
	if err != nil {
		return err
	}
	if !r.Whole() {
		return errors.New(r.String())
	}
	return s.wantKey(r.Revision > 1)
}
