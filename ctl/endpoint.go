// SPDX-License-Identifier: Apache-2.0

package ctl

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
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cluster"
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

func clusterFlag() cli.Flag {
	return &cli.BoolFlag{Name: "cluster", Usage: "Use all endpoints from the cluster's member list"}
}

type memberEndpoint struct {
	endpoint string
	dialer   dialer
	indirect *indirectMember // nil if the dialer can reach it
}

// membersFromFlags returns the given endpoints, or with --cluster those in the
// member list. The connected member is asked through the existing connection, so
// that a single member needs no certificate.
func membersFromFlags(ctx context.Context, c *cli.Context) ([]memberEndpoint, error) {
	d, err := chooseDialer(c)
	if err != nil {
		return nil, err
	}
	d.remember(c)
	if c.Bool("cluster") {
		return clusterMembers(ctx, c, d)
	}
	return mapped(d.endpoints, d.member), nil
}

func (d dialer) member(endpoint string) memberEndpoint {
	d.endpoints = []string{endpoint}
	return memberEndpoint{endpoint: endpoint, dialer: d}
}

func clusterMembers(ctx context.Context, c *cli.Context, d dialer) ([]memberEndpoint, error) {
	connected, err := d.connect(c)
	if err != nil {
		return nil, err
	}
	defer connected.Close()
	// A serializable request also works without a quorum, when the list is
	// needed most.
	reply, err := connected.MemberList(ctx, clientv3.WithSerializable())
	if err != nil {
		return nil, fmt.Errorf("list the cluster's members: %w", err)
	}
	var known *admin.StatusResponse
	if d.socket != "" && d.files == (client.Config{}) && len(reply.Members) > 1 {
		known, _ = admin.NewAdminClient(connected.ActiveConnection()).Status(ctx, &admin.StatusRequest{Members: true}) // without it they are dialed
	}
	var out []memberEndpoint
	for _, member := range reply.Members {
		for _, url := range member.ClientURLs {
			each := memberEndpoint{endpoint: url, dialer: d}
			if d.socket == "" || member.ID != reply.Header.MemberId {
				each.dialer = dialer{endpoints: []string{url}, files: d.files, verify: d.verify}
				if m := cluster.Member(known, member.ID); m != nil {
					each.indirect = &indirectMember{m, d}
				}
			}
			out = append(out, each)
		}
	}
	if len(out) == 0 {
		return nil, errors.New("no member has a client URL: omit --cluster")
	}
	return out, nil
}

func (p memberEndpoint) connect(c *cli.Context) (*session, error) {
	connected, err := p.dialer.connect(c)
	if err != nil {
		return nil, err
	}
	return &session{Client: connected, c: c}, nil
}

// askMembers sends a request to all members at the same time. It returns the responses
// in the order of the endpoints, and the joined errors.
func askMembers[T any](c *cli.Context, ask func(context.Context, memberEndpoint) (T, error)) ([]T, error) {
	ctx, cancel := withTimeout(c.Context, c)
	defer cancel()
	all, err := membersFromFlags(ctx, c)
	if err != nil {
		return nil, err
	}
	answers, failures := make([]T, len(all)), make([]error, len(all))
	var asking sync.WaitGroup
	for i, each := range all {
		asking.Go(func() { answers[i], failures[i] = ask(ctx, each) })
	}
	asking.Wait()
	var good []T
	for i := range all {
		if failures[i] == nil {
			good = append(good, answers[i])
		}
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
		Flags:  []cli.Flag{clusterFlag()},
		Action: printingAction(endpointFormats, endpointHealth),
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

func endpointHealth(c *cli.Context, out *printer) error {
	all, err := askMembers(c, func(ctx context.Context, p memberEndpoint) (health, error) { return check(ctx, c, p), nil })
	if err != nil {
		return err
	}
	for _, each := range all {
		if !each.Health {
			err = errors.Join(err, explained(fmt.Errorf("%s is unhealthy: %w", each.Endpoint, cmp.Or(each.cause, errors.New(each.Error)))))
		}
	}
	return errors.Join(out.print(healthAnswer(all)), err)
}

func check(ctx context.Context, c *cli.Context, p memberEndpoint) health {
	if p.indirect != nil {
		return p.indirect.health(ctx, c, p.endpoint)
	}
	verdict := health{Endpoint: p.endpoint}
	s, err := p.connect(c)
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
	verdict.Error = s.alarms(ctx)
	verdict.Health = verdict.Error == ""
	return verdict
}

// alarms returns the active alarms in etcdctl's words.
func (s *session) alarms(ctx context.Context) string {
	reply, err := s.AlarmList(ctx)
	if err != nil {
		return "Unable to fetch the alarm list"
	}
	if len(reply.Alarms) == 0 {
		return ""
	}
	text := activeAlarms
	for _, alarm := range reply.Alarms {
		text += alarm.GetAlarm().String() + " "
	}
	return text
}

// activeAlarms begins etcdctl's text for an endpoint with alarms.
const activeAlarms = "Active Alarm(s): "

func healthAnswer(all []health) printable {
	return printable{
		json: all,
		simple: func(p *printer) {
			for _, each := range all {
				if each.Health {
					p.linef("%s is healthy: successfully committed proposal: took = %s", each.Endpoint, each.Took)
				}
			}
		},
		fields: func(p *printer) {
			for _, each := range all {
				p.linef(`"Endpoint" : %q`, each.Endpoint)
				p.linef(`"Health" : %t`, each.Health)
				p.linef(`"Took" : %s`, each.Took)
				p.linef(`"Error" : %s`, each.Error)
				p.linef("")
			}
		},
		table: tableOf(all, health.row, "endpoint", "health", "took", "error"),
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
		Flags:  []cli.Flag{clusterFlag()},
		Action: printingAction(endpointFormats, endpointStatus),
	}
}

// memberStatus is one endpoint's, with etcdctl's names in JSON.
type memberStatus struct {
	Endpoint string
	Status   *pb.StatusResponse
}

func endpointStatus(c *cli.Context, out *printer) error {
	all, failed := askMembers(c, func(ctx context.Context, p memberEndpoint) (memberStatus, error) {
		reply, err := p.status(ctx, c)
		if err != nil {
			return memberStatus{}, fmt.Errorf("get the status of %s: %w", p.endpoint, err)
		}
		return memberStatus{p.endpoint, reply}, nil
	})
	return errors.Join(out.print(statusAnswer(all)), failed)
}

func (p memberEndpoint) status(ctx context.Context, c *cli.Context) (*pb.StatusResponse, error) {
	if p.indirect != nil {
		p.dialer = p.indirect.through
	}
	s, err := p.connect(c)
	if err != nil {
		return nil, err
	}
	defer s.Close()
	reply, err := s.Status(ctx, p.dialer.endpoints[0])
	if err != nil || p.indirect == nil {
		return (*pb.StatusResponse)(reply), err
	}
	return p.indirect.status((*pb.StatusResponse)(reply))
}

func statusAnswer(all []memberStatus) printable {
	return printable{
		json: all,
		fields: func(p *printer) {
			for _, each := range all {
				p.status(each)
			}
		},
		table: tableOf(all, memberStatus.row,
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

func (p *printer) status(m memberStatus) {
	r := m.Status
	p.header(r.GetHeader())
	p.linef(`"Version" : %q`, r.GetVersion())
	p.linef(`"StorageVersion" : %q`, r.GetStorageVersion())
	p.linef(`"DBSize" : %d`, r.GetDbSize())
	p.linef(`"DBSizeInUse" : %d`, r.GetDbSizeInUse())
	p.linef(`"DBSizeQuota" : %d`, r.GetDbSizeQuota())
	p.linef(`"Leader" : %d`, r.GetLeader())
	p.linef(`"IsLearner" : %t`, r.GetIsLearner())
	p.linef(`"RaftIndex" : %d`, r.GetRaftIndex())
	p.linef(`"RaftAppliedIndex" : %d`, r.GetRaftAppliedIndex())
	p.linef(`"Errors" : %v`, r.GetErrors())
	p.linef(`"Endpoint" : %q`, m.Endpoint)
	p.linef(`"DowngradeTargetVersion" : %q`, r.GetDowngradeInfo().GetTargetVersion())
	p.linef(`"DowngradeEnabled" : %t`, r.GetDowngradeInfo().GetEnabled())
	p.linef("")
}

func endpointHashKVCommand() *cli.Command {
	return &cli.Command{
		Name:  "hashkv",
		Usage: "Show a hash of each member's key history",
		Description: `Members with the same history up to a revision have the same hash at that revision.

Example:
  cleatctl endpoint hashkv --cluster --rev=1200`,
		Flags: []cli.Flag{
			clusterFlag(),
			&cli.Int64Flag{Name: "rev", DefaultText: "the latest", Usage: "Hash the history up to revision `REV`"},
		},
		Action: printingAction(endpointFormats, endpointHashKV),
	}
}

// memberHash is one endpoint's, with etcdctl's names in JSON.
type memberHash struct {
	Endpoint string
	HashKV   *pb.HashKVResponse
}

func endpointHashKV(c *cli.Context, out *printer) error {
	all, failed := askMembers(c, func(ctx context.Context, p memberEndpoint) (memberHash, error) {
		s, err := p.connect(c)
		if err != nil {
			return memberHash{}, fmt.Errorf("get the hash of %s: %w", p.endpoint, err)
		}
		defer s.Close()
		reply, err := s.HashKV(ctx, p.dialer.endpoints[0], c.Int64("rev"))
		if err != nil {
			return memberHash{}, fmt.Errorf("get the hash of %s: %w", p.endpoint, err)
		}
		return memberHash{p.endpoint, (*pb.HashKVResponse)(reply)}, nil
	})
	return errors.Join(out.print(hashAnswer(all)), failed)
}

func hashAnswer(all []memberHash) printable {
	return printable{
		json: all,
		fields: func(p *printer) {
			for _, each := range all {
				p.header(each.HashKV.GetHeader())
				p.linef(`"Endpoint" : %q`, each.Endpoint)
				p.linef(`"Hash" : %d`, each.HashKV.GetHash())
				p.linef(`"HashRevision" : %d`, each.HashKV.GetHashRevision())
				p.linef("")
			}
		},
		table: tableOf(all, memberHash.row, "endpoint", "hash", "hash_revision"),
	}
}

func (m memberHash) row() []string {
	return []string{m.Endpoint, fmt.Sprint(m.HashKV.GetHash()), fmt.Sprint(m.HashKV.GetHashRevision())}
}

// indirectMember is a member whose client listener cleatctl has no certificate for. The
// member at the Unix socket has asked it for its status.
type indirectMember struct {
	*admin.MemberStatus
	through dialer
}

// health is that of the member at the socket, whose read needs the quorum and whose alarms
// are the cluster's, unless this member reports a problem of its own.
func (m indirectMember) health(ctx context.Context, c *cli.Context, endpoint string) health {
	verdict := health{Endpoint: endpoint}
	switch own := m.GetStatus(); {
	case own == nil:
		return verdict.failed(errors.New("it is unreachable from this member: " + m.GetUnreached()))
	case own.GetRaft().GetLeader() == 0:
		return verdict.failed(rpctypes.ErrNoLeader)
	case own.GetRaft().GetReplaying():
		return verdict.failed(errors.New("it has not replayed its log since a crash"))
	case own.GetSpace().GetStalled():
		return verdict.failed(errors.New("it does not replicate, because its disk is full"))
	case !own.GetSpace().GetOk():
		return verdict.failed(fmt.Errorf("%s%s ", activeAlarms, pb.AlarmType_NOSPACE))
	}
	verdict = check(ctx, c, memberEndpoint{endpoint: endpoint, dialer: m.through})
	verdict.Took = m.GetRoundTrip().AsDuration().String()
	return verdict
}

// status converts the member's status to etcd's. local is that of the member at the
// socket, which has the versions of etcd's API.
func (m indirectMember) status(local *pb.StatusResponse) (*pb.StatusResponse, error) {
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
	if r.GetReplaying() {
		s.Errors = append(s.Errors, "cleat: this member has not replayed its log since a crash")
	}
	for _, a := range own.GetAlarms() {
		s.Errors = append(s.Errors, (&pb.AlarmMember{MemberID: a.GetMember(), Alarm: pb.AlarmType(pb.AlarmType_value[a.GetType()])}).String())
	}
	return s, nil
}
