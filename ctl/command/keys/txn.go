// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"bufio"
	"context"
	"errors"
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
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/usertext"
)

func txnCommand() *cli.Command {
	return &cli.Command{
		Name:  "txn",
		Usage: "Run a transaction: compare keys, then read and write",
		Description: `Reads three lists from standard input, each followed by an empty line: conditions,
requests to run if all conditions hold, and requests to run otherwise.

A condition is mod("KEY"), create("KEY"), version("KEY"), value("KEY") or
lease("KEY"), then =, !=, < or >, then a quoted value. A request is a put, get or
del command with its arguments and flags.

Example:
  cleatctl txn <<END
  mod("key1") > "0"

  put key1 "overwrote-key1"

  put key1 "created-key1"
  put key2 "some extra key"
  END`,
		Flags:  []cli.Flag{&cli.BoolFlag{Name: "interactive", Aliases: []string{"i"}, Usage: "Prompt for each list"}},
		Action: txn,
	}
}

func txn(c *cli.Context) error {
	if c.NArg() > 0 {
		return cmdline.Errorf("txn takes no argument: it reads the transaction from standard input")
	}
	script := &txnScript{c: c, input: bufio.NewReader(&terminal.TextInput{Input: usertext.LimitReader(c.App.Reader, usertext.MaxRequest)})}
	conditions := readList(script, "compares:", parseCondition)
	then := readList(script, "success requests (get, put, del):", script.operation)
	otherwise := readList(script, "failure requests (get, put, del):", script.operation)
	if script.err != nil {
		return script.err
	}
	return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.Txn(ctx).If(conditions...).Then(then...).Else(otherwise...).Commit()
		if err != nil {
			return err
		}
		return s.Out.Print(txnResult((*pb.TxnResponse)(response)))
	})
}

// txnScript parses the lists of a transaction. After its first error it reads
// no more.
type txnScript struct {
	c     *cli.Context
	input *bufio.Reader
	err   error
}

// maxTxnLines limits a list, because a parsed line takes some hundred bytes.
const maxTxnLines = 100_000

// readList reads lines up to an empty one or the end of the input.
func readList[T any](s *txnScript, prompt string, read func(line string) (T, error)) []T {
	if s.err == nil && s.c.Bool("interactive") {
		fmt.Fprintln(s.c.App.Writer, prompt)
	}
	var list []T
	for s.err == nil {
		line, err := s.input.ReadString('\n')
		if err != nil && !errors.Is(err, io.EOF) {
			s.err = fmt.Errorf("read the transaction: %w", err)
			break
		}
		line = strings.TrimSpace(line)
		if line == "" {
			break
		}
		if len(list) == maxTxnLines {
			s.err = errors.New("a list of the transaction has more than 100,000 lines: split it, or use cleatctl apply")
			break
		}
		item, err := read(line)
		list, s.err = append(list, item), err
	}
	return list
}

func (s *txnScript) operation(line string) (clientv3.Op, error) {
	tokens, err := cmdline.SplitWords(line)
	if err != nil {
		return clientv3.Op{}, err
	}
	command := map[string]func() *cli.Command{"put": putCommand, "get": getCommand, "del": delCommand}[tokens[0]]
	if command == nil {
		return clientv3.Op{}, cmdline.Errorf("invalid request %.200q: use put, get or del", line)
	}
	parsed, err := cmdline.ParseLine(s.c, command(), tokens[1:])
	if err != nil {
		return clientv3.Op{}, err
	}
	switch tokens[0] {
	case "put":
		return putOpFrom(parsed, nil)
	case "get":
		return getOp(parsed)
	}
	return delOp(parsed)
}

func txnResult(r *pb.TxnResponse) output.Result {
	return output.Result{
		JSON:    txnJSON(r),
		Message: r,
		Simple: func(p *output.Printer) {
			verdict := "FAILURE"
			if r.GetSucceeded() {
				verdict = "SUCCESS"
			}
			p.Linef("%s", verdict)
			for _, each := range r.GetResponses() {
				p.Linef("")
				opResult(each).Simple(p)
			}
		},
		Fields: func(p *output.Printer) {
			p.Header(r.GetHeader())
			p.Linef(`"Succeeded" : %t`, r.GetSucceeded())
			for _, each := range r.GetResponses() {
				opResult(each).Fields(p)
			}
		},
	}
}

// opResult formats the response to one request. Transactions typed here are not
// nested.
func opResult(r *pb.ResponseOp) output.Result {
	switch {
	case r.GetResponsePut() != nil:
		return putResult(r.GetResponsePut())
	case r.GetResponseDeleteRange() != nil:
		return delResult(r.GetResponseDeleteRange())
	}
	return getResult(r.GetResponseRange())
}

// txnJSON names each response by its kind, as etcdctl's JSON does. Go's
// encoding of the message lacks these names.
func txnJSON(r *pb.TxnResponse) any {
	type response struct {
		Response map[string]any
	}
	out := struct {
		Header    *pb.ResponseHeader `json:"header,omitempty"`
		Succeeded bool               `json:"succeeded,omitempty"`
		Responses []response         `json:"responses,omitempty"`
	}{Header: r.GetHeader(), Succeeded: r.GetSucceeded()}
	for _, each := range r.GetResponses() {
		kind := "response_range"
		switch {
		case each.GetResponsePut() != nil:
			kind = "response_put"
		case each.GetResponseDeleteRange() != nil:
			kind = "response_delete_range"
		}
		out.Responses = append(out.Responses, response{map[string]any{kind: opResult(each).Message}})
	}
	return out
}

// parseCondition reads a line like
//
//	mod("key") > "0"
func parseCondition(line string) (clientv3.Cmp, error) {
	target, rest, found := strings.Cut(line, "(")
	key, rest, ok := cmdline.CutQuoted(rest)
	rest, closed := strings.CutPrefix(strings.TrimSpace(rest), ")")
	rest = strings.TrimSpace(rest)
	value := strings.TrimLeft(rest, "=!<>")
	relation := rest[:len(rest)-len(value)]
	value, end, quoted := cmdline.CutQuoted(strings.TrimSpace(value))
	switch relation {
	case "=", "!=", "<", ">":
	default:
		ok = false
	}
	if !found || !ok || !closed || !quoted || strings.TrimSpace(end) != "" {
		return clientv3.Cmp{}, cmdline.Errorf("invalid condition %.200q: use the form mod(\"KEY\") > \"0\", with straight quotes", line)
	}
	return newComparison(strings.TrimSpace(target), key, relation, value)
}

// newComparison knows etcdctl's names and short names of what can be compared.
func newComparison(target, key, relation, value string) (clientv3.Cmp, error) {
	switch target {
	case "val", "value":
		return clientv3.Compare(clientv3.Value(key), relation, value), nil
	case "lease":
		id, err := leaseID(value)
		return clientv3.Compare(clientv3.LeaseValue(key), relation, int64(id)), err
	}
	number, err := strconv.ParseInt(value, 10, 64)
	if err != nil {
		return clientv3.Cmp{}, cmdline.Errorf("%s(%.200q) must be compared with a number, not %.200q", target, key, value)
	}
	switch target {
	case "ver", "version":
		return clientv3.Compare(clientv3.Version(key), relation, number), nil
	case "c", "create":
		return clientv3.Compare(clientv3.CreateRevision(key), relation, number), nil
	case "m", "mod":
		return clientv3.Compare(clientv3.ModRevision(key), relation, number), nil
	}
	return clientv3.Cmp{}, cmdline.Errorf("cannot compare %.200q: use value, version, create, mod or lease", target)
}
