// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

// ClusterFlag is --cluster, which Endpoints reads.
func ClusterFlag() cli.Flag {
	return &cli.BoolFlag{Name: "cluster", Usage: "Use all endpoints from the cluster's member list"}
}

// Endpoint is one member, for commands that ask each member on its own.
type Endpoint struct {
	URL      string
	Dialer   Dialer
	Indirect *IndirectMember // nil if the dialer can reach it
}

// Connect returns a session without a printer. The caller closes it.
func (p Endpoint) Connect(c *cli.Context) (*Session, error) {
	connected, err := p.Dialer.Connect(c)
	if err != nil {
		return nil, err
	}
	return &Session{Client: connected, CLI: c}, nil
}

// IndirectMember is a member whose client listener cleatctl has no certificate for. The
// member at the Unix socket has asked it for its status.
type IndirectMember struct {
	*admin.MemberStatus
	Through Dialer
}

// Endpoints returns the dialer's endpoints, or with --cluster those in the
// member list. The connected member is asked through the existing connection, so
// that a single member needs no certificate.
func Endpoints(ctx context.Context, c *cli.Context, d Dialer) ([]Endpoint, error) {
	if c.Bool("cluster") {
		return clusterMembers(ctx, c, d)
	}
	return output.Map(d.Endpoints, d.Endpoint), nil
}

// Endpoint restricts the dialer to one of its endpoints.
func (d Dialer) Endpoint(endpoint string) Endpoint {
	d.Endpoints = []string{endpoint}
	return Endpoint{URL: endpoint, Dialer: d}
}

func clusterMembers(ctx context.Context, c *cli.Context, d Dialer) ([]Endpoint, error) {
	connected, err := d.Connect(c)
	if err != nil {
		return nil, err
	}
	defer connected.Close()
	// A serializable request also works without a quorum, when the list is
	// needed most.
	response, err := connected.MemberList(ctx, clientv3.WithSerializable())
	if err != nil {
		return nil, fmt.Errorf("list the cluster's members: %w", err)
	}
	var known *admin.StatusResponse
	if d.Socket != "" && d.Files == (client.Config{}) && len(response.Members) > 1 {
		known, _ = admin.NewAdminClient(connected.ActiveConnection()).Status(ctx, &admin.StatusRequest{Members: true}) // without it they are dialed
	}
	var out []Endpoint
	listed := map[string]int{}
	for _, member := range response.Members {
		for _, url := range member.ClientURLs {
			listed[url]++
			if listed[url] == 2 && len(known.GetMembers()) == 0 { // known members are not dialed
				terminal.Note(c, "warning: several members advertise %s, so any of them may respond there; cleatctl status on a member checks each", url)
			}
			each := Endpoint{URL: url, Dialer: d}
			if d.Socket == "" || member.ID != response.Header.MemberId {
				each.Dialer = Dialer{Endpoints: []string{url}, Files: d.Files, Verify: d.Verify, Identity: d.Identity}
				if m := known.Member(member.ID); m != nil {
					each.Indirect = &IndirectMember{m, d}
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
