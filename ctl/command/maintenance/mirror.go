// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/onecluster"
	"github.com/cleatd/cleat/internal/rpcerror"
)

func makeMirrorCommand() *cli.Command {
	return &cli.Command{
		Name:      "make-mirror",
		Usage:     "Copy keys to another cluster and keep the copy up to date",
		ArgsUsage: "DESTINATION",
		Description: `Runs until it is stopped, and prints the number of mirrored changes every 30
seconds. Leases are not mirrored, and keys that exist only at the destination are
kept. The changes of one revision appear at the destination together, unless they exceed
--max-txn-ops or the destination's max-request-bytes. It exits if the source or the
destination becomes another cluster that lacks a mirrored change, and if the source compacts
its history, as in a recovery, before the mirror has read it.

Examples:
  cleatctl make-mirror 10.1.0.1:2379 --dest-cacert=ca.crt --dest-cert=a.crt --dest-key=a.key
  cleatctl make-mirror unix:///run/other.sock --prefix=/app/ --dest-prefix=/copy/`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "prefix", Usage: "Mirror only keys that begin with `PREFIX`"},
			&cli.StringFlag{Name: "dest-prefix", DefaultText: "the same as --prefix", Usage: "Replace --prefix with `PREFIX` at the destination"},
			&cli.BoolFlag{Name: "no-dest-prefix", Usage: "Remove --prefix from the keys at the destination"},
			&cli.Int64Flag{Name: "rev", DefaultText: "all keys, then changes", Usage: "Mirror only changes from revision `REV` of the source on"},
			&cli.UintFlag{Name: "max-txn-ops", Value: 128, Usage: "Write at most `N` changes in one transaction"},
			&cli.StringFlag{Name: "dest-cacert", Usage: "Verify the destination with the CA certificates in `FILE`"},
			&cli.StringFlag{Name: "dest-cert", Usage: "Authenticate at the destination with the client certificate in `FILE`"},
			&cli.StringFlag{Name: "dest-key", Usage: "Private key `FILE` of --dest-cert"},
			&cli.BoolFlag{Name: "dest-insecure-transport", Value: true, Usage: "Allow an unencrypted connection to the destination; set to false to require TLS"},
			&cli.StringFlag{Name: "dest-user", Usage: "Authenticate at the destination as user `NAME`, or NAME:PASSWORD"},
			&cli.StringFlag{Name: "dest-password", Usage: "`PASSWORD` of --dest-user"},
		},
		Action: makeMirror,
	}
}

// destinationDialer connects to the destination. The user of the source does
// not apply there.
func destinationDialer(c *cli.Context) (connect.Dialer, error) {
	files := client.Config{CACert: c.String("dest-cacert"), Cert: c.String("dest-cert"), Key: c.String("dest-key")}
	if (files.Cert == "") != (files.Key == "") {
		return connect.Dialer{}, cmdline.Errorf("--dest-cert and --dest-key must be used together")
	}
	if !c.IsSet("dest-user") && c.String("dest-password") != "" {
		return connect.Dialer{}, cmdline.Errorf("--dest-password needs --dest-user NAME")
	}
	user, err := connect.PasswordIdentity(c, "dest-user", "dest-password")
	if err != nil {
		return connect.Dialer{}, err
	}
	d := connect.NewDialer([]string{c.Args().First()}, files, connect.Verification{RequireTLS: !c.Bool("dest-insecure-transport")})
	d.Identity = &user
	return d, nil
}

type mirrorJob struct {
	from, to       *clientv3.Client
	fromPin, toPin *onecluster.Pin
	prefix         string        // of the source's keys
	destPrefix     string        // replaces prefix at the destination
	maxOps         int           // operations of a transaction
	timeout        time.Duration // of a request
	noteNoKeys     func()        // called if the copy has found no keys

	total atomic.Int64 // keys put and deleted so far
	done  int64        // the last revision of the source that is complete at the destination

	copied bool  // the existing keys need no copy, or no further one
	next   int64 // the revision from which to watch; zero until the copy has begun
}

func makeMirror(c *cli.Context) error {
	m, err := newMirror(c)
	if err != nil {
		return err
	}
	connect.LiftRequestLimit(c)
	destination, err := destinationDialer(c)
	if err != nil {
		return err
	}
	here, err := connect.Choose(c)
	if err != nil {
		return err
	}
	m.fromPin, m.toPin = onecluster.NewPin(), onecluster.NewPin()
	here.Pin, destination.Pin = m.fromPin, m.toPin
	here.Remember(c)
	destination.RememberAs(c, "destination")
	m.to, err = destination.Connect(c)
	if err != nil {
		return err
	}
	defer m.to.Close()
	m.from, err = here.Connect(c)
	if err != nil {
		return err
	}
	defer m.from.Close()
	defer connect.InBackground(c.Context, func(ctx context.Context) { m.printTotals(ctx, c) })()
	if c.Int64("rev") > 1 {
		m.copied, m.next = true, c.Int64("rev")
	}
	m.pinDestination(c.Context)
	// A source that has lost a mirrored change would skip others that reuse its revision, and would
	// overwrite what may be the last copy. run is not canceled, because a canceled write could take
	// effect after later ones; it fails by itself at the other cluster's response.
	err = m.fromPin.Run(c.Context, m.from.ActiveConnection(), onecluster.LostNothing, func(context.Context) error { return m.run(c.Context) })
	if errors.As(err, new(onecluster.ChangedError)) {
		return m.explainChange(err)
	}
	if errors.Is(err, rpctypes.ErrCompacted) {
		return fmt.Errorf("%w; the source has compacted changes that may be missing, as a recovery, a restore and "+
			"a forced take-over do: mirror to an empty prefix, because a new copy deletes no keys", err)
	}
	if m.done > 0 {
		err = fmt.Errorf("%w; the mirror is complete up to revision %d: continue with --rev %d", err, m.done, m.done+1)
	}
	return err
}

// pinDestination gets a response from the destination, whose first write may come much later.
// That write reports any failure.
func (m *mirrorJob) pinDestination(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()
	_, err := m.to.Get(ctx, cmp.Or(m.destPrefix, "\x00"), clientv3.WithCountOnly())
	if errors.Is(err, rpctypes.ErrPermissionDenied) { // the user may only write
		_, _ = m.to.MemberList(ctx)
	}
}

func (m *mirrorJob) explainChange(err error) error {
	resume := "mirror again"
	if m.copied {
		resume = fmt.Sprintf("continue with --rev %d", m.next)
	}
	return fmt.Errorf("%w: the mirror cannot resume, and the destination may have the last copy of lost keys; "+
		"if both clusters are the right ones and have lost nothing, %s; otherwise mirror to an empty prefix, "+
		"because a new copy deletes no keys", err, resume)
}

func newMirror(c *cli.Context) (*mirrorJob, error) {
	m := &mirrorJob{prefix: c.String("prefix"), destPrefix: c.String("dest-prefix"), maxOps: int(c.Uint("max-txn-ops"))}
	m.noteNoKeys = func() {
		terminal.Note(c, "no keys of the source begin with %q: waiting for changes", m.prefix)
	}
	m.timeout = connect.TimeoutAtLeast(c, time.Minute)
	switch {
	case c.NArg() != 1 || c.Args().First() == "":
		return nil, cmdline.Errorf("make-mirror needs DESTINATION, the HOST:PORT of a member of the other cluster")
	case c.Bool("no-dest-prefix") && m.destPrefix != "":
		return nil, cmdline.Errorf("--dest-prefix and --no-dest-prefix cannot be combined")
	case m.maxOps < 1:
		return nil, cmdline.Errorf("invalid --max-txn-ops %d: use 1 or more", m.maxOps)
	case c.Int64("rev") < 0:
		return nil, cmdline.Errorf("invalid --rev %d: use a revision of the source", c.Int64("rev"))
	case m.destPrefix == "" && !c.Bool("no-dest-prefix"):
		m.destPrefix = m.prefix
	}
	return m, nil
}

func (m *mirrorJob) printTotals(ctx context.Context, c *cli.Context) {
	for backoff.Sleep(ctx, 30*time.Second) == nil {
		fmt.Fprintln(c.App.Writer, m.total.Load())
	}
}

// run copies the existing keys, unless it is known where to start, and then follows the
// changes until an error. It is called again for a source that has replaced the former one without a loss.
func (m *mirrorJob) run(ctx context.Context) error {
	if !m.copied {
		if err := m.copy(ctx); err != nil {
			return err
		}
		if m.total.Load() == 0 {
			m.noteNoKeys()
		}
	}
	for r := range m.from.Watch(ctx, m.prefix, clientv3.WithPrefix(), clientv3.WithRev(m.next)) {
		if err := cmdline.OfWatch(&r); err != nil {
			return fmt.Errorf("watch the source: %w", err)
		}
		if err := m.apply(ctx, r.Events); err != nil {
			return err
		}
	}
	return errors.New("the source closed the watch")
}

// write sends a request to the destination, and again to a cluster that has replaced it
// without a loss. Repeating puts and deletions does not change their result.
func (m *mirrorJob) write(ctx context.Context, op clientv3.Op) error {
	return m.toPin.Run(ctx, m.to.ActiveConnection(), onecluster.LostNothing, func(ctx context.Context) error {
		_, err := m.do(ctx, m.to, op)
		return err
	})
}

// do sends one request. Its deadline starts when there is a connection: a mirror outlasts
// the restart of a member.
func (m *mirrorJob) do(ctx context.Context, to *clientv3.Client, op clientv3.Op) (clientv3.OpResponse, error) {
	_ = connect.WaitReady(ctx, to.ActiveConnection(), "") // fails only with ctx, as the request then does
	ctx, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()
	return to.Do(ctx, op)
}

// mirrorPageKeys is how many keys copy reads at once, unless the source finds that too large.
const mirrorPageKeys = 1000

// copy copies the keys of the revision before m.next, or of the present one. It puts each key
// in a request of its own, because a value may be as large as a request allows.
func (m *mirrorJob) copy(ctx context.Context) error {
	revision := max(m.next-1, 0)
	from, end := cmp.Or(m.prefix, "\x00"), clientv3.GetPrefixRangeEnd(m.prefix)
	for keys := int64(mirrorPageKeys); ; {
		response, err := m.do(ctx, m.from, clientv3.OpGet(from, clientv3.WithRange(end), clientv3.WithRev(revision), clientv3.WithLimit(keys)))
		if status.Code(err) == codes.ResourceExhausted && keys > 1 {
			keys = max(keys/8, 1)
			continue
		}
		if err != nil {
			return fmt.Errorf("read the source: %w", err)
		}
		page := response.Get()
		revision = cmp.Or(revision, page.Header.GetRevision())
		m.next = revision + 1
		for _, record := range page.Kvs {
			if err := m.write(ctx, clientv3.OpPut(m.name(record.GetKey()), string(record.GetValue()))); err != nil {
				return fmt.Errorf("put %q at the destination: %w", record.GetKey(), err)
			}
			m.total.Add(1)
			from = string(record.GetKey()) + "\x00"
		}
		if !page.More {
			m.copied = true
			return nil
		}
		keys = min(2*keys, mirrorPageKeys)
	}
}

// commit writes operations in one transaction, or in halves if the destination refuses its size.
func (m *mirrorJob) commit(ctx context.Context, ops []clientv3.Op) error {
	err := m.write(ctx, clientv3.OpTxn(nil, ops, nil))
	if half := len(ops) / 2; half > 0 && (errors.Is(err, rpctypes.ErrRequestTooLarge) || rpcerror.TooLarge(err)) {
		if err := m.commit(ctx, ops[:half]); err != nil {
			return err
		}
		return m.commit(ctx, ops[half:])
	}
	if err != nil {
		return fmt.Errorf("write to the destination: %w", err)
	}
	m.total.Add(int64(len(ops)))
	return nil
}

// apply writes the changes of each revision in one transaction, or in several
// if there are more than maxOps.
func (m *mirrorJob) apply(ctx context.Context, events []*clientv3.Event) error {
	var ops []clientv3.Op
	events = lastOfEachKey(events)
	for i, event := range events {
		key := m.name(event.GetKv().GetKey())
		if event.GetType() == mvccpb.Event_DELETE {
			ops = append(ops, clientv3.OpDelete(key))
		} else {
			ops = append(ops, clientv3.OpPut(key, string(event.GetKv().GetValue())))
		}
		rev := event.GetKv().GetModRevision()
		whole := i+1 == len(events) || events[i+1].GetKv().GetModRevision() > rev
		if !whole && len(ops) < m.maxOps {
			continue
		}
		if err := m.commit(ctx, ops); err != nil {
			return err
		}
		ops = nil
		if whole {
			m.done, m.next = rev, rev+1
		}
	}
	return nil
}

// lastOfEachKey leaves out the events of a key that the same revision changes again. etcd's
// nested transactions can do that, but a flat one that repeats them is refused.
func lastOfEachKey(events []*clientv3.Event) []*clientv3.Event {
	kept := make([]*clientv3.Event, 0, len(events))
	later := map[string]int64{} // the revision of each key's next event
	for _, event := range slices.Backward(events) {
		key, revision := string(event.GetKv().GetKey()), event.GetKv().GetModRevision()
		if later[key] != revision {
			kept, later[key] = append(kept, event), revision
		}
	}
	slices.Reverse(kept)
	return kept
}

func (m *mirrorJob) name(key []byte) string {
	return m.destPrefix + strings.TrimPrefix(string(key), m.prefix)
}
