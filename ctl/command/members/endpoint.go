// SPDX-License-Identifier: Apache-2.0

package members

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/internal/hexid"
)

func endpointCommand() *cli.Command {
	return &cli.Command{
		Name:  "endpoint",
		Usage: "Check the health and status of members",
		Description: `Example:
  cleatctl endpoint status --cluster -w table`,
		Subcommands: []*cli.Command{endpointHealthCommand(), endpointStatusCommand(), endpointHashKVCommand()},
	}
}

// askMembers sends a request to all members at the same time. It returns the responses
// in the order of the endpoints, and the joined errors.
func askMembers[T any](c *cli.Context, what string, ask func(context.Context, connect.Endpoint) (T, error)) ([]T, error) {
	d, err := connect.Select(c, connect.Choose)
	if err != nil {
		return nil, err
	}
	ctx, cancel := connect.WithTimeout(c.Context, c)
	defer cancel()
	all, err := connect.Endpoints(ctx, c, d)
	if err != nil {
		return nil, err
	}
	responses, failures := make([]T, len(all)), make([]error, len(all))
	var asking sync.WaitGroup
	for i, each := range all {
		asking.Go(func() { responses[i], failures[i] = ask(ctx, each) })
	}
	asking.Wait()
	var good []T
	for i, each := range all {
		if failures[i] != nil {
			failures[i] = fmt.Errorf("get the %s of %s: %w", what, each.URL, failures[i])
			continue
		}
		good = append(good, responses[i])
	}
	return good, errors.Join(failures...)
}

func endpointHealthCommand() *cli.Command {
	return &cli.Command{
		Name:  "health",
		Usage: "Check that members can commit requests",
		Description: `Reads a key, which needs a quorum, and checks for alarms. The exit code is 1 if a
member is unhealthy. With --cluster on the Unix socket and without certificates,
only this machine's member reads the key. It asks the others over their peer listeners
whether they follow a leader. Their lines have etcdctl's wording, but no request was sent
to their client listeners: add --cacert, --cert and --key to check those.

Example:
  cleatctl endpoint health --cluster`,
		Flags:  []cli.Flag{connect.ClusterFlag()},
		Action: output.Action(output.EndpointFormats, endpointHealth),
	}
}

// health is one endpoint's, with etcdctl's names in JSON.
type health struct {
	Endpoint string `json:"endpoint"`
	Health   bool   `json:"health"`
	Took     string `json:"took"`
	Error    string `json:"error,omitempty"`

	cause error // of Error; nil for alarms
}

func (h health) failed(err error) health {
	h.Error, h.cause = err.Error(), err
	return h
}

func endpointHealth(c *cli.Context, out *output.Printer) error {
	all, err := askMembers(c, "health", func(ctx context.Context, p connect.Endpoint) (health, error) { return check(ctx, c, p), nil })
	if err != nil {
		return err
	}
	for _, each := range all {
		if !each.Health {
			err = errors.Join(err, cmdline.Explained(fmt.Errorf("%s is unhealthy: %w", each.Endpoint, cmp.Or(each.cause, errors.New(each.Error)))))
		}
	}
	return errors.Join(out.Print(healthResult(all)), err)
}

func check(ctx context.Context, c *cli.Context, p connect.Endpoint) health {
	if p.Indirect != nil {
		return indirectHealth(ctx, p.Indirect, c, p.URL)
	}
	verdict := health{Endpoint: p.URL}
	s, err := p.Connect(c)
	if err != nil {
		return verdict.failed(err)
	}
	defer s.Close()
	start := time.Now()
	_, err = s.Get(ctx, "health")
	verdict.Took = time.Since(start).String()
	// A permission error also shows that a quorum responds.
	if err != nil && !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return verdict.failed(err)
	}
	verdict.Error = describeAlarms(ctx, s)
	verdict.Health = verdict.Error == ""
	return verdict
}

// describeAlarms returns the active alarms in etcdctl's words.
func describeAlarms(ctx context.Context, s *connect.Session) string {
	response, err := s.AlarmList(ctx)
	if err != nil {
		return "Unable to fetch the alarm list"
	}
	if len(response.Alarms) == 0 {
		return ""
	}
	text := activeAlarms
	for _, alarm := range response.Alarms {
		text += alarm.GetAlarm().String() + " "
	}
	return text
}

// activeAlarms begins etcdctl's text for an endpoint with alarms.
const activeAlarms = "Active Alarm(s): "

func healthResult(all []health) output.Result {
	return output.Result{
		JSON: all,
		Simple: func(p *output.Printer) {
			for _, each := range all {
				if each.Health {
					p.Linef("%s is healthy: successfully committed proposal: took = %s", each.Endpoint, each.Took)
				}
			}
		},
		Fields: func(p *output.Printer) {
			for _, each := range all {
				p.Linef(`"Endpoint" : %q`, each.Endpoint)
				p.Linef(`"Health" : %t`, each.Health)
				p.Linef(`"Took" : %s`, each.Took)
				p.Linef(`"Error" : %s`, each.Error)
				p.Linef("")
			}
		},
		Table: output.TableOf(all, health.row, "endpoint", "health", "took", "error"),
	}
}

func (h health) row() []string { return []string{h.Endpoint, fmt.Sprint(h.Health), h.Took, h.Error} }

func endpointStatusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "Show the version, database size and Raft state of members",
		Description: `The simple format lists endpoint, ID, version, storage version, database size, size
in use, percentage not in use, quota, is leader, is learner, Raft term, Raft index,
Raft applied index, errors, downgrade target version and downgrade enabled.

Example:
  cleatctl endpoint status -w table`,
		Flags:  []cli.Flag{connect.ClusterFlag()},
		Action: output.Action(output.EndpointFormats, endpointStatus),
	}
}

// memberStatus is one endpoint's, with etcdctl's names in JSON.
type memberStatus struct {
	Endpoint string
	Status   *pb.StatusResponse
}

func endpointStatus(c *cli.Context, out *output.Printer) error {
	all, failed := askMembers(c, "status", func(ctx context.Context, p connect.Endpoint) (memberStatus, error) {
		response, err := statusOf(ctx, p, c)
		return memberStatus{p.URL, response}, err
	})
	return errors.Join(out.Print(statusResult(all)), failed)
}

func statusResult(all []memberStatus) output.Result {
	return output.Result{
		JSON: all,
		Fields: func(p *output.Printer) {
			for _, each := range all {
				printStatusFields(p, each)
			}
		},
		Table: output.TableOf(all, memberStatus.row,
			"endpoint", "ID", "version", "storage version", "db size", "in use", "percentage not in use", "quota",
			"is leader", "is learner", "raft term", "raft index", "raft applied index", "errors",
			"downgrade target version", "downgrade enabled",
		),
	}
}

// row rounds the unused share up to a whole percentage, as etcdctl does.
func (m memberStatus) row() []string {
	r := m.Status
	unused := int64(0)
	if r.GetDbSize() > 0 {
		unused = 100 - r.GetDbSizeInUse()*100/r.GetDbSize()
	}
	return []string{
		m.Endpoint,
		hexid.Short(r.GetHeader().GetMemberId()),
		r.GetVersion(),
		r.GetStorageVersion(),
		humanize.Bytes(uint64(r.GetDbSize())),
		humanize.Bytes(uint64(r.GetDbSizeInUse())),
		fmt.Sprintf("%d%%", unused),
		humanize.Bytes(uint64(r.GetDbSizeQuota())),
		fmt.Sprint(r.GetLeader() == r.GetHeader().GetMemberId()),
		fmt.Sprint(r.GetIsLearner()),
		fmt.Sprint(r.GetRaftTerm()),
		fmt.Sprint(r.GetRaftIndex()),
		fmt.Sprint(r.GetRaftAppliedIndex()),
		strings.Join(r.GetErrors(), ", "),
		r.GetDowngradeInfo().GetTargetVersion(),
		fmt.Sprint(r.GetDowngradeInfo().GetEnabled()),
	}
}

func printStatusFields(p *output.Printer, m memberStatus) {
	r := m.Status
	p.Header(r.GetHeader())
	p.Linef(`"Version" : %q`, r.GetVersion())
	p.Linef(`"StorageVersion" : %q`, r.GetStorageVersion())
	p.Linef(`"DBSize" : %d`, r.GetDbSize())
	p.Linef(`"DBSizeInUse" : %d`, r.GetDbSizeInUse())
	p.Linef(`"DBSizeQuota" : %d`, r.GetDbSizeQuota())
	p.Linef(`"Leader" : %d`, r.GetLeader())
	p.Linef(`"IsLearner" : %t`, r.GetIsLearner())
	p.Linef(`"RaftIndex" : %d`, r.GetRaftIndex())
	p.Linef(`"RaftAppliedIndex" : %d`, r.GetRaftAppliedIndex())
	p.Linef(`"Errors" : %v`, r.GetErrors())
	p.Linef(`"Endpoint" : %q`, m.Endpoint)
	p.Linef(`"DowngradeTargetVersion" : %q`, r.GetDowngradeInfo().GetTargetVersion())
	p.Linef(`"DowngradeEnabled" : %t`, r.GetDowngradeInfo().GetEnabled())
	p.Linef("")
}

func endpointHashKVCommand() *cli.Command {
	return &cli.Command{
		Name:  "hashkv",
		Usage: "Show a hash of each member's key history",
		Description: `Members with the same history up to a revision have the same hash at that revision.

Example:
  cleatctl endpoint hashkv --cluster --rev=1200`,
		Flags: []cli.Flag{
			connect.ClusterFlag(),
			&cli.Int64Flag{Name: "rev", DefaultText: "the latest", Usage: "Hash the history up to revision `REV`"},
			&cli.StringFlag{Name: "at", Usage: "Hash the history up to `TIME` or a revision"},
		},
		Action: output.Action(output.EndpointFormats, endpointHashKV),
	}
}

// memberHash is one endpoint's, with etcdctl's names in JSON.
type memberHash struct {
	Endpoint string
	HashKV   *pb.HashKVResponse
}

// hashedRevision returns the revision of --rev or --at. One member resolves a time for all.
func hashedRevision(c *cli.Context) (revision int64, err error) {
	if c.IsSet("at") && c.IsSet("rev") {
		return 0, cmdline.Errorf("--at and --rev cannot be combined")
	}
	point, err := connect.PointFromFlag(c, "at")
	if err != nil || point == nil {
		return c.Int64("rev"), err
	}
	err = connect.WithSession(c, output.EndpointFormats, func(ctx context.Context, s *connect.Session) error {
		at, err := connect.Locate(ctx, s, point)
		revision = at.Revision
		return err
	})
	return revision, err
}

func endpointHashKV(c *cli.Context, out *output.Printer) error {
	revision, err := hashedRevision(c)
	if err != nil {
		return err
	}
	all, failed := askMembers(c, "hash", func(ctx context.Context, p connect.Endpoint) (memberHash, error) {
		s, err := p.Connect(c)
		if err != nil {
			return memberHash{}, err
		}
		defer s.Close()
		response, err := s.HashKV(ctx, p.Dialer.Endpoints[0], revision)
		return memberHash{p.URL, (*pb.HashKVResponse)(response)}, err
	})
	return errors.Join(out.Print(hashResult(all)), failed)
}

func hashResult(all []memberHash) output.Result {
	return output.Result{
		JSON: all,
		Fields: func(p *output.Printer) {
			for _, each := range all {
				p.Header(each.HashKV.GetHeader())
				p.Linef(`"Endpoint" : %q`, each.Endpoint)
				p.Linef(`"Hash" : %d`, each.HashKV.GetHash())
				p.Linef(`"HashRevision" : %d`, each.HashKV.GetHashRevision())
				p.Linef("")
			}
		},
		Table: output.TableOf(all, memberHash.row, "endpoint", "hash", "hash_revision"),
	}
}

func (m memberHash) row() []string {
	return []string{m.Endpoint, fmt.Sprint(m.HashKV.GetHash()), fmt.Sprint(m.HashKV.GetHashRevision())}
}

func statusOf(ctx context.Context, p connect.Endpoint, c *cli.Context) (*pb.StatusResponse, error) {
	if p.Indirect != nil {
		p.Dialer = p.Indirect.Through
	}
	s, err := p.Connect(c)
	if err != nil {
		return nil, err
	}
	defer s.Close()
	response, err := s.Status(ctx, p.Dialer.Endpoints[0])
	if err != nil || p.Indirect == nil {
		return (*pb.StatusResponse)(response), err
	}
	return indirectStatus(p.Indirect, (*pb.StatusResponse)(response))
}

// indirectHealth is that of the member at the socket, whose read needs the quorum and whose alarms
// are the cluster's, unless this member reports a problem of its own.
func indirectHealth(ctx context.Context, m *connect.IndirectMember, c *cli.Context, endpoint string) health {
	verdict := health{Endpoint: endpoint}
	switch own := m.GetStatus(); {
	case own == nil:
		return verdict.failed(errors.New("it is unreachable from this member: " + m.GetUnreached()))
	case own.GetRaft().GetLeader() == 0:
		return verdict.failed(rpctypes.ErrNoLeader)
	case own.GetRaft().GetCatchingUp():
		return verdict.failed(errors.New("it has joined and has not caught up yet"))
	case own.GetRaft().GetReplaying():
		return verdict.failed(errors.New("it has not replayed its log since a crash"))
	case own.GetSpace().GetStalled():
		return verdict.failed(errors.New("it does not replicate, because its disk is full"))
	case own.GetRaft().GetFarBehind():
		return verdict.failed(errors.New("it is far behind its leader, and takes no clients"))
	case !own.GetSpace().GetOk():
		return verdict.failed(fmt.Errorf("%s%s ", activeAlarms, pb.AlarmType_NOSPACE))
	}
	verdict = check(ctx, c, connect.Endpoint{URL: endpoint, Dialer: m.Through})
	verdict.Took = m.GetRoundTrip().AsDuration().String()
	return verdict
}

// indirectStatus converts the member's status to etcd's. local is that of the member at the
// socket, which has the versions of etcd's API.
func indirectStatus(m *connect.IndirectMember, local *pb.StatusResponse) (*pb.StatusResponse, error) {
	own := m.GetStatus()
	if own == nil {
		return nil, fmt.Errorf("it is unreachable from this member: %s", m.GetUnreached())
	}
	r, d, s := own.GetRaft(), own.GetDatabase(), proto.CloneOf(local)
	s.Header = &pb.ResponseHeader{ClusterId: own.GetClusterId(), MemberId: m.GetId(), Revision: d.GetRevision(), RaftTerm: r.GetTerm()}
	s.DbSize, s.DbSizeInUse, s.DbSizeQuota = d.GetSize(), d.GetSizeInUse(), d.GetQuota()
	s.Leader, s.RaftIndex, s.RaftTerm, s.RaftAppliedIndex, s.IsLearner = r.GetLeader(), r.GetCommit(), r.GetTerm(), r.GetApplied(), r.GetLearner()
	s.Errors = nil
	if s.Leader == 0 {
		s.Errors = append(s.Errors, rpctypes.ErrNoLeader.Error())
	}
	if r.GetCatchingUp() {
		s.Errors = append(s.Errors, "cleat: this member has joined and has not caught up yet")
	} else if r.GetReplaying() {
		s.Errors = append(s.Errors, "cleat: this member has not replayed its log since a crash")
	} else if r.GetFarBehind() {
		s.Errors = append(s.Errors, "cleat: this member is far behind its leader, and takes no clients")
	}
	for _, a := range own.GetAlarms() {
		s.Errors = append(s.Errors, (&pb.AlarmMember{MemberID: a.GetMember(), Alarm: pb.AlarmType(pb.AlarmType_value[a.GetType()])}).String())
	}
	return s, nil
}
