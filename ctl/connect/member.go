// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/internal/hexid"
)

// MemberID returns the ID of the member that text names. The ID of a member overrides the name
// of another. A hexadecimal number that is neither counts as an ID, such as that of a former
// member. Any other text, and a name that several members have, is a [cmdline.Error].
func (s *Session) MemberID(ctx context.Context, text string) (uint64, error) {
	text = strings.TrimSpace(text)
	id, notID := cmdline.ParseID(text)
	// The member's own list needs no quorum, and IDs are never reused.
	list, err := s.MemberList(ctx, clientv3.WithSerializable())
	if err != nil && notID != nil {
		return 0, fmt.Errorf("find the member %q: %w", text, err)
	}
	if err != nil {
		return id, nil // the command's own request reports what is wrong
	}
	var named []*pb.Member
	for _, m := range list.Members {
		if notID == nil && m.GetID() == id {
			return id, nil
		}
		if text != "" && m.GetName() == text {
			named = append(named, m)
		}
	}
	switch {
	case len(named) == 1:
		return named[0].GetID(), nil
	case len(named) > 1:
		return 0, cmdline.Errorf("%d members have the name %q: use the ID of %s", len(named), text, describeMembers(named))
	case notID != nil:
		return 0, cmdline.Errorf("no member has the name or ID %q: use %s", text, describeMembers(list.Members))
	}
	return id, nil
}

// MemberFromFlag returns the ID of the member in --member, or 0 without the flag.
func (s *Session) MemberFromFlag(ctx context.Context) (uint64, error) {
	text := s.CLI.String("member")
	if text == "" {
		return 0, nil
	}
	id, err := s.MemberID(ctx, text)
	if err == nil && id == 0 { // requests take 0 for any member
		return 0, cmdline.Errorf("invalid --member %q: use a name or an ID from member list", text)
	}
	return id, err
}

func describeMembers(members []*pb.Member) string {
	texts := output.Map(members, func(m *pb.Member) string {
		name := cmp.Or(output.QuoteField(m.GetName()), "not started")
		return fmt.Sprintf("%s (%s)", hexid.Short(m.GetID()), name)
	})
	slices.Sort(texts)
	return strings.Join(texts, " or ")
}
