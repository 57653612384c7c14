// SPDX-License-Identifier: Apache-2.0

// Package activity asks a cluster who uses it, for cleatctl's commands and its web page.
//
// [Collect] takes a [Sample] of all members' counters, and [Sample.Since] turns two of
// them into a [Report] with rates. [Watchers], [Leases] and [ListLocks] return lists. One member asks
// the others, and every result names those that are [Missing] from it.
//
// Keys and names have passed through usertext.Printable. Lists are never nil.
package activity

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/usertext"
)

// MaxLimit is the most items that a member lists in one response.
const MaxLimit = 10_000

// ErrUnsupported means that the server lacks the Activity service.
var ErrUnsupported = errors.New("the server does not report its activity: it is etcd, or a member that is older than cleatctl")

// Explain adds the operation to an error of the Activity service.
func Explain(operation string, err error) error {
	switch status.Code(err) {
	case codes.Unimplemented:
		err = ErrUnsupported
	case codes.PermissionDenied:
		operation += ", which only administrators may do"
	}
	return fmt.Errorf("%s: %w", operation, err)
}

// Client stands for all connections of one user from one host. It is zero if unknown.
type Client struct {
	User    string `json:"user"`
	Issuer  string `json:"issuer,omitempty"`  // the outside CA of the user's certificate, if any
	Address string `json:"address"`           // an IP address, "uid N" at a Unix socket, or "other"
	Machine string `json:"machine,omitempty"` // the member's name, if the address is local to it
}

func clientOf(r *admin.Requester, member string) Client {
	c := Client{User: text(r.GetUser()), Issuer: text(r.GetIssuer()), Address: text(r.GetAddress())}
	if c.UsesSocket() || net.ParseIP(c.Address).IsLoopback() {
		c.Machine = member
	}
	return c
}

// ClientOf converts a client in the report of a member.
func ClientOf(r *admin.Requester, member string) Client { return clientOf(r, text(member)) }

// UsesSocket reports whether the client calls through a member's Unix socket.
func (c Client) UsesSocket() bool { return strings.HasPrefix(c.Address, "uid ") }

// Location returns the address, with the machine if the address does not identify one.
func (c Client) Location() string {
	if c.Machine == "" {
		return c.Address
	}
	return c.Address + " on " + c.Machine
}

func (c Client) compare(other Client) int {
	return cmp.Or(cmp.Compare(c.User, other.User), cmp.Compare(c.Address, other.Address), cmp.Compare(c.Issuer, other.Issuer))
}

// Missing is a member whose clients a result lacks.
type Missing struct {
	Member string `json:"member"`
	Reason string `json:"reason"`
}

// MissingOf converts the missing members of a response.
func MissingOf(members []*admin.MissingMember) []Missing {
	all := []Missing{}
	for _, m := range members {
		all = append(all, Missing{memberName(m.Name, m.Id), m.Reason})
	}
	return all
}

func (m Missing) String() string {
	return fmt.Sprintf("the clients of member %s are missing: %s", m.Member, m.Reason)
}

func memberName(name string, id uint64) string { return cmp.Or(text(name), hexid.Short(id)) }

func text[T string | []byte](raw T) string { return usertext.Printable(string(raw)) }
