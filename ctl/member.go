// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/internal/hexid"
)

func memberCommand() *cli.Command {
	return &cli.Command{
		Name:  "member",
		Usage: "Manage cluster members",
		Description: `To add a machine, use "cleatctl invite" and "cleatctl join". "cleatctl member add"
is only needed to reserve a member ID and peer URL in advance.

Example:
  cleatctl member list -w table
  cleatctl member remove 8211f1d0f64f3269`,
		Subcommands: []*cli.Command{
			memberListCommand(), memberAddCommand(), memberRemoveCommand(), memberLeaveCommand(), memberUpdateCommand(), memberPromoteCommand(),
		},
	}
}

// memberFormats are the formats of etcdctl member list. Here, all member commands have
// them.
var memberFormats = []string{simpleFormat, fieldsFormat, jsonFormat, tableFormat, protobufFormat}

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
		Action: withoutArguments(memberList),
	}
}

func memberList(c *cli.Context) error {
	var options []clientv3.OpOption
	switch consistency := c.String("consistency"); consistency {
	case "l":
	case "s":
		options = append(options, clientv3.WithSerializable())
	default:
		return usageErrorf("invalid --consistency %q: use l (linearizable) or s (serializable)", consistency)
	}
	return withSession(c, memberFormats, func(ctx context.Context, s *session) error {
		reply, err := s.MemberList(ctx, options...)
		if err != nil {
			return fmt.Errorf("list the members: %w", err)
		}
		return s.printMembers((*pb.MemberListResponse)(reply), nil)
	})
}

func memberID(c *cli.Context) (uint64, error) {
	if c.NArg() != 1 {
		return 0, usageErrorf("%s needs one member ID from member list", commandPath(c))
	}
	id, err := parseID(c.Args().First())
	if err != nil {
		return 0, usageErrorf("invalid member ID %q: use a hexadecimal ID from member list", c.Args().First())
	}
	return id, nil
}

// memberFromFlag returns the ID in --member, or 0 without one.
func memberFromFlag(c *cli.Context) (uint64, error) {
	text := c.String("member")
	id, err := parseID(text)
	if text != "" && (err != nil || id == 0) {
		return 0, usageErrorf("invalid --member %q: use a hexadecimal member ID from member list", text)
	}
	return id, nil
}

// parseID parses an ID in hexadecimal, as the commands print it and the log does.
func parseID(text string) (uint64, error) {
	return strconv.ParseUint(strings.TrimPrefix(strings.ToLower(strings.TrimSpace(text)), "0x"), 16, 64)
}

func peerURLsFlag(whose string) cli.Flag {
	return &cli.StringFlag{Name: "peer-urls", Usage: "Peer `URLS` of " + whose + ", separated by commas"}
}

func peerURLs(c *cli.Context) ([]string, error) {
	if c.String("peer-urls") == "" {
		return nil, usageErrorf("%s needs --peer-urls, such as https://10.0.0.2:2380", commandPath(c))
	}
	return splitList(c.String("peer-urls")), nil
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
		return usageErrorf("member add needs NAME and --peer-urls, such as https://10.0.0.3:2380")
	}
	urls, err := peerURLs(c)
	if err != nil {
		return err
	}
	return withSession(c, memberFormats, func(ctx context.Context, s *session) error {
		add := s.MemberAdd
		if c.Bool("learner") {
			add = s.MemberAddAsLearner
		}
		reply, err := add(ctx, urls)
		if err != nil {
			return fmt.Errorf("add member %s: %w", name, err)
		}
		if err := s.printMembers((*pb.MemberAddResponse)(reply), func(p *printer) { p.added(reply, name, c.String("peer-urls")) }); err != nil {
			return err
		}
		note(c, "to let the machine join, run cleatctl invite --member %x on a member", reply.Member.GetID())
		return nil
	})
}

// added prints the simple format of member add. Scripts for etcd read the variables; a
// cleat member does not need them.
func (p *printer) added(r *clientv3.MemberAddResponse, name, urls string) {
	as := " "
	if r.Member.GetIsLearner() {
		as = " as learner "
	}
	p.linef("Member %16x added%sto cluster %16x", r.Member.GetID(), as, r.Header.GetClusterId())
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
	p.linef("")
	p.linef("ETCD_NAME=%q", name)
	p.linef("ETCD_INITIAL_CLUSTER=%q", strings.Join(cluster, ","))
	p.linef("ETCD_INITIAL_ADVERTISE_PEER_URLS=%q", urls)
	p.linef(`ETCD_INITIAL_CLUSTER_STATE="existing"`)
}

func memberRemoveCommand() *cli.Command {
	return &cli.Command{
		Name:      "remove",
		Usage:     "Remove a member from the cluster",
		ArgsUsage: "ID",
		Description: `Its certificate is revoked and its ID is never reused. The request is refused if the
remaining members would have no quorum.

Example:
  cleatctl member remove 8211f1d0f64f3269`,
		Action: requestAction(memberFormats, chooseDialer, memberID, memberRemove),
	}
}

func memberRemove(ctx context.Context, s *session, id uint64) error {
	reply, err := s.MemberRemove(ctx, id)
	if err != nil {
		return fmt.Errorf("remove member %x: %w", id, err)
	}
	return s.printChanged((*pb.MemberRemoveResponse)(reply), id, "removed from")
}

func memberUpdateCommand() *cli.Command {
	return &cli.Command{
		Name:      "update",
		Usage:     "Change the peer URLs of a member",
		ArgsUsage: "ID",
		Description: `A member announces a changed address itself when it restarts with another "advertise"
setting. Use this command only if the other members must know the address before, or
if the member cannot find them. The URL of another member is accepted only if this
member already runs there.

Example:
  cleatctl member update 8211f1d0f64f3269 --peer-urls=https://10.0.0.4:2380`,
		Flags:  []cli.Flag{peerURLsFlag("the member")},
		Action: memberUpdate,
	}
}

func memberUpdate(c *cli.Context) error {
	id, err := memberID(c)
	if err != nil {
		return err
	}
	urls, err := peerURLs(c)
	if err != nil {
		return err
	}
	return withSession(c, memberFormats, func(ctx context.Context, s *session) error {
		reply, err := s.MemberUpdate(ctx, id, urls)
		if err != nil {
			return fmt.Errorf("update member %x: %w", id, err)
		}
		return s.printChanged((*pb.MemberUpdateResponse)(reply), id, "updated in")
	})
}

func memberPromoteCommand() *cli.Command {
	return &cli.Command{
		Name:      "promote",
		Usage:     "Promote a learner to a voting member",
		ArgsUsage: "ID",
		Description: `Members that join are promoted automatically once they have caught up, unless they
were invited with --learner.

Example:
  cleatctl member promote 8211f1d0f64f3269`,
		Action: requestAction(memberFormats, chooseDialer, memberID, memberPromote),
	}
}

func memberPromote(ctx context.Context, s *session, id uint64) error {
	reply, err := s.MemberPromote(ctx, id)
	if err != nil {
		return fmt.Errorf("promote member %x: %w", id, err)
	}
	return s.printChanged((*pb.MemberPromoteResponse)(reply), id, "promoted in")
}

func (s *session) printChanged(m memberReply, id uint64, done string) error {
	return s.printMembers(m, func(p *printer) {
		p.linef("Member %16x %s cluster %16x", id, done, m.GetHeader().GetClusterId())
	})
}

type memberReply interface {
	headerMessage
	GetMembers() []*pb.Member
}

// printMembers prints a response. Only the simple format differs between the commands.
func (s *session) printMembers(m memberReply, simple func(*printer)) error {
	shown := printable{
		simple:  simple,
		message: m,
		fields: func(p *printer) {
			p.header(m.GetHeader())
			for _, member := range m.GetMembers() {
				p.member(member)
			}
		},
		table: tableOf(m.GetMembers(), memberRow, "ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"),
	}
	if s.out.hex {
		shown.json = membershipInHex(m)
	}
	return s.out.print(shown)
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

func (p *printer) member(m *pb.Member) {
	p.linef(`"ID" : %s`, p.id(m.GetID()))
	p.linef(`"Name" : %q`, m.GetName())
	for _, url := range m.GetPeerURLs() {
		p.linef(`"PeerURL" : %q`, url)
	}
	for _, url := range m.GetClientURLs() {
		p.linef(`"ClientURL" : %q`, url)
	}
	p.linef(`"IsLearner" : %t`, m.GetIsLearner())
	p.linef("")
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

func membershipInHex(m memberReply) hexMembership {
	out := hexMembership{
		Header: &hexHeader{
			ClusterID: hexid.Short(m.GetHeader().GetClusterId()), MemberID: hexid.Short(m.GetHeader().GetMemberId()),
			Revision: m.GetHeader().GetRevision(), RaftTerm: m.GetHeader().GetRaftTerm(),
		},
		Members: mapped(m.GetMembers(), inHex),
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
