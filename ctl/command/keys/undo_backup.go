// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/ctl/undo"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/reason"
)

// ownFlags translates the advice in cleatd's messages.
var ownFlags = strings.NewReplacer(
	" --at ", " --to ",
	"use --skip-hash-check", "convert it with cleatd restore --skip-hash-check --output FILE",
)

// scratchRestore is a backup that cleatd has turned into a snapshot. Its files are unlinked.
type scratchRestore struct {
	connect.Moment
	Source  string `json:"source"`
	Cluster string `json:"cluster_id"` // not every backup names it

	connected        lineage
	snapshot, values *os.File
}

// lineage tells cleatd which of several histories to read.
type lineage struct {
	Cluster   uint64
	Ancestors map[uint64]int64 // the last kept revision of each; nil: cleatd reads them in the backups
}

func readLineage(ctx context.Context, s *connect.Session, cluster uint64) lineage {
	l := lineage{Cluster: cluster}
	response, err := admin.NewSourceClient(s.ActiveConnection()).Lineage(ctx, new(admin.LineageRequest))
	if err != nil { // as of etcd
		return l
	}
	l.Ancestors = map[uint64]int64{}
	for _, h := range response.GetHistories() {
		if h.GetClusterId() != cluster {
			l.Ancestors[h.GetClusterId()] = h.GetRevision()
		}
	}
	return l
}

func undoFromBackup(c *cli.Context, u *undo.Undo) error {
	point, err := connect.PointFromFlag(c, momentFlag(c))
	if err != nil {
		return err
	}
	undoKeys := func(ctx context.Context, s *connect.Session) error {
		s.KV = clientv3.NewKVFromKVClient(boundedPages{clientv3.RetryKVClient(s.Client)}, s.Client)
		limited, cancel := connect.WithTimeout(ctx, c)
		defer cancel()
		response, err := s.Get(limited, u.Range.Key, clientv3.WithRange(u.Range.End), clientv3.WithCountOnly())
		if err != nil { // such as a missing permission, before the long restore
			return fmt.Errorf("read the keys: %w", err)
		}
		if hasNamespace(limited, s) {
			return errors.New("the agent limits you to a namespace, but a backup has the cluster's full keys: " +
				"run the command as root, with the namespace before KEY")
		}
		r := scratchRestore{connected: readLineage(limited, s, response.Header.GetClusterId())}
		defer func() { _, _ = r.snapshot.Close(), r.values.Close() }() // they may be nil or closed
		if err = r.run(c, point); err == nil {
			u.Client, u.To = s.Client, r.Revision
			err = r.load(c, u, response.Header.GetClusterId())
		}
		if err != nil && lacksSpace(err) {
			return fmt.Errorf("%w: %s has too little space: set TMPDIR to a directory on a larger disk",
				err, os.TempDir())
		} else if err != nil {
			return err
		}
		return confirmAndUndo(ctx, s, u, undoTarget{r.Moment, r.Source})
	}
	return connect.WithConnection(c, output.AdminFormats, connect.Choose, undoKeys)
}

// hasNamespace reports whether the session is with an agent that limits it to a namespace.
func hasNamespace(ctx context.Context, s *connect.Session) bool {
	var trailer metadata.MD
	auth := pb.NewAuthClient(s.ActiveConnection())
	_, _ = auth.AuthStatus(ctx, new(pb.AuthStatusRequest), grpc.Trailer(&trailer)) // an error has the trailer too
	namespace := trailer.Get(admin.AgentNamespaceTrailer)                          // a member sends none
	return len(namespace) > 0 && namespace[0] != ""
}

// lacksSpace reports whether a full disk has caused err, in this process or in cleatd.
func lacksSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || reason.Is(err, reason.DiskFull)
}

// run runs cleatd in a private directory, and removes that before it returns. Signals are
// caught only until then: afterwards, any exit frees the files.
func (r *scratchRestore) run(c *cli.Context, point *connect.Point) (err error) {
	signals := []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT}
	if !signal.Ignored(syscall.SIGHUP) { // as under nohup
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(c.Context, signals...)
	defer stop()
	brokenPipes := make(chan os.Signal, 1) // a closed standard error would exit the process
	signal.Notify(brokenPipes, syscall.SIGPIPE)
	defer signal.Stop(brokenPipes)
	dir, err := os.MkdirTemp("", "cleatctl-undo-")
	if err != nil {
		return fmt.Errorf("%w: set TMPDIR to a writable directory", err)
	}
	defer func() {
		removed := os.RemoveAll(dir)
		err = errors.Join(connect.Interrupted(ctx, err), removed)
	}()
	path := filepath.Join(dir, "snapshot.db")
	flags := []string{"--json", "--output", path}
	if c.IsSet("identity") {
		flags = append(flags, "--identity", c.String("identity"))
	}
	if point != nil && point.Revision != 0 {
		flags = append(flags, "--at", strconv.FormatInt(point.Revision, 10))
	} else if point != nil {
		flags = append(flags, "--at", point.Time.UTC().Format(time.RFC3339Nano))
	}
	var result, stderr bytes.Buffer
	connected, _ := json.Marshal(r.connected) // it has only numbers
	err = connect.RunRestore(ctx, c, &result, &stderr, c.String("from"), flags,
		"CLEAT_UNDO_CLUSTER="+string(connected))
	_, _ = ownFlags.WriteString(c.App.ErrWriter, stderr.String())
	if err != nil { // standard error may be closed
		return err
	}
	if err := json.Unmarshal(result.Bytes(), r); err != nil {
		return fmt.Errorf("read the result of cleatd restore: %w", err)
	}
	r.snapshot, err = os.Open(path)
	if err == nil {
		r.values, err = os.CreateTemp(dir, "values")
	}
	return err
}

// load gives the backup's keys to u, and frees the snapshot's disk space.
func (r *scratchRestore) load(c *cli.Context, u *undo.Undo, cluster uint64) error {
	snapshot, err := file.FromFile(r.snapshot, r.Source, false, new(atomic.Int64))
	if err != nil {
		return err
	}
	defer snapshot.Close()
	origin, _ := cmdline.ParseID(r.Cluster) // zero if it is unknown
	if origin != 0 && origin != cluster {
		terminal.Note(c, "the backup is of cluster %x, and this is cluster %x", origin, cluster)
	}
	shown := terminal.StartProgress(c, "Reading the backup", terminal.FormatEntries)
	u.Progress = shown.Add
	deleted, err := u.Load(snapshot.Reader, r.values)
	shown.Close()
	noteDelete(c, u.To, deleted)
	return err
}

// boundedPages refuses a large page of values before it is in memory. The API limits only
// the keys of a page; the pager retries with fewer.
type boundedPages struct{ pb.KVClient }

const maxPageBytes = 32 << 20

func (kv boundedPages) Range(
	ctx context.Context, r *pb.RangeRequest, options ...grpc.CallOption,
) (*pb.RangeResponse, error) {
	if r.GetLimit() > 1 {
		options = append(slices.Clip(options), grpc.MaxCallRecvMsgSize(maxPageBytes))
	}
	return kv.KVClient.Range(ctx, r, options...)
}
