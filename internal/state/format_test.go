// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// withMaxFormat returns a machine of a program version that supports formats up
// to newest.
func withMaxFormat(t *testing.T, m *Machine, newest uint32, fatal func(error)) *Machine {
	t.Helper()
	return New(Config{Store: m.store, Leases: m.leases, MaxFormat: newest, Fatal: fatal})
}

// A cluster with different program versions continues in the older format.
func TestFormat_NewerCommandIsRefusedByAllMembers(t *testing.T) {
	newer := put("a", "2")
	newer[0] = 2
	for _, newest := range []uint32{1, 2} {
		m := withMaxFormat(t, newMachine(t), newest, func(err error) { t.Error(err) })
		results := mustApply(t, m, 1, put("a", "1"), newer, []byte{2}, put("a", "3"))
		for i, want := range []error{nil, ErrFormat, ErrFormat, nil} {
			if _, err := ParseResult(results[i]); !errors.Is(err, want) {
				t.Errorf("reads up to %d: command %d: %v, want %v", newest, i, err, want)
			}
		}
		if r := m.Store().Revision(); r != 3 {
			t.Errorf("reads up to %d: revision %d", newest, r)
		}
	}
}

func TestFormat_IsRaisedWhenAllMembersSupportIt(t *testing.T) {
	root := Identity{Root: true}
	m := withMaxFormat(t, newMachine(t), 2, func(err error) { t.Error(err) })
	apply := func(commands ...[]byte) error {
		t.Helper()
		var errs []error
		for _, r := range mustApply(t, m, m.AppliedIndex()+1, commands...) {
			_, err := ParseResult(r)
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	}
	if m.Format() != 1 || m.CommonFormat() != 0 || !errors.Is(apply(FormatCommand(2)), ErrFormat) {
		t.Errorf("without members: format %d of %d", m.Format(), m.CommonFormat())
	}
	one, two := Member{ID: 1, Name: "one", Format: 2}, Member{ID: 2, Name: "two"}
	if err := apply(MemberSetCommand(root, one), MemberSetCommand(root, two), MemberAddCommand(root, Member{ID: 3, Unstarted: true})); err != nil {
		t.Fatal(err)
	}
	if err := apply(FormatCommand(2)); !errors.Is(err, ErrFormat) || m.Format() != 1 || m.CommonFormat() != 1 {
		t.Errorf("raised although a member does not support it: %v, format %d of %d", err, m.Format(), m.CommonFormat())
	}
	two.Format = 3
	newer := put("a", "1")
	newer[0] = 2
	if err := apply(MemberSetCommand(root, two), FormatCommand(2), newer, FormatCommand(1)); err != nil || m.Format() != 2 {
		t.Fatalf("raised: %v, format %d", err, m.Format())
	}
	if err := apply(MemberSetCommand(root, Member{ID: 3, Name: "old"})); !errors.Is(err, ErrFormat) {
		t.Errorf("an older member joined: %v", err)
	}

	var fatal error
	old := withMaxFormat(t, m, 1, func(err error) { fatal = err })
	text := "the cluster has format 2, this version reads up to 1"
	if err := CheckFormat(m.store, 1); !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), text) || !errors.Is(fatal, ErrFormat) {
		t.Errorf("an older version on this state: %v, Fatal got %v", err, fatal)
	}
	if old.Apply([]Entry{{Index: 99, Commands: [][]byte{put("a", "1")}}}) != nil {
		t.Error("an older version applied to this state")
	}
}

func TestFormat_TooNewStopsTheMember(t *testing.T) {
	var fatal error
	m := openMachine(t, vfs.NewMem(), func(err error) { fatal = err })
	results := m.Apply([]Entry{{Index: 1, Commands: [][]byte{
		MemberSetCommand(Identity{}, Member{ID: 1, Format: Format + 1}), FormatCommand(Format + 1),
	}}})
	if results != nil || fatal == nil || !strings.Contains(fatal.Error(), fmt.Sprint("format ", Format+1)) {
		t.Errorf("%q, Fatal got %v", results, fatal)
	}
}

// commandRequests are the requests that commands contain.
var commandRequests = []proto.Message{
	&pb.PutRequest{}, &pb.DeleteRangeRequest{}, &pb.TxnRequest{}, &pb.CompactionRequest{},
	&pb.LeaseGrantRequest{}, &pb.LeaseRevokeRequest{},
	&pb.AuthEnableRequest{}, &pb.AuthDisableRequest{},
	&pb.AuthUserAddRequest{}, &pb.AuthUserDeleteRequest{}, &pb.AuthUserChangePasswordRequest{},
	&pb.AuthUserGrantRoleRequest{}, &pb.AuthUserRevokeRoleRequest{},
	&pb.AuthRoleAddRequest{}, &pb.AuthRoleDeleteRequest{},
	&pb.AuthRoleGrantPermissionRequest{}, &pb.AuthRoleRevokePermissionRequest{},
}

// An update of etcd's API can add a field or a value that a member obeys and an
// older one ignores.
func TestFormat_ListsAllFieldsOfCommands(t *testing.T) {
	known := map[string]bool{}
	for format := 1; format <= Format; format++ {
		text, err := os.ReadFile(filepath.Join("testdata", "fields", fmt.Sprint(format)+".txt"))
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			known[strings.TrimSpace(line)] = true
		}
	}
	present := map[string]bool{}
	for _, r := range commandRequests {
		addFields(present, r.ProtoReflect().Descriptor())
	}
	for item := range present {
		if !known[item] {
			t.Errorf("%s is new: refuse it, or give the commands that have it a new format, with testdata/fields/%d.txt", item, Format+1)
		}
	}
	for item := range known {
		if !present[item] {
			t.Errorf("%s is missing: entries of older versions would lose it", item)
		}
	}
}

// addFields adds the fields of a message and of those in it, with the values of
// enums.
func addFields(to map[string]bool, message protoreflect.MessageDescriptor) {
	for i := range message.Fields().Len() {
		field := message.Fields().Get(i)
		item := fmt.Sprintf("%s = %d %s", field.FullName(), field.Number(), field.Kind())
		if to[item] {
			continue // a transaction contains transactions
		}
		to[item] = true
		if field.Message() != nil {
			addFields(to, field.Message())
		}
		if field.Enum() != nil {
			for j := range field.Enum().Values().Len() {
				value := field.Enum().Values().Get(j)
				to[fmt.Sprintf("%s = %d", value.FullName(), value.Number())] = true
			}
		}
	}
}
