// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/duration"
	"github.com/cleatd/cleat/internal/hexid"
)

func auditCommand() *cli.Command {
	return &cli.Command{
		Name:  "audit",
		Usage: "Show the audit log of certificates, tokens and keys",
		Description: `Shows the events of all members, oldest first: certificates issued, renewed and
revoked, machines invited and joined, refused connections, and changes of the CA and
its keys. The log contains no secrets. Run it on any member; it uses the Unix socket.

Events are kept for 90 days, at most 4000 about certificates, 1000 about administration
and 500 refusals per member. Equal refusals within a minute are counted in one event.
Each member also writes its events to the journal.

Examples:
  cleatctl audit --since 24h
  cleatctl audit --since 2026-05-01T08:00:00Z --json
  cleatctl audit --follow`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "since", Usage: "Only events since `TIME`: 24h, 14:00, 2026-05-01 or 2026-05-01T08:00:00Z"},
			&cli.StringFlag{Name: "act", Usage: "Only events of `TYPE` issue, renew, refuse, revoke, invite, join, rotate or keys"},
			&cli.BoolFlag{Name: "follow", Aliases: []string{"f"}, Usage: "Keep printing new events until interrupted"},
		},
		Action: audit,
	}
}

func audit(c *cli.Context) error {
	if c.NArg() > 0 {
		return cmdline.Errorf("audit takes no argument: filter with --since TIME and --act TYPE")
	}
	since, err := parseSince(c.String("since"), time.Now())
	if err != nil {
		return err
	}
	act := strings.ToLower(c.String("act"))
	switch act {
	case "", "issue", "renew", "refuse", "revoke", "invite", "join", "rotate", "keys":
	default:
		return cmdline.Errorf("invalid --act %q: use issue, renew, refuse, revoke, invite, join, rotate or keys", c.String("act"))
	}
	read := func(ctx context.Context, s *connect.Session) error {
		request := &admin.AuditRequest{Since: since, Follow: c.Bool("follow")}
		s.Out.SetHeading(fmt.Sprintf(eventColumns, "TIME", "MEMBER", "TYPE", "EVENT"))
		shown := 0
		err := connect.ReceiveAll(ctx, s.Admin().Audit, request, func(response *admin.AuditResponse) error {
			events := eventsOf(response, act)
			shown += len(events)
			return output.PrintEach(s.Out, events, func(e event) string { return e.line(s.Out.ForPerson()) })
		})
		if err == nil && shown == 0 {
			noteNoEvents(c, since, act)
		}
		if err == nil || c.Context.Err() != nil && status.Code(err) == codes.Canceled { // an interrupt stops --follow
			return nil
		}
		return fmt.Errorf("read the audit log: %w", err)
	}
	if c.Bool("follow") {
		return connect.WithConnection(c, output.AdminFormats, connect.ChooseSocket, read)
	}
	return connect.WithSocket(c, output.AdminFormats, read)
}

func parseSince(text string, now time.Time) (*timestamppb.Timestamp, error) {
	if text == "" {
		return nil, nil
	}
	when, err := duration.ParseTime(text, now)
	if err != nil {
		return nil, cmdline.Errorf("invalid --since: %v", err)
	}
	return timestamppb.New(when), nil
}

// event is the JSON form of an audit event, printed on one line.
type event struct {
	Time     time.Time `json:"time"`
	Member   string    `json:"member"`
	Act      string    `json:"act"`
	What     string    `json:"what"`
	By       string    `json:"by,omitempty"`
	Name     string    `json:"name,omitempty"`
	Profile  string    `json:"profile,omitempty"`
	Serial   string    `json:"serial,omitempty"`
	NotAfter time.Time `json:"not_after,omitzero"`
	Subject  string    `json:"subject,omitempty"`
	Token    string    `json:"token,omitempty"`
	Door     string    `json:"door,omitempty"`
	Remote   string    `json:"remote,omitempty"`
	Reason   string    `json:"reason,omitempty"`
	Detail   string    `json:"detail,omitempty"`
	Count    int64     `json:"count,omitempty"`
}

// eventsOf returns the events of a type, or all if act is empty.
func eventsOf(response *admin.AuditResponse, act string) []event {
	var events []event
	for _, e := range response.GetEvents() {
		if act == "" || e.GetAct() == act {
			events = append(events, eventOf(e))
		}
	}
	return events
}

func noteNoEvents(c *cli.Context, since *timestamppb.Timestamp, act string) {
	text := "no events"
	if act != "" {
		text += " of type " + act
	}
	if since != nil {
		text += " since " + connect.FormatTime(since.AsTime())
	}
	terminal.Note(c, "%s; for changes of keys, see cleatctl history", text)
}

func eventOf(e *admin.AuditEvent) event {
	out := event{
		Time: e.GetTime().AsTime(), Member: hexid.Short(e.GetMember()), Act: e.GetAct(), What: e.GetWhat(), By: e.GetBy(),
		Name: e.GetName(), Profile: e.GetProfile(), Serial: e.GetSerial(), Token: e.GetToken(), Door: e.GetDoor(),
		Remote: e.GetRemote(), Reason: e.GetReason(), Detail: e.GetDetail(), Count: e.GetCount(),
	}
	if e.GetNotAfter() != nil {
		out.NotAfter = e.GetNotAfter().AsTime()
	}
	if e.GetSubject() != 0 {
		out.Subject = hexid.Short(e.GetSubject())
	}
	return out
}

// eventColumns are the time, the member, the type and the rest of an event.
const eventColumns = "%-24s  %-16s  %-6s  %s"

// line formats an event for people. It quotes texts with unusual characters,
// because some of them are untrusted input.
func (e event) line(aligned bool) string {
	when := e.Time.UTC().Format("2006-01-02T15:04:05.000Z")
	parts := []string{when, e.Member, e.Act + ":", e.What}
	if aligned {
		parts = []string{fmt.Sprintf(eventColumns, when, e.Member, e.Act, e.What)}
	}
	for _, field := range [][2]string{
		{"name", e.Name}, {"profile", e.Profile}, {"serial", e.Serial}, {"subject", e.Subject}, {"token", e.Token},
		{"door", e.Door}, {"reason", e.Reason}, {"remote", e.Remote}, {"by", e.By}, {"detail", e.Detail},
	} {
		if field[1] != "" {
			parts = append(parts, field[0]+"="+output.QuoteField(field[1]))
		}
	}
	if !e.NotAfter.IsZero() {
		parts = append(parts, "not_after="+e.NotAfter.UTC().Format(time.RFC3339))
	}
	if e.Count > 1 {
		parts = append(parts, fmt.Sprintf("count=%d", e.Count))
	}
	return strings.Join(parts, " ")
}
