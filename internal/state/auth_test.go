// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/auth"
)

var administrator = Identity{Root: true, Name: "root"}

// newAuthMachine returns a machine with a user alice, who may read and write
// the keys from a to b.
func newAuthMachine(t testing.TB) *Machine {
	t.Helper()
	m := newMachine(t)
	command(t, m,
		&pb.AuthUserAddRequest{Name: "root", HashedPassword: "IyM="}, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"},
		&pb.AuthUserAddRequest{Name: "alice", HashedPassword: "IyM="}, &pb.AuthRoleAddRequest{Name: "writer"},
		granted("a", "b"), &pb.AuthUserGrantRoleRequest{User: "alice", Role: "writer"}, &pb.AuthEnableRequest{},
	)
	return m
}

func granted(key, end string) *pb.AuthRoleGrantPermissionRequest {
	return &pb.AuthRoleGrantPermissionRequest{Name: "writer", Perm: &authpb.Permission{
		Key: []byte(key), RangeEnd: []byte(end), PermType: authpb.Permission_READWRITE,
	}}
}

// command applies requests of the administrator, one log entry each.
func command(t testing.TB, m *Machine, requests ...proto.Message) {
	t.Helper()
	for _, r := range requests {
		result := mustApply(t, m, m.AppliedIndex()+1, AuthCommand(administrator, r))[0]
		if _, err := ParseResult(result); err != nil {
			t.Fatalf("%T: %v", r, err)
		}
	}
}

// logIn returns the parts of a token as a member parses them.
func logIn(t testing.TB, m *Machine, user string, revision uint64) (auth.Digest, uint64, error) {
	t.Helper()
	_, digest := auth.NewToken()
	reply, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, AuthenticateCommand(user, revision, digest))[0])
	if err != nil {
		return digest, 0, err
	}
	index, err := TokenIndex(reply)
	return digest, index, err
}

func TestToken_EndsWithItsUserOrPassword(t *testing.T) {
	for name, end := range map[string]proto.Message{
		"the user is deleted":        &pb.AuthUserDeleteRequest{Name: "alice"},
		"another password":           &pb.AuthUserChangePasswordRequest{Name: "alice", HashedPassword: "ISE="},
		"authentication is disabled": &pb.AuthDisableRequest{},
		"another user is deleted":    &pb.AuthUserDeleteRequest{Name: "bob"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newAuthMachine(t)
			command(t, m, &pb.AuthUserAddRequest{Name: "bob"})
			digest, index, err := logIn(t, m, "alice", m.Rules().Revision)
			if err != nil {
				t.Fatal(err)
			}
			if who, ok := m.Tokens().User(digest, index); who != "alice" || !ok {
				t.Fatalf("the token belongs to %q, %t", who, ok)
			}
			command(t, m, end)
			if _, ok := m.Tokens().User(digest, index); ok != (name == "another user is deleted") {
				t.Errorf("token valid: %t", ok)
			}
		})
	}
}

func TestLogin_CreatesNoTokenFromBeforeTheStart(t *testing.T) {
	for name, c := range map[string]struct {
		endTerm, unapplied uint64
		valid              bool
	}{
		"the last entry of the log":        {term, 1, false},
		"the entry after it":               {term, 0, true},
		"in place of an uncommitted entry": {term - 1, 5, true},
	} {
		m := newAuthMachine(t)
		m.ForgetLogins(c.endTerm, m.AppliedIndex()+c.unapplied)
		digest, index, err := logIn(t, m, "alice", m.Rules().Revision)
		if _, valid := m.Tokens().User(digest, index); err != nil || valid != c.valid {
			t.Errorf("%s: valid: %t, %v", name, valid, err)
		}
	}
}

func TestLogin_AtAnOldAuthRevisionIsRefused(t *testing.T) {
	m := newMachine(t)
	if _, _, err := logIn(t, m, "alice", 1); !errors.Is(err, auth.ErrNotEnabled) {
		t.Errorf("without rules: %v", err)
	}
	m = newAuthMachine(t)
	if _, _, err := logIn(t, m, "alice", m.Rules().Revision-1); !errors.Is(err, auth.ErrOldRevision) {
		t.Errorf("with the old rules: %v", err)
	}
}

func TestCheckpoint_ReplacesRulesAndClearsTokens(t *testing.T) {
	from, to := newAuthMachine(t), newAuthMachine(t)
	digest, index, err := logIn(t, to, "alice", to.Rules().Revision)
	if err != nil {
		t.Fatal(err)
	}
	for range 4 { // so that its index is higher
		command(t, from, granted("w", ""))
	}
	p, err := to.PrepareRestore(bytes.NewReader(checkpointOf(t, from, from.AppliedIndex())))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if err := p.Install(); err != nil {
		t.Fatal(err)
	}
	if got, want := to.Rules().Revision, from.Rules().Revision; got != want {
		t.Errorf("rules of revision %d, want %d", got, want)
	}
	if a, b := rulesText(t, from), rulesText(t, to); a != b {
		t.Errorf("rules\n%s became\n%s", a, b)
	}
	if _, ok := to.Tokens().User(digest, index); ok {
		t.Error("a token survived the restore")
	}
}
