// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/usertext"
)

const (
	// warningPrefix begins each line about something that the move breaks. The script
	// replace-etcd looks for it, and for the lines about the source's members.
	warningPrefix = "Warning: "

	withoutCertificates = "https://github.com/cleatd/cleat/blob/main/docs/start/migrate-from-etcd.md#clients-without-certificates"
)

func (f *Follower) warn(format string, args ...any) { f.Report(warningPrefix+format, args...) }

// preview reports what a move to this cluster would change for the source's clients, as far as
// the source shows it. It refuses nothing, because the operator may intend each change.
func (f *Follower) preview(ctx context.Context) {
	if err := f.compareClients(ctx); err != nil && ctx.Err() == nil {
		f.warn("what the move changes for clients was not checked in full: %s", usertext.Line(status.Convert(err).Message()))
	}
}

func (f *Follower) compareClients(ctx context.Context) error {
	members, err := f.source.MemberList(ctx)
	if err != nil {
		return err
	}
	f.Report("Members of the source: %d", len(members.Members))
	var urls []string
	for _, m := range members.Members {
		urls = append(urls, m.ClientURLs...)
	}
	f.Report("Client URLs of the source: %s", usertext.Line(strings.Join(urls, ",")))
	plaintext := f.Access.Plaintext
	if at := slices.IndexFunc(urls, func(url string) bool { return strings.HasPrefix(url, "http://") }); at >= 0 {
		plaintext = cmp.Or(plaintext, urls[at])
	}
	if plaintext != "" {
		f.warn("the source serves plaintext, as at %.128q, and a member does not: such clients need a certificate or an agent; see %s", plaintext, withoutCertificates)
	}
	state, err := f.calls.State(ctx, &admin.FollowStateRequest{Inventory: true})
	if err != nil {
		return err
	}
	f.reportInventory(state.Inventory)
	if _, err := f.lacksLimits(ctx); err != nil { // for its warning
		return err
	}
	return f.compareLogins(ctx, state.Inventory)
}

func (f *Follower) reportInventory(found *admin.FollowInventory) {
	if found.GetAuthEnabled() && found.PasswordUsers > 0 {
		f.Report("Users with a password: %d, such as %q; the passwords stay valid, but their clients log in again, and need a certificate or an agent as well",
			found.PasswordUsers, found.FirstPasswordUsers)
	}
	if found.GetAuthEnabled() {
		for _, message := range found.WildcardAdministrators {
			f.warn("clients would lose rights: %s", usertext.Line(message))
		}
	} else if found.GetRestrictsAdministration() {
		f.Report("Authentication is off: all clients keep the keys and compaction, but administration, such as a " +
			"backup with etcdctl, needs the user root, or a user with the role root that trusted-ca-users lists by name")
	}
	if ttl := found.GetShortestTtl(); ttl > 0 {
		f.Report("The shortest TTL of a lease is %v; a take-over behind the fence adds a grace period of %v, and any other adds none",
			time.Duration(ttl)*time.Second, found.GracePeriod.AsDuration())
	}
}

// CheckTakeOver makes the checks that precede the fence of a take-over, and reports what the
// move would change. The source stays as it is, and this cluster goes on following.
func (f *Follower) CheckTakeOver(ctx context.Context) error {
	state, err := f.prepareTakeOver(ctx, nil)
	// The report describes this cluster's copy of the users. checkReady returns any other error.
	if err == nil {
		if _, differ := f.compareUsers(ctx); errors.Is(differ, errNeedsSnapshot) {
			state, err = f.load(ctx)
		}
	}
	if err == nil {
		err = f.whileFollowing(ctx, state, func(ctx context.Context) error {
			if err := f.checkReady(ctx); err != nil {
				return err
			}
			f.preview(ctx)
			return ctx.Err()
		})
	}
	if err != nil {
		f.recordDivergence(ctx, err)
		return fmt.Errorf("a take-over would fail: %w", err)
	}
	f.Report("This cluster is ready to take over")
	return nil
}
