// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/daemon/agent/proxy"
	"github.com/cleatd/cleat/daemon/api/jsonapi"
	"github.com/cleatd/cleat/internal/accept"
)

// Options configures an Agent.
type Options struct {
	Dir      string                        // see store.go
	Register func(s grpc.ServiceRegistrar) // adds the services for administrators
	Registry *prometheus.Registry          // for the agent's metrics
	Loopback func() string                 // the user of the cluster as which callers over TCP act; "": none
	Memory   int64                         // bytes that the process may use; 0: 1 GiB
	Version  string                        // of this program
	Logger   *slog.Logger

	CacheBytes int // limits each cache of events or ranges; 0: a share of Memory
}

// Agent serves the programs of this machine. Its methods may be called concurrently.
type Agent struct {
	dir     string
	rules   *Rules
	log     *slog.Logger
	metrics metrics
	admin   *adminService
	refuser *grpc.Server
	http    *http.Server
	json    *jsonapi.Server
	probes  *http.Server // of metrics listeners

	loopback       func() string
	refused, plain *accept.Handoff // connections for refuser and http
	responded      proxy.Answered  // to all programs
	limit          accept.Limit
	budget         *proxy.Budget

	lifetime context.Context // canceled by Close
	stop     context.CancelFunc
	tasks    sync.WaitGroup

	changing sync.Mutex // held by a change of the rules

	mu         sync.Mutex           // guards the fields below
	identities map[string]*identity // by user of the cluster; nil after Close
	conns      map[*conn]bool       // all that are open
}

// Open starts the agent of a directory that [Create] has made, and that is not logged out. It does not wait for a
// member. Errors that concern the directory wrap ErrState.
func Open(o Options) (*Agent, error) {
	rules, err := OpenRules(filepath.Join(o.Dir, stateFile))
	if err != nil {
		return nil, err
	}
	bundles, err := Users(o.Dir)
	if err != nil {
		return nil, err
	}
	a := &Agent{
		dir: o.Dir, log: o.Logger, metrics: newMetrics(o.Registry), rules: rules, loopback: o.Loopback,
		identities: map[string]*identity{}, conns: map[*conn]bool{}, budget: proxy.NewBudget(o.Memory),
		refused: accept.NewHandoff("refused"), plain: accept.NewHandoff("http"),
	}
	a.budget.SetCacheBytes(o.CacheBytes)
	a.lifetime, a.stop = context.WithCancel(context.Background())
	a.json, err = jsonapi.New(func() int64 { return proxy.MaxJSONBytes })
	if err != nil {
		return nil, err
	}
	a.admin, err = newAdminService(o.Register)
	if err != nil {
		return nil, err
	}
	a.refuser, a.http, a.probes = newRefuser(), a.newHTTPServer(o.Registry, o.Version), a.newProbeServer(o.Registry)
	opening := accept.NewHandshakes()
	context.AfterFunc(a.lifetime, opening.Abort)
	a.tasks.Go(func() { _ = a.refuser.Serve(opening.Listener(a.refused)) }) // it returns when the agent is closed
	a.tasks.Go(func() { _ = a.http.Serve(a.plain) })                        // likewise
	for _, b := range bundles {
		if _, err := a.addIdentity(b); err != nil {
			a.Close(context.Background())
			return nil, err
		}
	}
	return a, nil
}

// Close serves the requests that were accepted, until ctx is done, and stops the agent.
// The caller has closed the listeners.
func (a *Agent) Close(ctx context.Context) {
	a.stop()
	var draining sync.WaitGroup
	draining.Go(func() { _ = a.http.Shutdown(ctx); _ = a.http.Close() }) // what is left when ctx is done is abandoned
	draining.Go(func() { a.json.Close(ctx) })
	draining.Go(a.refuser.Stop)
	draining.Go(func() { _ = a.probes.Close() }) // a scraper comes again
	a.mu.Lock()
	identities := a.identities
	a.identities = nil
	a.mu.Unlock()
	for _, i := range identities {
		draining.Go(func() { i.close(ctx) })
	}
	draining.Wait()
	a.admin.close()
	a.tasks.Wait()
}

// SetMemory changes Options.Memory.
func (a *Agent) SetMemory(bytes int64) { a.budget.SetMemory(bytes) }

// LogIn logs in with a token and adds a rule for its user. A rule without Who replaces
// those of the administrators.
func (a *Agent) LogIn(ctx context.Context, address, token string, r Rule) (UserStatus, error) {
	if r.Who != "" {
		if err := checkWho(r.Who); err != nil {
			return UserStatus{}, err
		}
	}
	a.changing.Lock()
	defer a.changing.Unlock()
	if err := a.checkCluster(ctx, address, token); err != nil {
		return UserStatus{}, err
	}
	b, err := logIn(ctx, a.dir, address, token)
	if err != nil {
		return UserStatus{}, err
	}
	r.User = userOf(b)
	i := a.identity(r.User)
	if i == nil {
		i, err = a.addIdentity(b)
	} else {
		err = i.useNewCertificate()
	}
	if err != nil {
		return UserStatus{}, err
	}
	a.log.Info("logged in", "user", r.User, "for", forWhom(r.Who))
	err = a.rules.change(func(s state) state {
		for _, who := range forWhom(r.Who) {
			s = s.with(Rule{Who: who, User: r.User, Namespace: r.Namespace})
		}
		return s
	})
	if err == nil {
		err = a.applyRules()
	}
	return i.status(), err
}

// Knows reports whether the agent has an identity of a user of the cluster.
func (a *Agent) Knows(user string) bool { return a.identity(user) != nil }

// identity returns nil for a user that nobody acts as.
func (a *Agent) identity(user string) *identity {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.identities[user]
}

func forWhom(who string) []string {
	if who == "" {
		return administrators
	}
	return []string{who}
}

// ErrCluster means that a token is of another cluster than the agent.
var ErrCluster = errors.New("agent: the token is of another cluster")

// checkCluster refuses a token of another cluster before it is spent. A restore changes the
// cluster's ID and a rotation its root, so one of the two suffices.
func (a *Agent) checkCluster(ctx context.Context, address, token string) error {
	a.mu.Lock()
	identities := slices.Collect(maps.Values(a.identities))
	a.mu.Unlock()
	for _, i := range identities {
		if same, err := i.bundle.Of(token); err != nil || same {
			return err
		}
	}
	there, err := clusterAt(ctx, address)
	if err != nil || there != "" && there == a.Status().Cluster {
		return err
	}
	return fmt.Errorf("%w: check the token and the host; to move this machine to that cluster, run cleatctl logout --agent, then log in again", ErrCluster)
}

// ErrNoLogin means that the agent has no identity of a user of the cluster.
var ErrNoLogin = errors.New("agent: not logged in")

// Add adds a rule for a user of the cluster as which the agent has logged in.
func (a *Agent) Add(r Rule) error {
	a.changing.Lock()
	defer a.changing.Unlock()
	if !a.Knows(r.User) {
		return fmt.Errorf("%w as user %q: run cleatctl token create --client %[2]s on a member, "+
			"and the printed command here, with --agent --for %s", ErrNoLogin, r.User, r.Who)
	}
	if err := a.rules.Add(r); err != nil {
		return err
	}
	a.log.Info("access added", "for", r.Who, "user", r.User)
	return a.applyRules()
}

// Remove revokes the access of a user or @GROUP. An identity that nobody may use any more
// is deleted with its key.
func (a *Agent) Remove(who string) error {
	a.changing.Lock()
	defer a.changing.Unlock()
	if who == administrators[0] {
		return fmt.Errorf("%w: the agent has no rule for %q that can be removed", ErrWho, who)
	}
	if err := a.rules.Remove(who); err != nil {
		return err
	}
	a.log.Info("access removed", "for", who)
	return a.applyRules()
}

// applyRules closes the connections and the identities that a change of the rules has outdated.
// The caller holds changing.
func (a *Agent) applyRules() error {
	a.Recheck()
	loopback := a.loopback()
	var unused []*identity
	a.mu.Lock()
	for user, i := range a.identities {
		if !a.rules.Uses(user) && user != loopback {
			delete(a.identities, user)
			unused = append(unused, i)
		}
	}
	a.mu.Unlock()
	var errs []error
	for _, i := range unused {
		errs = append(errs, i.removeFiles())
		a.metrics.forget(i.user)
		a.tasks.Go(func() { // one of its requests may be this change
			ctx, cancel := context.WithTimeout(a.lifetime, endTimeout)
			defer cancel()
			i.close(ctx)
		})
	}
	return errors.Join(errs...)
}

// endTimeout is how long a user's requests may continue after the last rule for that user is
// removed.
const endTimeout = time.Second

// Status describes an agent.
type Status struct {
	Cluster string // its ID, "" before the first connection
	Rules   []Rule
	Users   []UserStatus // sorted by name
}

// UserStatus describes the connection of one user of the cluster.
type UserStatus struct {
	Name                string
	Member              Member // the last one
	Connected           bool
	Endpoints           []string
	NotBefore, NotAfter time.Time // of the certificate
	Serial              string
	Problem             string // why it cannot serve requests, "" if it can
	ProblemReason       string // the same for programs, such as AGENT_NEEDS_LOGIN
	Renewal             string // why the last renewal has failed, "" if it has not
}

// Status returns the current state.
func (a *Agent) Status() Status {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := Status{Cluster: a.rules.now.Load().Cluster, Rules: a.rules.List()}
	for _, user := range slices.Sorted(maps.Keys(a.identities)) {
		u := a.identities[user].status()
		s.Users, s.Cluster = append(s.Users, u), cmp.Or(s.Cluster, u.Member.Cluster)
	}
	return s
}
