// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
)

var errDeleteTooLarge = errors.New("the members have too little disk space for this delete, and nothing was deleted: " +
	"repeat the command with --compact, which deletes in parts and discards the history of all keys, or free disk space")

func delCommand() *cli.Command {
	return &cli.Command{
		Name:      "del",
		Usage:     "Delete a key or a range of keys",
		ArgsUsage: "KEY [RANGE_END]",
		Description: `Prints the number of deleted keys. RANGE_END is not part of the range. With RANGE_END,
the command first waits two seconds in which it can be interrupted, unless --range is
set. --prefix deletes at once. "cleatctl undo" brings deleted keys back.

A delete needs disk space until it is compacted, so nearly full members refuse a large
one. --compact deletes in parts that fit, and compacts after each. It is not atomic,
and it discards the history of all keys.

Examples:
  cleatctl del foo
  cleatctl del /home/ --prefix
  cleatctl del a c --range --prev-kv
  cleatctl del /old/ --prefix --compact`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "prefix", Usage: "Delete all keys that begin with KEY"},
			&cli.BoolFlag{Name: "from-key", Usage: "Delete all keys from KEY on"},
			&cli.BoolFlag{Name: "range", Usage: "Delete KEY up to RANGE_END without the delay"},
			&cli.BoolFlag{Name: "prev-kv", Usage: "Print the deleted keys and values"},
			&cli.BoolFlag{Name: "compact", Usage: "Delete in parts, and compact the history of all keys after each"},
		},
		Action: del,
	}
}

func del(c *cli.Context) error {
	op, err := delOp(c)
	if err != nil {
		return err
	}
	if c.NArg() == 2 && !c.Bool("range") {
		fmt.Fprintf(c.App.ErrWriter, "cleatctl: deleting the keys from %q up to %q in 2 seconds: interrupt to cancel, or use --range to skip this delay\n",
			c.Args().Get(0), c.Args().Get(1))
		<-time.After(2 * time.Second)
	}
	return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error {
		if c.Bool("compact") {
			response, err := partialDelete{s, c.Duration("command-timeout"), c.App.ErrWriter}.run(c.Context, op)
			if err != nil {
				return err
			}
			return printDeleted(s, op, response)
		}
		response, err := s.Do(ctx, op)
		if errors.Is(err, rpctypes.ErrNoSpace) {
			return errDeleteTooLarge
		}
		if err != nil {
			return err
		}
		return printDeleted(s, op, (*pb.DeleteRangeResponse)(response.Del()))
	})
}

func printDeleted(s *connect.Session, op clientv3.Op, response *pb.DeleteRangeResponse) error {
	if response.GetDeleted() == 0 && terminal.StderrIsTerminal(s.CLI) {
		selectionOf(op).noteAbsence(s, hasKeys)
	}
	return s.Out.Print(delResult(response))
}

func delOp(c *cli.Context) (clientv3.Op, error) {
	key, end, err := keyRange(c)
	if err != nil {
		return clientv3.Op{}, err
	}
	if c.Bool("prev-kv") && c.Bool("compact") {
		return clientv3.Op{}, cmdline.Errorf("--prev-kv and --compact cannot be combined")
	}
	options := append(switchOptions(c), clientv3.WithRange(end))
	return clientv3.OpDelete(key, options...), nil
}

func delResult(r *pb.DeleteRangeResponse) output.Result {
	return output.Result{
		Message: r,
		Simple: func(p *output.Printer) {
			p.Linef("%d", r.GetDeleted())
			for _, record := range r.GetPrevKvs() {
				p.Pair(record)
			}
		},
		Fields: func(p *output.Printer) {
			p.Header(r.GetHeader())
			p.Linef(`"Deleted" : %d`, r.GetDeleted())
			for _, record := range r.GetPrevKvs() {
				p.Record("Prev", record)
			}
		},
	}
}

const (
	// maxPartKeys limits the keys of one part, and thus the time of its requests.
	maxPartKeys = 1 << 14
	// minPartBytes is the size of a part that is not halved. Members accept smaller ones on
	// any disk, so a series of them could fill it. A key counts keyOverhead more than its length.
	minPartBytes, keyOverhead = 48 << 10, 32
	// spaceWait is how long the smallest part is retried while members free space in the background.
	spaceWait = 30 * time.Second
)

// partialDelete deletes a range in parts that the members have disk space for.
type partialDelete struct {
	kv       clientv3.KV
	timeout  time.Duration // of each request except compactions, whose time grows with the history
	progress io.Writer
}

type part struct {
	keys, bytes int
	next        string // where the rest begins; empty if there is none
}

// run halves the size of a part after a refusal, and doubles it after a success.
func (p partialDelete) run(ctx context.Context, op clientv3.Op) (*pb.DeleteRangeResponse, error) {
	total := new(pb.DeleteRangeResponse)
	key, end := string(op.KeyBytes()), string(op.RangeBytes())
	if err := p.compact(ctx, key); err != nil { // earlier deletes may hold the space
		return nil, err
	}
	for from, keys, progressed := key, maxPartKeys, time.Now(); ; {
		response, tried, err := p.deletePart(ctx, from, end, keys)
		switch refused := errors.Is(err, rpctypes.ErrNoSpace); {
		case refused && tried.keys > 1 && tried.bytes > minPartBytes:
			keys = tried.keys / 2
			continue
		case refused && time.Since(progressed) < spaceWait:
			_ = backoff.Sleep(ctx, time.Second) // if ctx is done, the next request fails
			if err := p.compact(ctx, key); err != nil {
				return nil, err
			}
			continue
		case refused:
			return nil, fmt.Errorf("deleted %d keys, but the members have too little disk space to go on: free disk space or enlarge the disks, and repeat the command", total.Deleted)
		case err != nil:
			return nil, err
		}
		total.Header, total.Deleted = response.Header, total.Deleted+response.Deleted
		if err := p.compact(ctx, key); err != nil {
			return nil, fmt.Errorf("compact after %d deleted keys: %w", total.Deleted, err)
		}
		if tried.next == "" {
			return total, nil
		}
		fmt.Fprintf(p.progress, "cleatctl: deleted %d keys so far\n", total.Deleted)
		from, keys, progressed = tried.next, min(2*keys, maxPartKeys), time.Now()
	}
}

func (p partialDelete) deletePart(ctx context.Context, from, end string, keys int) (_ *clientv3.DeleteResponse, tried part, _ error) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	first, err := p.kv.Get(ctx, from, clientv3.WithRange(end), clientv3.WithKeysOnly(), clientv3.WithLimit(int64(keys)+1))
	if err != nil {
		return nil, tried, err
	}
	tried.keys = min(len(first.Kvs), keys)
	for _, record := range first.Kvs[:tried.keys] {
		tried.bytes += len(record.Key) + keyOverhead
	}
	if len(first.Kvs) > keys {
		tried.next = string(first.Kvs[keys].Key)
		end = tried.next
	}
	response, err := p.kv.Delete(ctx, from, clientv3.WithRange(end))
	return response, tried, err
}

// compact compacts up to the current revision, which it learns by reading a key.
func (p partialDelete) compact(ctx context.Context, key string) error {
	read, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	now, err := p.kv.Get(read, key, clientv3.WithCountOnly())
	if err != nil {
		return err
	}
	if _, err = p.kv.Compact(ctx, now.Header.Revision, clientv3.WithCompactPhysical()); errors.Is(err, rpctypes.ErrCompacted) {
		return nil
	}
	return err
}
