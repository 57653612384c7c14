// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"sync"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/usertext"
)

func watchCommand() *cli.Command {
	return &cli.Command{
		Name:      "watch",
		Usage:     "Watch keys and print their changes",
		ArgsUsage: "[KEY [RANGE_END]] [-- COMMAND ARG...]",
		Description: `Prints PUT or DELETE, the key and the value of each change. If COMMAND is given, it
runs once for each change with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE,
ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its environment.

KEY and RANGE_END can also be set as CLEATCTL_WATCH_KEY and
CLEATCTL_WATCH_RANGE_END. With -i, each line of standard input starts a watch
("watch KEY [--prefix] [--rev=N]") or requests a progress notification
("progress").

Examples:
  cleatctl watch /dc/ --prefix
  cleatctl watch config --rev=1 -- systemctl reload nginx`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "prefix", Usage: "Watch all keys that begin with KEY"},
			&cli.Int64Flag{Name: "rev", DefaultText: "new changes only", Usage: "Start with the changes of revision `REV`"},
			&cli.BoolFlag{Name: "prev-kv", Usage: "Print the previous key and value of each change"},
			&cli.BoolFlag{Name: "progress-notify", Usage: "Print progress notifications"},
			&cli.BoolFlag{Name: "interactive", Aliases: []string{"i"}, Usage: "Read watch requests from standard input"},
		},
		Action: watch,
	}
}

type watchRequest struct {
	key     string
	options []clientv3.OpOption
	command []string
}

func watch(c *cli.Context) error {
	if c.Bool("interactive") {
		return connect.WithConnection(c, output.KeyFormats, connect.Choose, watchInteractively)
	}
	w, err := readWatch(c)
	if err != nil {
		return err
	}
	return connect.WithConnection(c, output.KeyFormats, connect.Choose, func(_ context.Context, s *connect.Session) error {
		if terminal.StderrIsTerminal(s.CLI) {
			// The search must not delay the watch, which would miss changes.
			keys := selectionOf(clientv3.OpGet(w.key, w.options...))
			var searching sync.WaitGroup
			searching.Go(func() { noteUnlikelyWatch(s, keys) })
			defer searching.Wait()
		}
		if err := printChanges(s, w); err != nil {
			return err
		}
		return errors.New("the member closed the watch: run the command again with --rev at the next revision to miss no changes")
	})
}

// noteUnlikelyWatch warns of a watch that would stay silent, if its keys do not exist but similar
// ones do.
func noteUnlikelyWatch(s *connect.Session, keys selection) {
	response, err := firstKey(s, keys, 0)
	if err != nil || len(response.Kvs) > 0 {
		return
	}
	if other := keys.alternative(s, hasKeys); other != "" {
		terminal.Note(s.CLI, "%s%s", keys.absence(), other)
	}
}

// readWatch parses the arguments: the keys, which stand before the separator or
// in the environment but not in both, and the command after it.
func readWatch(c *cli.Context) (watchRequest, error) {
	var w watchRequest
	args := c.Args().Slice()
	if at := slices.Index(args, cmdline.Separator); at >= 0 {
		w.command, args = args[at+1:], args[:at]
		if len(w.command) == 0 {
			return w, cmdline.Errorf("watch needs a COMMAND after --")
		}
	}
	args, err := addWatchEnvironment(args)
	if err != nil {
		return w, err
	}
	if len(args) < 1 || len(args) > 2 {
		return w, cmdline.Errorf("watch needs KEY, or KEY and RANGE_END")
	}
	if len(args) == 2 && c.Bool("prefix") {
		return w, cmdline.Errorf("--prefix takes KEY without RANGE_END")
	}
	w.key, w.options = args[0], watchOptions(c, args)
	return w, nil
}

func addWatchEnvironment(args []string) ([]string, error) {
	key, variable, _ := cmdline.Environment("watch-key")
	end, endVariable, _ := cmdline.Environment("watch-range-end")
	switch {
	case key == "" && end != "":
		return nil, cmdline.Errorf("%s is set without CLEATCTL_WATCH_KEY", endVariable)
	case key == "":
		return args, nil
	case len(args) > 0:
		return nil, cmdline.Errorf("set the key either as an argument or in %s", variable)
	case end == "":
		return []string{key}, nil
	}
	return []string{key, end}, nil
}

func watchOptions(c *cli.Context, args []string) []clientv3.OpOption {
	options := append(switchOptions(c), clientv3.WithRev(c.Int64("rev")))
	if len(args) == 2 {
		options = append(options, clientv3.WithRange(args[1]))
	}
	if c.Bool("prefix") {
		options = append(options, clientv3.WithPrefix())
	}
	return options
}

// printChanges prints a watch's changes until the member cancels it.
func printChanges(s *connect.Session, w watchRequest) error {
	ctx := clientv3.WithRequireLeader(s.CLI.Context)
	for r := range s.Watch(ctx, w.key, w.options...) {
		if r.Canceled {
			return fmt.Errorf("watch was canceled (%w)", cmdline.OfWatch(&r))
		}
		if r.IsProgressNotify() {
			if err := s.Out.Printf("progress notify: %d", r.Header.GetRevision()); err != nil {
				return err
			}
		}
		if err := s.Out.Print(watchResult(&r)); err != nil {
			return err
		}
		if err := runOnEach(ctx, s, w.command, &r); err != nil {
			return err
		}
	}
	return watchRefusal(ctx, s, w)
}

// watchRefusal returns the reason for which a watch is refused now, if any. etcd's client
// drops the reason when the member cancels a running watch, as it does after a revocation.
func watchRefusal(ctx context.Context, s *connect.Session, w watchRequest) error {
	ctx, cancel := context.WithTimeout(ctx, watchRefusalTimeout)
	defer cancel()
	r := <-s.Watch(ctx, w.key, slices.Concat(w.options, []clientv3.OpOption{clientv3.WithRev(0), clientv3.WithCreatedNotify()})...)
	if !r.Canceled || ctx.Err() != nil || s.Ctx().Err() != nil {
		return nil
	}
	return fmt.Errorf("watch was canceled (%w)", cmdline.OfWatch(&r))
}

const watchRefusalTimeout = 5 * time.Second

// runOnEach runs the command for each change, one after the other.
func runOnEach(ctx context.Context, s *connect.Session, command []string, r *clientv3.WatchResponse) error {
	if len(command) == 0 {
		return nil
	}
	for _, event := range r.Events {
		run := exec.CommandContext(ctx, command[0], command[1:]...)
		run.Stdout, run.Stderr = s.CLI.App.Writer, s.CLI.App.ErrWriter
		run.Env = append(os.Environ(),
			fmt.Sprintf("ETCD_WATCH_REVISION=%d", r.Header.GetRevision()),
			fmt.Sprintf("ETCD_WATCH_EVENT_TYPE=%q", event.GetType()),
			fmt.Sprintf("ETCD_WATCH_KEY=%q", event.GetKv().GetKey()),
			fmt.Sprintf("ETCD_WATCH_VALUE=%q", event.GetKv().GetValue()))
		if err := run.Run(); err != nil {
			return fmt.Errorf("run %q: %w", command, err)
		}
	}
	return nil
}

func watchResult(r *clientv3.WatchResponse) output.Result {
	return output.Result{
		JSON: r,
		Message: &pb.WatchResponse{
			Header: r.Header, Events: r.Events, CompactRevision: r.CompactRevision, Canceled: r.Canceled, Created: r.Created,
		},
		Simple: func(p *output.Printer) {
			for _, event := range r.Events {
				p.Linef("%s", event.GetType())
				if event.GetPrevKv() != nil {
					p.Pair(event.GetPrevKv())
				}
				p.Pair(event.GetKv())
			}
		},
		Fields: func(p *output.Printer) {
			p.Header(r.Header)
			for _, event := range r.Events {
				p.Linef(`"Type" : %s`, event.GetType())
				if event.GetPrevKv() != nil {
					p.Record("Prev", event.GetPrevKv())
				}
				p.Record("", event.GetKv())
			}
		},
	}
}

// watchInteractively starts a watch for each line that asks for one. All
// share one connection, and the end of the input cancels them.
func watchInteractively(_ context.Context, s *connect.Session) error {
	var running sync.WaitGroup
	defer running.Wait()
	defer s.Close() // cancels the watches
	input := bufio.NewReaderSize(&terminal.TextInput{Input: s.CLI.App.Reader}, usertext.MaxSmallFile)
	for {
		line, err := input.ReadSlice('\n')
		if errors.Is(err, bufio.ErrBufferFull) {
			return errors.New("read watch request line: it is longer than 2 MiB")
		}
		if errors.Is(err, io.EOF) {
			return errors.New("read watch request line: end of input, which cancels the watches")
		}
		if err != nil {
			return fmt.Errorf("read watch request line: %w", err)
		}
		if err := startWatch(s, string(line), &running); err != nil {
			fmt.Fprintf(s.CLI.App.ErrWriter, "cleatctl: %v\n", err)
		}
	}
}

// startWatch runs one line. The caller prints its error and reads the next
// line.
func startWatch(s *connect.Session, line string, running *sync.WaitGroup) error {
	tokens, err := cmdline.SplitWords(line)
	if err != nil {
		return err
	}
	switch {
	case len(tokens) > 0 && tokens[0] == "watch":
	case len(tokens) == 1 && tokens[0] == "progress":
		return s.RequestProgress(clientv3.WithRequireLeader(s.CLI.Context))
	default:
		return cmdline.Errorf("invalid line: use \"watch KEY\" or \"progress\"")
	}
	parsed, err := cmdline.ParseLine(s.CLI, watchCommand(), tokens[1:])
	if err != nil {
		return err
	}
	w, err := readWatch(parsed)
	if err != nil {
		return err
	}
	running.Go(func() {
		if err := printChanges(s, w); err != nil {
			cmdline.PrintError(s.CLI.App.ErrWriter, connect.ExplainDenial(s.CLI, err))
		}
	})
	return nil
}
