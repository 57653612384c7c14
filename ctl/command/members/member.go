// SPDX-License-Identifier: Apache-2.0

package members

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/hexid"
)

func memberCommand() *cli.Command {
	return &cli.Command{
		Name:  "member",
		Usage: "Manage cluster members",
		Description: `To add a machine, use "cleatctl invite" and "cleatctl join". "cleatctl member add"
is only needed to reserve a member ID and peer URL in advance.

To replace a member, remove it first. Then run "cleatctl invite" on a member, and the
command that it prints on the new machine. "cleatctl status" shows the progress.

Example:
  cleatctl member list -w table
  cleatctl member remove three`,
		Subcommands: []*cli.Command{
			memberListCommand(), memberAddCommand(), memberRemoveCommand(), memberLeaveCommand(), memberUpdateCommand(), memberPromoteCommand(),
		},
	}
}

// memberFormats are the formats of etcdctl member list. Here, all member commands have
// them.
var memberFormats = []string{output.SimpleFormat, output.FieldsFormat, output.JSONFormat, output.TableFormat, output.ProtobufFormat}

func memberListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List cluster members",
		Description: `The simple format lists ID, status, name, peer URLs, client URLs and whether the
member is a learner.

Example:
  cleatctl member list -w table`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "consistency", Value: "l", Usage: "Consistency `MODE`: l (linearizable), or s (serializable: as this member knows the list)"},
		},
		Action: cmdline.WithoutArguments(memberList),
	}
}

func memberList(c *cli.Context) error {
	var options []clientv3.OpOption
	switch consistency := c.String("consistency"); consistency {
	case "l":
	case "s":
		options = append(options, clientv3.WithSerializable())
	default:
		return cmdline.Errorf("invalid --consistency %q: use l (linearizable) or s (serializable)", consistency)
	}
	return connect.WithSession(c, memberFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.MemberList(ctx, options...)
		if err != nil {
			return fmt.Errorf("list the members: %w", err)
		}
		return printMembers(s, (*pb.MemberListResponse)(response), nil)
	})
}

// memberArgument returns the name or ID of a member, which Session.MemberID resolves.
func memberArgument(c *cli.Context) (string, error) {
	if c.NArg() != 1 || c.Args().First() == "" {
		return "", cmdline.Errorf("%s needs one member ID or name from member list", cmdline.CommandPath(c))
	}
	return c.Args().First(), nil
}

// memberAction is the action of a command whose only argument is a member.
func memberAction(call func(context.Context, *connect.Session, uint64) error) cli.ActionFunc {
	resolve := func(ctx context.Context, s *connect.Session, member string) error {
		id, err := s.MemberID(ctx, member)
		if err != nil {
			return err
		}
		return call(ctx, s, id)
	}
	return connect.ActionWith(memberFormats, connect.Choose, memberArgument, resolve)
}

func peerURLsFlag(whose string) cli.Flag {
	return &cli.StringFlag{Name: "peer-urls", Usage: "Peer `URLS` of " + whose + ", separated by commas"}
}

func peerURLs(c *cli.Context) ([]string, error) {
	if c.String("peer-urls") == "" {
		return nil, cmdline.Errorf("%s needs --peer-urls, such as https://10.0.0.2:2380", cmdline.CommandPath(c))
	}
	return cmdline.SplitList(c.String("peer-urls")), nil
}

func memberAddCommand() *cli.Command {
	return &cli.Command{
		Name:      "add",
		Usage:     "Reserve an ID for a member that will join later",
		ArgsUsage: "NAME",
		Description: `The quorum does not change until the machine joins with the command that
"cleatctl invite --member ID" prints.

Example:
  cleatctl member add three --peer-urls=https://10.0.0.3:2380`,
		Flags: []cli.Flag{
			peerURLsFlag("the new member"),
			&cli.BoolFlag{Name: "learner", Usage: "Add the member as a learner, which never votes"},
		},
		Action: memberAdd,
	}
}

func memberAdd(c *cli.Context) error {
	name := c.Args().First()
	if c.NArg() != 1 || name == "" {
		return cmdline.Errorf("member add needs NAME and --peer-urls, such as https://10.0.0.3:2380")
	}
	urls, err := peerURLs(c)
	if err != nil {
		return err
	}
	return connect.WithSession(c, memberFormats, func(ctx context.Context, s *connect.Session) error {
		add := s.MemberAdd
		if c.Bool("learner") {
			add = s.MemberAddAsLearner
		}
		response, err := add(ctx, urls)
		if err != nil {
			return fmt.Errorf("add member %s: %w", name, err)
		}
		if err := printMembers(s, (*pb.MemberAddResponse)(response), func(p *output.Printer) { printAdded(p, response, name, c.String("peer-urls")) }); err != nil {
			return err
		}
		terminal.Note(c, "to let the machine join, run cleatctl invite --member %x on a member", response.Member.GetID())
		return nil
	})
}

// printAdded prints the simple format of member add. Scripts for etcd read the variables; a
// cleat member does not need them.
func printAdded(p *output.Printer, r *clientv3.MemberAddResponse, name, urls string) {
	as := " "
	if r.Member.GetIsLearner() {
		as = " as learner "
	}
	p.Linef("Member %16x added%sto cluster %16x", r.Member.GetID(), as, r.Header.GetClusterId())
	var cluster []string
	for _, member := range r.Members {
		called := member.GetName()
		if member.GetID() == r.Member.GetID() {
			called = name
		}
		for _, url := range member.GetPeerURLs() {
			cluster = append(cluster, called+"="+url)
		}
	}
	p.Linef("")
	p.Linef("ETCD_NAME=%q", name)
	p.Linef("ETCD_INITIAL_CLUSTER=%q", strings.Join(cluster, ","))
	p.Linef("ETCD_INITIAL_ADVERTISE_PEER_URLS=%q", urls)
	p.Linef(`ETCD_INITIAL_CLUSTER_STATE="existing"`)
}

func memberRemoveCommand() *cli.Command {
	return &cli.Command{
		Name:      "remove",
		Usage:     "Remove a member from the cluster",
		ArgsUsage: "NAME|ID",
		Description: `Its certificate is revoked and its ID is never reused. The request is refused if the
remaining members would have no quorum. To add a replacement, run "cleatctl invite" next.
With the setting "voters", a standby takes the seat of a voter.

` + lastOlderMemberHelp + `

Examples:
  cleatctl member remove three
  cleatctl member remove 8211f1d0f64f3269`,
		Flags:  []cli.Flag{lastOlderMemberFlag()},
		Action: memberAction(memberRemove),
	}
}

func memberRemove(ctx context.Context, s *connect.Session, id uint64) error {
	if err := confirmRemoval(ctx, s, id); err != nil {
		return err
	}
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI) // the question may have outlasted the first one
	defer cancel()
	return requestRemoval(ctx, s, id)
}

func requestRemoval(ctx context.Context, s *connect.Session, id uint64) error {
	response, err := s.MemberRemove(ctx, id)
	if err != nil {
		return fmt.Errorf("remove member %x: %w", id, explainByTurn(ctx, s, id, err))
	}
	return printChanged(s, (*pb.MemberRemoveResponse)(response), id, "removed from")
}

// explainByTurn names the other voter that has the turn, if a removal was refused for the quorum's sake.
// The refusal itself is etcd's error, which clients compare, and so cannot say that.
func explainByTurn(ctx context.Context, s *connect.Session, id uint64, refusal error) error {
	if !errors.Is(cmdline.EtcdError(refusal), rpctypes.ErrUnhealthy) {
		return refusal
	}
	all, _ := s.Admin().Status(ctx, &admin.StatusRequest{Members: true}) // without it, the usual hint applies
	holder := all.Member(currentTurn(all).GetMember())
	if holder == nil || holder.GetId() == id || holder.GetLearner() {
		return refusal
	}
	return cmdline.Explained(fmt.Errorf("%w: the other voters are too few while %s has the turn for maintenance; "+
		"repeat this when cleatctl status shows that the turn has ended", refusal, all.MemberName(holder.GetId())))
}

func memberUpdateCommand() *cli.Command {
	return &cli.Command{
		Name:      "update",
		Usage:     "Change the peer URLs of a member",
		ArgsUsage: "NAME|ID",
		Description: `A member announces a changed address itself when it restarts with another "advertise"
setting. Use this command only if the other members must know the address before, or
if the member cannot find them. The URL of another member is accepted only if this
member already runs there.

Example:
  cleatctl member update three --peer-urls=https://10.0.0.4:2380`,
		Flags:  []cli.Flag{peerURLsFlag("the member")},
		Action: memberUpdate,
	}
}

func memberUpdate(c *cli.Context) error {
	member, err := memberArgument(c)
	if err != nil {
		return err
	}
	urls, err := peerURLs(c)
	if err != nil {
		return err
	}
	return connect.WithSession(c, memberFormats, func(ctx context.Context, s *connect.Session) error {
		id, err := s.MemberID(ctx, member)
		if err != nil {
			return err
		}
		response, err := s.MemberUpdate(ctx, id, urls)
		if err != nil {
			return fmt.Errorf("update member %x: %w", id, err)
		}
		return printChanged(s, (*pb.MemberUpdateResponse)(response), id, "updated in")
	})
}

func memberPromoteCommand() *cli.Command {
	return &cli.Command{
		Name:      "promote",
		Usage:     "Promote a learner to a voting member",
		ArgsUsage: "NAME|ID",
		Description: `Members that join are promoted automatically once they have caught up, unless they
were invited with --learner, or the cluster has as many voters as the setting "voters"
names. This command ignores that setting.

Example:
  cleatctl member promote three`,
		Action: memberAction(memberPromote),
	}
}

func memberPromote(ctx context.Context, s *connect.Session, id uint64) error {
	response, err := s.MemberPromote(ctx, id)
	if err != nil {
		return fmt.Errorf("promote member %x: %w", id, err)
	}
	return printChanged(s, (*pb.MemberPromoteResponse)(response), id, "promoted in")
}

func printChanged(s *connect.Session, m memberResponse, id uint64, done string) error {
	return printMembers(s, m, func(p *output.Printer) {
		p.Linef("Member %16x %s cluster %16x", id, done, m.GetHeader().GetClusterId())
	})
}

type memberResponse interface {
	output.HeaderMessage
	GetMembers() []*pb.Member
}

// printMembers prints a response. Only the simple format differs between the commands.
func printMembers(s *connect.Session, m memberResponse, simple func(*output.Printer)) error {
	shown := output.Result{
		Simple:  simple,
		Message: m,
		Fields: func(p *output.Printer) {
			p.Header(m.GetHeader())
			for _, member := range m.GetMembers() {
				printMemberFields(p, member)
			}
		},
		Table: output.TableOf(m.GetMembers(), memberRow, "ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"),
	}
	if s.Out.Hex {
		shown.JSON = membershipInHex(m)
	}
	return s.Out.Print(shown)
}

func memberRow(m *pb.Member) []string {
	status := "started"
	if m.GetName() == "" {
		status = "unstarted"
	}
	return []string{
		hexid.Short(m.GetID()), status, m.GetName(),
		strings.Join(m.GetPeerURLs(), ","), strings.Join(m.GetClientURLs(), ","), fmt.Sprint(m.GetIsLearner()),
	}
}

func printMemberFields(p *output.Printer, m *pb.Member) {
	p.Linef(`"ID" : %s`, p.ID(m.GetID()))
	p.Linef(`"Name" : %q`, m.GetName())
	for _, url := range m.GetPeerURLs() {
		p.Linef(`"PeerURL" : %q`, url)
	}
	for _, url := range m.GetClientURLs() {
		p.Linef(`"ClientURL" : %q`, url)
	}
	p.Linef(`"IsLearner" : %t`, m.GetIsLearner())
	p.Linef("")
}

// With --hex, IDs in JSON are strings, as in etcdctl.
type (
	hexMembership struct {
		Header  *hexHeader   `json:"header"`
		Member  *hexMember   `json:"member,omitempty"`
		Members []*hexMember `json:"members"`
	}
	hexHeader struct {
		ClusterID string `json:"cluster_id"`
		MemberID  string `json:"member_id"`
		Revision  int64  `json:"revision,omitempty"`
		RaftTerm  uint64 `json:"raft_term,omitempty"`
	}
	hexMember struct {
		ID         string   `json:"ID"`
		Name       string   `json:"name,omitempty"`
		PeerURLs   []string `json:"peerURLs,omitempty"`
		ClientURLs []string `json:"clientURLs,omitempty"`
		IsLearner  bool     `json:"isLearner,omitempty"`
	}
)

func membershipInHex(m memberResponse) hexMembership {
	out := hexMembership{
		Header: &hexHeader{
			ClusterID: hexid.Short(m.GetHeader().GetClusterId()), MemberID: hexid.Short(m.GetHeader().GetMemberId()),
			Revision: m.GetHeader().GetRevision(), RaftTerm: m.GetHeader().GetRaftTerm(),
		},
		Members: output.Map(m.GetMembers(), inHex),
	}
	if add, ok := m.(*pb.MemberAddResponse); ok && add.GetMember() != nil {
		out.Member = inHex(add.GetMember())
	}
	return out
}

func inHex(m *pb.Member) *hexMember {
	return &hexMember{
		ID: hexid.Short(m.GetID()), Name: m.GetName(),
		PeerURLs: m.GetPeerURLs(), ClientURLs: m.GetClientURLs(), IsLearner: m.GetIsLearner(),
	}
}

func moveLeaderCommand() *cli.Command {
	return &cli.Command{
		Name:      "move-leader",
		Usage:     "Transfer leadership to another member",
		ArgsUsage: "NAME|ID",
		Description: `Only the leader accepts the request: run the command on it, or include it in
--endpoints. A leader that is stopped transfers its leadership by itself.

Example:
  cleatctl move-leader two`,
		Action: moveLeader,
	}
}

func moveLeader(c *cli.Context) error {
	member, err := memberArgument(c)
	if err != nil {
		return err
	}
	out, d, err := connect.Prepare(c, output.KeyFormats, connect.Choose)
	if err != nil {
		return err
	}
	ctx, cancel := connect.WithTimeout(c.Context, c)
	defer cancel()
	s, leader, err := findLeader(ctx, c, d)
	if err != nil {
		return err
	}
	defer s.Close()
	target, err := s.MemberID(ctx, member)
	if err != nil {
		return err
	}
	response, err := s.MoveLeader(ctx, target)
	if err != nil {
		return fmt.Errorf("move leadership from %x to %x: %w", leader, target, err)
	}
	return out.PrintHeaderOnly((*pb.MoveLeaderResponse)(response), "Leadership transferred from %x to %x", leader, target)
}

// findLeader opens a session with the leader. If the leader is not among the
// endpoints, it uses the first member that knows the leader.
func findLeader(ctx context.Context, c *cli.Context, d connect.Dialer) (s *connect.Session, leader uint64, err error) {
	var failed []error
	for _, endpoint := range d.Endpoints {
		next, status, err := askStatus(ctx, c, d.Endpoint(endpoint))
		if err != nil {
			failed = append(failed, fmt.Errorf("get the status of %s: %w", endpoint, err))
			continue
		}
		leads := status.GetLeader() == status.GetHeader().GetMemberId()
		if !leads && (s != nil || status.GetLeader() == 0) {
			next.Close()
			continue
		}
		if s != nil {
			s.Close()
		}
		s, leader = next, status.GetLeader()
		if leads {
			break
		}
	}
	if s == nil {
		failed = append(failed, fmt.Errorf("no member that responds knows a leader: %w", rpctypes.ErrNoLeader))
		return nil, 0, errors.Join(failed...)
	}
	return s, leader, nil
}

func askStatus(ctx context.Context, c *cli.Context, p connect.Endpoint) (*connect.Session, *pb.StatusResponse, error) {
	s, err := p.Connect(c)
	if err != nil {
		return nil, nil, err
	}
	status, err := s.Status(ctx, p.Dialer.Endpoints[0])
	if err != nil {
		s.Close()
		return nil, nil, err
	}
	return s, (*pb.StatusResponse)(status), nil
}
