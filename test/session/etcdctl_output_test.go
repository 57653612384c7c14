// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"fmt"
	"io"
	"net"
	"os/exec"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// authCommands manage users and roles in one output format. The name makes the users
// of each format different.
func authCommands(form, name string) []invocation {
	listed := form // etcdctl does not support every format for these
	if strings.Contains(form, "fields") {
		listed = ""
	}
	var all []invocation
	for _, line := range []string{
		"user add NAME:word FORM", "user add NAMEhost --no-password FORM", "user add NAMEflag --new-user-password=word FORM",
		"role add NAME FORM", "role add NAMEempty FORM", "role get NAME FORM",
		"role grant-permission NAME read a FORM", "role grant-permission NAME write w/ --prefix FORM", "role grant-permission NAME readwrite k z FORM",
		"role grant-permission NAME READ zz --from-key FORM", "role grant-permission NAME readwrite '' --prefix FORM", "role grant-permission NAME write '' FORM",
		"role get NAME FORM", "role get root FORM", "role list FORM", "user list LISTED",
		"user grant-role NAME NAME FORM", "user grant-role NAME NAMEempty FORM", "user grant-role NAMEhost NAME FORM",
		"user get NAME LISTED", "user get NAMEflag LISTED", "user get NAME --detail FORM", "auth status LISTED",
		"role revoke-permission NAME a FORM", "role revoke-permission NAME w/ --prefix FORM", "role revoke-permission NAME k z FORM", "role revoke-permission NAME zz --from-key FORM",
		"user revoke-role NAME NAMEempty FORM", "role delete NAME FORM", "user delete NAMEhost FORM", "user delete NAMEflag FORM", "user get NAME LISTED",
	} {
		line = strings.NewReplacer("FORM", form, "LISTED", listed, "NAME", name).Replace(line)
		all = append(all, invocation{line: strings.TrimSpace(line)})
	}
	return append(all, invocation{line: "user passwd " + name + " --interactive=false " + form, stdin: "another\n"},
		invocation{line: "user add " + name + "asked --interactive=false " + form, stdin: "word\n"})
}

func TestEtcdctl_SameOutputOfUserAndRole(t *testing.T) {
	t.Parallel()
	first, second := startTwinEtcds(t)
	theirs := newCLI(t, etcdctl, first)
	ours := newCLI(t, cleatctl, second)
	all := []invocation{{line: "user add root:root"}, {line: "role add root"}}
	for form, name := range map[string]string{"": "a", "-w fields": "b", "-w json": "c", "-w protobuf": "d"} {
		all = append(all, authCommands(form, name)...)
	}
	all = append(all, invocation{line: "role delete root"}, invocation{line: "auth enable"}, invocation{line: "auth status --user root:root"},
		invocation{line: "put k v --user=root:root"}, invocation{line: "get k --user root --password root"}, invocation{line: "user list --user root:root"},
		invocation{line: "auth disable --user root:root"}, invocation{line: "auth status"}, invocation{line: "auth enable"}, invocation{line: "auth disable --user root:root"})
	for _, s := range all {
		got, want := ours.run(t, s), theirs.run(t, s)
		if got != want {
			t.Errorf("%s\ncleatctl: %q\n etcdctl: %q", s.line, got, want)
		}
		if want == "" {
			t.Errorf("%s: etcdctl printed nothing to compare", s.line)
		}
	}
}

// memberServer is a fake server with fixed member IDs, which real clusters derive
// from the time.
type memberServer struct {
	pb.UnimplementedClusterServer
	pb.UnimplementedMaintenanceServer
}

var (
	memberHeader = &pb.ResponseHeader{ClusterId: 0xcdf818194e3a8c32, MemberId: 0x8e9e05c52164694d, RaftTerm: 7}
	newMember    = &pb.Member{ID: 0xabc, PeerURLs: []string{"https://[fd00::3]:2380", "https://three:2380"}}
	memberList   = []*pb.Member{
		{ID: memberHeader.MemberId, Name: "one", PeerURLs: []string{"https://10.0.0.1:2380"}, ClientURLs: []string{"https://10.0.0.1:2379", "https://one:2379"}},
		{ID: 1 << 63, Name: "t<w>o", PeerURLs: []string{"https://10.0.0.2:2380"}, ClientURLs: []string{"https://10.0.0.2:2379"}, IsLearner: true},
		newMember,
	}
)

func (memberServer) MemberList(_ context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	if !r.GetLinearizable() {
		return &pb.MemberListResponse{Header: memberHeader}, nil
	}
	return &pb.MemberListResponse{Header: memberHeader, Members: memberList}, nil
}

func (memberServer) MemberAdd(_ context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	added := &pb.Member{ID: newMember.ID, PeerURLs: r.GetPeerURLs(), IsLearner: r.GetIsLearner()}
	return &pb.MemberAddResponse{Header: memberHeader, Member: added, Members: append(memberList[:2:2], added)}, nil
}

func (memberServer) MemberRemove(context.Context, *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	return &pb.MemberRemoveResponse{Header: memberHeader, Members: memberList}, nil
}

func (memberServer) MemberUpdate(context.Context, *pb.MemberUpdateRequest) (*pb.MemberUpdateResponse, error) {
	return &pb.MemberUpdateResponse{Header: memberHeader, Members: memberList}, nil
}

func (memberServer) MemberPromote(context.Context, *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	return &pb.MemberPromoteResponse{Header: memberHeader, Members: memberList}, nil
}

func (memberServer) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Header: memberHeader, Version: "3.7.3", Leader: memberHeader.MemberId}, nil
}

func (memberServer) MoveLeader(context.Context, *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	return &pb.MoveLeaderResponse{Header: memberHeader}, nil
}

func (c memberServer) serve(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	pb.RegisterClusterServer(server, c)
	pb.RegisterMaintenanceServer(server, c)
	done := make(chan error, 1)
	go func() { done <- server.Serve(listener) }()
	t.Cleanup(func() { server.Stop(); <-done })
	return listener.Addr().String()
}

func TestEtcdctl_SameOutputOfMember(t *testing.T) {
	t.Parallel()
	endpoint := memberServer{}.serve(t)
	// etcdctl prints changes in no other format.
	changes := []string{
		"member add three --peer-urls=https://[fd00::3]:2380,https://three:2380", "member add --learner three --peer-urls https://h:1",
		"member remove 8e9e05c52164694d", "member update abc --peer-urls=https://h:1", "member promote 8000000000000000", "move-leader abc",
	}
	for _, form := range []string{"", " -w simple", " --hex", " -w json", " -w json --hex", " -w protobuf", " -w table", " -w fields", " -w fields --hex"} {
		lines := []string{"member list" + form, "member list --consistency=l" + form}
		if form != "" && form != " -w simple" && form != " --hex" {
			lines = append(lines, "member list --consistency=s"+form) // the simple format prints nothing without members
		}
		if !strings.Contains(form, "table") && !strings.Contains(form, "fields") {
			for _, change := range changes {
				lines = append(lines, change+form)
			}
		}
		for _, line := range lines {
			got, want := outputOf(t, cleatctl, endpoint, line), outputOf(t, etcdctl, endpoint, line)
			if got != want || want == "" {
				t.Errorf("%s\ncleatctl: %q\n etcdctl: %q", line, got, want)
			}
		}
	}
}

func outputOf(t *testing.T, name, endpoint, line string) string {
	t.Helper()
	out, err := clientCommand(t.Context(), program(t, name), append([]string{"--endpoints=" + endpoint}, strings.Fields(line)...)...).Output()
	if err != nil {
		t.Errorf("%s %s: %v", name, line, err)
	}
	return string(out)
}

// raiseAlarm raises an alarm for a member, which need not exist.
func raiseAlarm(t *testing.T, endpoint string, member uint64, kind pb.AlarmType) {
	t.Helper()
	conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, err = pb.NewMaintenanceClient(conn).Alarm(t.Context(), &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: member, Alarm: kind})
	if err != nil {
		t.Fatal(err)
	}
}

// runWithAlarm runs a command while there is one alarm, because etcd lists several in
// random order. Protobuf's text format has one space or two, depending on the build.
func (c *cli) runWithAlarm(t *testing.T, line string) string {
	t.Helper()
	raiseAlarm(t, c.endpoint, 0xabcdef0123456789, pb.AlarmType_NOSPACE)
	return strings.ReplaceAll(c.run(t, invocation{line: line}), "  alarm:", " alarm:")
}

func TestEtcdctl_SameOutputOfMaintenance(t *testing.T) {
	t.Parallel()
	first, second := startTwinEtcds(t)
	theirs := newCLI(t, etcdctl, first)
	ours := newCLI(t, cleatctl, second)
	for _, form := range []string{"", " --hex", " -w simple", " -w fields", " -w fields --hex", " -w json", " -w protobuf"} {
		for _, line := range []string{"alarm list", "alarm disarm"} {
			got, want := ours.runWithAlarm(t, line+form), theirs.runWithAlarm(t, line+form)
			if got != want || want == "" {
				t.Errorf("%s\ncleatctl: %q\n etcdctl: %q", line+form, got, want)
			}
		}
		for _, line := range []string{"alarm list", "alarm disarm"} { // now without alarms
			if got, want := ours.run(t, invocation{line: line + form}), theirs.run(t, invocation{line: line + form}); got != want {
				t.Errorf("%s without an alarm\ncleatctl: %q\n etcdctl: %q", line+form, got, want)
			}
		}
	}
	for _, form := range []string{"", " -w json", " -w protobuf"} {
		for differs := "again"; differs != ""; {
			awaitClusterVersion(t, first)
			awaitClusterVersion(t, second)
			differs = ""
			for _, line := range []string{"downgrade validate 3.6", "downgrade enable 3.6.0", "downgrade cancel"} {
				got, want := ours.run(t, invocation{line: line + form}), theirs.run(t, invocation{line: line + form})
				if got != want || want == "" {
					differs = fmt.Sprintf("%s\ncleatctl: %q\n etcdctl: %q", line+form, got, want)
				}
			}
			if differs != "" && clusterVersion(t, first)+clusterVersion(t, second) == "3.7.03.7.0" {
				t.Fatal(differs)
			}
		}
	}
}

func TestEtcdctl_SameMaintenanceOfOneServer(t *testing.T) {
	t.Parallel()
	socket := startCleatd(t).Endpoint()
	for _, endpoint := range []string{startEtcd(t), socket} {
		theirs := newCLI(t, etcdctl, endpoint)
		ours := newCLI(t, cleatctl, endpoint)
		for _, line := range []string{"defrag", "defrag -w json", "defrag --cluster"} {
			if strings.HasSuffix(line, "--cluster") && endpoint == socket {
				continue // etcdctl has no certificate for the advertised addresses
			}
			got, want := ours.run(t, invocation{line: line}), theirs.run(t, invocation{line: line})
			if got != want || want == "" {
				t.Errorf("%s at %s\ncleatctl: %q\n etcdctl: %q", line, endpoint, got, want)
			}
		}
		got, want := ours.runWithAlarm(t, "alarm list"), theirs.runWithAlarm(t, "alarm list")
		if got != want || strings.Count(want, "NOSPACE") != 1 {
			t.Errorf("alarm list at %s\ncleatctl: %q\n etcdctl: %q", endpoint, got, want)
		}
		ours.run(t, invocation{line: "alarm disarm"})
		for _, line := range []string{"downgrade validate 3.7", "downgrade validate x", "downgrade enable 3.4", "alarm list"} {
			got, out := ours.exitCode(t, invocation{line: line})
			want, response := theirs.exitCode(t, invocation{line: line})
			if got != want {
				t.Errorf("%s at %s\ncleatctl: exit code %d: %s\n etcdctl: exit code %d: %s", line, endpoint, got, out, want, response)
			}
		}
	}
}

// Defrag continues with the other members when one is down.
func TestDefrag_ContinuesPastADownMember(t *testing.T) {
	t.Parallel()
	endpoint, dead := startEtcd(t), testprocess.FreeAddress(t)
	command := exec.Command(program(t, cleatctl), "--endpoints="+dead+","+endpoint, "defrag", "--dial-timeout=500ms")
	var stderr strings.Builder
	command.Stderr = &stderr
	out, err := command.Output()
	if command.ProcessState.ExitCode() != 1 || !strings.Contains(stderr.String(), "cleatctl: defragment "+dead) || !strings.Contains(string(out), "member["+endpoint+"]. took ") {
		t.Errorf("%v\nstdout %s\nstderr %s", err, out, &stderr)
	}
}

var watchedCommands = []invocation{
	{line: "put w0 one"}, {line: "put w0 two\x01"}, {line: "put w1 x"}, {line: "del w --prefix"},
	{line: "txn", stdin: "\nput w2 a\nput w3 b\n\n\n"}, {line: "put z end"},
}

func TestEtcdctl_SameOutputOfWatch(t *testing.T) {
	t.Parallel()
	first, second := startTwinEtcds(t)
	theirs := newCLI(t, etcdctl, first)
	ours := newCLI(t, cleatctl, second)
	for _, s := range watchedCommands {
		if got, want := ours.run(t, s), theirs.run(t, s); got != want {
			t.Fatalf("%s: cleatctl %q, etcdctl %q", s.line, got, want)
		}
	}
	const show = `env | grep ETCD_WATCH | sort`
	for _, s := range []invocation{
		{line: "watch w --prefix --rev=1"},
		{line: "watch --rev 1 w0 w2"},
		{line: "watch w --prefix --rev=1 --prev-kv --hex"},
		{line: "watch w --prefix --rev=1 --prev-kv -w fields"},
		{line: "watch w --prefix --rev=1 --prev-kv -w json"},
		{line: "watch w --prefix --rev=1 --prev-kv -w protobuf"},
		{line: "watch w0 --rev=2 -w fields --hex"},
		{line: "watch -i", stdin: "watch w --prefix --rev=1 --prev-kv\n"},
		{line: "watch -i -w json", stdin: "nonsense\n\nwatch 'w0' \"w2\" --rev=3\n"},
		{line: "watch w --prefix --rev=1 -- sh -c", stdin: show},
		{line: "watch w0 --rev=1 -w json -- sh -c", stdin: show},
	} {
		want := theirs.startWatch(t, s)
		got := ours.startWatch(t, s)
		testprocess.Eventually(t, s.line, func() error {
			if got.String() == "" || got.String() != want.String() {
				return fmt.Errorf("cleatctl printed %q, etcdctl %q", got, want)
			}
			return nil
		})
	}
}

// startWatch starts a watch that runs until the end of the test. A shell command
// contains spaces, so it is passed in stdin.
func (c *cli) startWatch(t *testing.T, each invocation) *testprocess.Output {
	t.Helper()
	args := append([]string{"--endpoints=" + c.endpoint}, strings.Fields(each.line)...)
	if strings.HasSuffix(each.line, "sh -c") {
		args, each.stdin = append(args, each.stdin), ""
	}
	command := exec.Command(c.path, args...)
	stdout := new(testprocess.Output)
	command.Stdout = stdout
	stdin, err := command.StdinPipe() // stays open, because its end would end the watch
	if err != nil {
		t.Fatal(err)
	}
	testprocess.Start(t, command)
	if _, err := io.WriteString(stdin, each.stdin); err != nil {
		t.Fatal(err)
	}
	return stdout
}
