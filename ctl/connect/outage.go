// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/reason"
)

// Without a leader, requests time out or wait, and none says why. So a command that fails
// in this way, or outlasts --command-timeout, asks its member for the reason.

// outageTimeout limits that request. The member waits half of it for the others.
const outageTimeout = 4 * time.Second

var (
	// knowOutages are the commands that report an outage themselves, or end one, once they
	// are connected. With --user they do not get that far.
	knowOutages = []string{"status", "top", "doctor", "recover", "join", "init"}
	// patientVerbs are those of readingVerbs whose commands keep running, and so wait for a cluster.
	patientVerbs = []string{"watch", "top", "render", "exec", "ui"}
	// readingVerbs are the last words of the commands that change nothing.
	readingVerbs = []string{
		"get", "list", "status", "show", "history", "watch", "timetolive", "health", "hashkv", "audit", "top", "save", "verify", "crl", "render",
		"ls", "du", "grep", "locks", "watchers", "export", "diff", "exec", "ui",
	}
)

// attempt is what a command has tried. It is in the App's Metadata.
type attempt struct {
	dialer      atomic.Pointer[Dialer]
	other       atomic.Pointer[otherCluster]
	denied      atomic.Pointer[denial]
	unstored    atomic.Pointer[denial] // the last request that was refused for lack of space
	folder      atomic.Value           // a string; see AdviseFolder
	unconnected atomic.Bool            // it could not connect, so it has sent nothing
	read, wrote atomic.Bool            // it has sent such a request; see observe
	impatient   bool                   // it fails at once at a machine that serves no data
}

// otherCluster is the second cluster of a command that copies keys.
type otherCluster struct {
	Dialer
	role string
}

const attemptKey = "attempt"

func attemptOf(c *cli.Context) *attempt {
	if a, ok := c.App.Metadata[attemptKey].(*attempt); ok {
		return a
	}
	return new(attempt)
}

// Remember makes d the dialer with which an outage is explained.
func (d Dialer) Remember(c *cli.Context) { attemptOf(c).dialer.Store(&d) }

// RememberAs adds d as the dialer of a second cluster, such as the source.
func (d Dialer) RememberAs(c *cli.Context, role string) {
	attemptOf(c).other.Store(&otherCluster{d, role})
}

// ForgetCluster stops the reports of outages, for a command that no longer needs the cluster.
func ForgetCluster(c *cli.Context) { attemptOf(c).dialer.Store(nil) }

// ExplainingOutages makes an action ask its member for the reason when requests time out, or
// are refused for lack of space or of a permission.
func ExplainingOutages(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		path, a := cmdline.CommandPath(c), new(attempt)
		verb := path[strings.LastIndex(path, " ")+1:]
		reads := slices.Contains(readingVerbs, verb)
		a.impatient = reads && !slices.Contains(patientVerbs, verb)
		c.App.Metadata[attemptKey] = a
		var reported string
		stop := InBackground(c.Context, func(ctx context.Context) { reported = reportOutage(ctx, c) })
		err := action(c)
		stop()
		err = ExplainNoSpace(c.Context, c, err)
		if err == nil || !cmdline.IsUnserved(err) || cmdline.IsWaiting(err) {
			return ExplainDenial(c, err)
		}
		outage, _ := FindOutage(c.Context, c)
		return cmdline.Unserved{Err: err, Outage: outage, Reported: outage == reported, Changes: !reads && a.mayHaveChanged()}
	}
}

// reportOutage prints and returns the reason why a command may still be waiting. It asks
// only until the member responds: many commands run for months.
func reportOutage(ctx context.Context, c *cli.Context) string {
	for backoff.Sleep(ctx, c.Duration("command-timeout")+time.Second) == nil { // a request with a timeout fails first
		outage, timedOut := FindOutage(ctx, c)
		if outage != "" {
			terminal.Note(c, "%s", outage)
		}
		if outage != "" || !timedOut {
			return outage
		}
	}
	return ""
}

// FindOutage returns why one of the command's clusters serves no requests, or "".
func FindOutage(ctx context.Context, c *cli.Context) (outage string, timedOut bool) {
	a := attemptOf(c)
	if d := a.dialer.Load(); d != nil {
		outage, timedOut = d.ask(ctx, c, askOutage)
	}
	other := a.other.Load()
	if outage != "" || other == nil {
		return outage, timedOut
	}
	outage, late := other.ask(ctx, c, askOutage)
	if outage != "" {
		outage = "at the " + other.role + ", " + outage
	}
	return outage, timedOut || late
}

// ask opens another connection and calls question on it. It sends no password, because
// authenticating needs a leader.
func (d Dialer) ask(ctx context.Context, c *cli.Context, q question) (reason string, timedOut bool) {
	d.Identity = &Identity{}
	return d.askAsUser(ctx, c, q)
}

// question asks a member for the reason of a failure, and returns "" if it finds none.
type question func(context.Context, grpc.ClientConnInterface) string

// askAsUser is ask with the dialer's password.
func (d Dialer) askAsUser(ctx context.Context, c *cli.Context, q question) (reason string, timedOut bool) {
	d.MaxAttempts = 1
	config, err := d.config(c)
	if err != nil {
		return "", false
	}
	ctx, cancel := context.WithTimeout(ctx, outageTimeout)
	defer cancel()
	config.Context, config.DialTimeout = ctx, 0
	client, err := clientv3.New(config)
	if err != nil {
		return "", false
	}
	defer client.Close()
	return q(ctx, client.ActiveConnection()), ctx.Err() != nil
}

// askSpace names a full disk if deleting keys would free too little on all that are full. Otherwise
// it returns "", and the usual hint names both remedies.
func askSpace(ctx context.Context, conn grpc.ClientConnInterface) (why string) {
	s, _ := admin.NewAdminClient(conn).Status(ctx, &admin.StatusRequest{Members: true}) // the usual hint suffices
	for _, f := range health.Judge(s, time.Now()) {
		switch f.GetCode() {
		case "disk-full":
			return ""
		case "disk-filled-by-others":
			why = fmt.Sprintf("the disk of %s is full: %s", s.MemberName(f.Member), f.GetAdvice())
		}
	}
	return why
}

func askOutage(ctx context.Context, conn grpc.ClientConnInterface) string {
	s, err := admin.NewAdminClient(conn).Status(ctx, &admin.StatusRequest{Members: true})
	if w := s.GetWaiting(); w != nil {
		return w.GetWhat() + ": " + w.GetAdvice()
	}
	if err != nil || s.GetRaft() == nil { // an agent, an older member or etcd
		if s, err := pb.NewMaintenanceClient(conn).Status(ctx, new(pb.StatusRequest)); err == nil && s.GetLeader() == 0 {
			return "the cluster has no leader: start the members that are down; cleatctl status on a member names them"
		}
		return ""
	}
	var reasons []string
	if f, down := doctor.Outage(s); down {
		reasons = append(reasons, f.String())
	}
	if s.GetRaft().GetReplaying() && s.GetSuperseded() == "" {
		until := "once there is a leader"
		if len(reasons) == 0 {
			until = "when it has caught up: try again, or use another member"
		}
		why := " has not replayed its log since a crash, and serves data again "
		if s.GetRaft().GetCatchingUp() {
			why = " has joined and lacks the cluster's data, and serves it "
		}
		reasons = append(reasons, s.MemberName(s.GetMemberId())+why+until)
	}
	return strings.Join(reasons, "; ")
}

// readingMethods are the RPCs that commands call before their change. Any other counts as
// a write.
var readingMethods = []string{
	"Authenticate", "AuthStatus", "Range", "RangeStream", "Watch", "LeaseTimeToLive", "LeaseLeases", "MemberList",
	"Status", "CAStatus", "HashKV", "Snapshot", "Locate", "Changes", "State", "Quotas",
}

// observe returns the options with which a connection records what the command sends.
func (a *attempt) observe() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
			a.record(method, request)
			err := invoke(ctx, method, request, response, conn, options...)
			if a.impatient && reason.Attached(err) == reason.NoCluster { // etcd's client would retry Unavailable
				return reason.Error(codes.FailedPrecondition, reason.NoCluster, status.Convert(err).Message())
			}
			return err
		}),
		grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			a.record(method, nil)
			return open(ctx, desc, conn, method, options...)
		}),
	}
}

func (a *attempt) record(method string, request any) {
	txn, isTxn := request.(*pb.TxnRequest)
	writes := func(op *pb.RequestOp) bool { return op.GetRequestRange() == nil }
	if slices.Contains(readingMethods, path.Base(method)) || isTxn && !slices.ContainsFunc(slices.Concat(txn.GetSuccess(), txn.GetFailure()), writes) {
		a.read.Store(true)
		return
	}
	a.wrote.Store(true)
}

// mayHaveChanged is also true if nothing was recorded: not every connection is observed.
func (a *attempt) mayHaveChanged() bool {
	return a.wrote.Load() || !a.read.Load() && !a.unconnected.Load()
}
