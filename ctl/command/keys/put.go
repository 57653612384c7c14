// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/internal/usertext"
)

func putCommand() *cli.Command {
	return &cli.Command{
		Name:      "put",
		Usage:     "Set the value of a key",
		ArgsUsage: "KEY [VALUE]",
		Description: `If VALUE is omitted, it is read from standard input. Put -- before a KEY or VALUE
that begins with a hyphen.

Examples:
  cleatctl put foo bar
  cleatctl put config < config.json
  cleatctl put /dc/beijing1 13557 --lease=694d5765fc71500b
  cleatctl put temperature -- -4`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "lease", Value: "0", DefaultText: "none", Usage: "Attach the key to lease `ID` (hexadecimal), which deletes the key when it expires"},
			&cli.BoolFlag{Name: "prev-kv", Usage: "Print the previous key and value"},
			&cli.BoolFlag{Name: "ignore-value", Usage: "Keep the current value"},
			&cli.BoolFlag{Name: "ignore-lease", Usage: "Keep the current lease"},
		},
		Action: connect.ActionWith(output.KeyFormats, connect.Choose, putOp, put),
	}
}

func put(ctx context.Context, s *connect.Session, op clientv3.Op) error {
	response, err := s.Do(ctx, op)
	if err != nil {
		return err
	}
	return s.Out.Print(putResult((*pb.PutResponse)(response.Put())))
}

func putOp(c *cli.Context) (clientv3.Op, error) { return putOpFrom(c, c.App.Reader) }

// putOpFrom reads a missing value from input; nil means that there is none.
func putOpFrom(c *cli.Context, input io.Reader) (clientv3.Op, error) {
	keep := c.Bool("ignore-value")
	if c.NArg() < 1 || c.NArg() > 2 {
		return clientv3.Op{}, cmdline.Errorf("put needs KEY and VALUE, or KEY and the value on standard input")
	}
	if keep && c.NArg() == 2 {
		return clientv3.Op{}, cmdline.Errorf("put --ignore-value takes KEY without VALUE")
	}
	lease, err := leaseID(c.String("lease"))
	if err != nil {
		return clientv3.Op{}, err
	}
	value := c.Args().Get(1)
	if c.NArg() == 1 && !keep {
		value, err = readValue(input)
		if err != nil {
			return clientv3.Op{}, err
		}
	}
	options := append(switchOptions(c), clientv3.WithLease(lease))
	return clientv3.OpPut(c.Args().First(), value, options...), nil
}

func readValue(input io.Reader) (string, error) {
	if input == nil {
		return "", cmdline.Errorf("put needs KEY and VALUE in a transaction")
	}
	value, err := io.ReadAll(usertext.LimitReader(input, usertext.MaxRequest))
	if err != nil {
		return "", fmt.Errorf("read the value: %w", err)
	}
	if len(value) == 0 {
		return "", cmdline.Errorf("put needs KEY and VALUE, or KEY and the value on standard input")
	}
	return string(value), nil
}

// leaseID parses an ID in hexadecimal, as every command prints it. Messages print a
// negative one without its sign, in two's complement.
func leaseID(text string) (clientv3.LeaseID, error) {
	digits := strings.TrimPrefix(strings.ToLower(strings.TrimSpace(text)), "0x")
	if id, err := strconv.ParseUint(digits, 16, 64); err == nil {
		return clientv3.LeaseID(id), nil
	}
	id, err := strconv.ParseInt(digits, 16, 64)
	if err != nil {
		return 0, cmdline.Errorf("invalid lease ID %q: use a hexadecimal ID from lease grant or lease list", text)
	}
	return clientv3.LeaseID(id), nil
}

func putResult(r *pb.PutResponse) output.Result {
	return output.Result{
		Message: r,
		Simple: func(p *output.Printer) {
			p.Linef("OK")
			if r.GetPrevKv() != nil {
				p.Pair(r.GetPrevKv())
			}
		},
		Fields: func(p *output.Printer) {
			p.Header(r.GetHeader())
			if r.GetPrevKv() != nil {
				p.Record("Prev", r.GetPrevKv())
			}
		},
	}
}
