// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"filippo.io/age"
)

// backupStats are the costs of an encrypted continuous backup of one member, to a directory.
type backupStats struct {
	Keys        int       `json:"keys"`
	Many        putsStats `json:"puts_of_1000_clients"`
	Lone        putsStats `json:"puts_of_1_client"`
	Restore     float64   `json:"restore_s"`
	Replay      float64   `json:"replay_s"` // a part of Restore
	Join        float64   `json:"join_s"`
	Base        float64   `json:"base_s"`
	BaseBytes   float64   `json:"base_bytes"`
	BaseWritten float64   `json:"written_bytes_during_base"`
	OtherCPU    float64   `json:"cpu_share_of_others"` // the highest during the puts and the base
}

type putsStats struct {
	With    float64 `json:"server_cpu_us_per_put"`
	Without float64 `json:"server_cpu_us_per_put_without_backup"`
	Seconds float64 `json:"puts_s"` // with the backup
}

const (
	backupWorkload = "backup"
	backupTurns    = 20
	loneShare      = 20 // a lone client puts this fraction of the keys
)

// backupRun is a member with a continuous backup and one without.
type backupRun struct {
	with, without *session
	identity      *age.X25519Identity
	*backupStats
}

// backup measures only cleat: etcd has no continuous backup.
func (b bench) backup(ctx context.Context, report *report) error {
	i := slices.IndexFunc(b.contenders, func(c contender) bool { return c.name == cleatTLS })
	if i < 0 || !b.workloadFilter.MatchString(backupWorkload) {
		return nil
	}
	h := &backupStats{Keys: b.keys}
	err := b.withBackup(ctx, b.contenders[i], 1, h, func(r backupRun) error { return r.measurePuts(ctx, 1, b.keys/loneShare, &h.Lone) })
	if err == nil {
		err = b.withBackup(ctx, b.contenders[i], connections, h, func(r backupRun) error {
			if err := r.measurePuts(ctx, 1000, b.keys, &h.Many); err != nil {
				return err
			}
			if err := r.measureRestore(ctx); err != nil {
				return err
			}
			return r.measureJoinAndBase(ctx, b.root)
		})
	}
	if err != nil {
		return fmt.Errorf("%s: %w", backupWorkload, err)
	}
	report.Backup = *h
	return nil
}

func (b bench) withBackup(ctx context.Context, c contender, connections int, h *backupStats, measure func(backupRun) error) (err error) {
	r := backupRun{backupStats: h}
	//lint:ignore SA1019 most users have such a key
	r.identity, err = age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	c.joinable, c.reloadable = true, true
	for _, s := range []**session{&r.with, &r.without} {
		all, err := startCluster(ctx, c, b.root, 1)
		if err != nil {
			return err
		}
		defer all.close()
		*s, err = newSession(ctx, b.settings, all, connections)
		if err != nil {
			return err
		}
		defer (*s).close()
	}
	if err := r.turnOn(ctx, r.with.member); err != nil {
		return err
	}
	return measure(r)
}

// turnOn starts the continuous backup, and waits for its first base.
func (r backupRun) turnOn(ctx context.Context, m *member) error {
	config := fmt.Sprintf("continuous-backup-to = %q\nbackup-recipients = [%q]\n", m.backupDir(), r.identity.Recipient())
	if err := errors.Join(os.WriteFile(m.configFile(), []byte(config), 0o600), m.cmd.Process.Signal(syscall.SIGHUP)); err != nil {
		return err
	}
	return m.awaitObject(ctx, "*.verified")
}

func (m *member) backupDir() string  { return filepath.Join(m.dir, "backup") }
func (m *member) configFile() string { return filepath.Join(m.dir, "cleatd.toml") }

// backupObjects returns the files of the chain that match a pattern, the oldest first.
func (m *member) backupObjects(pattern string) []string {
	found, _ := filepath.Glob(filepath.Join(m.backupDir(), "*", pattern)) // the patterns are valid
	return found
}

func (m *member) awaitObject(ctx context.Context, pattern string) error {
	return m.retry(ctx, func() error {
		time.Sleep(joinInterval) // polls the target
		if len(m.backupObjects(pattern)) == 0 {
			return fmt.Errorf("the backup has no %s", pattern)
		}
		return nil
	})
}

// measurePuts gives both members the same puts in turns. It counts all their CPU time until
// the backup is complete and they are idle, because the backup also works between the turns.
func (r backupRun) measurePuts(ctx context.Context, clients, n int, p *putsStats) error {
	pids := []int{r.with.member.pid(), r.without.member.pid()}
	both, err := startMeter(pids...)
	with, err2 := startMeter(pids[0])
	if err := errors.Join(err, err2); err != nil {
		return err
	}
	for first := 0; first < n; first += n / backupTurns {
		name := func(i int) string { return keyAt(first + i) }
		if err := r.without.putIndividually(ctx, clients, n/backupTurns, valueBytes, name); err != nil {
			return err
		}
		start := time.Now()
		if err := r.with.putIndividually(ctx, clients, n/backupTurns, valueBytes, name); err != nil {
			return err
		}
		p.Seconds += time.Since(start).Seconds()
	}
	last, err := r.with.clients[0].Get(ctx, "ready")
	if err != nil {
		return err
	}
	if err := errors.Join(r.with.member.awaitObject(ctx, fmt.Sprintf("*-r%d-*", last.Header.Revision)), r.with.waitIdle(ctx), r.without.waitIdle(ctx)); err != nil {
		return err
	}
	total, err := both.stop()
	own, err2 := with.stop()
	p.With, p.Without = cost{usage: own}.microsecondsPer(n), float64((total.cpu-own.cpu).Microseconds())/float64(n)
	r.OtherCPU = max(r.OtherCPU, total.otherCPU)
	return errors.Join(err, err2)
}

// measureRestore hides all bases but the first, so that all puts are replayed.
func (r backupRun) measureRestore(ctx context.Context) error {
	m := r.with.member
	identity, restored := filepath.Join(m.dir, "identity"), filepath.Join(m.dir, "restored")
	err := errors.Join(m.stop(syscall.SIGTERM), os.WriteFile(identity, []byte(r.identity.String()), 0o600))
	for _, marker := range m.backupObjects("*.verified")[1:] {
		err = errors.Join(err, os.Remove(marker))
	}
	if err != nil {
		return err
	}
	start := time.Now()
	replaying := func() error {
		if _, err := os.Stat(filepath.Join(restored, "replay.tmp")); err == nil {
			r.Replay = time.Since(start).Seconds()
		}
		return nil
	}
	return pollWhile(ctx, joinInterval, replaying, timed(&r.Restore, func(ctx context.Context) error {
		out, err := exec.CommandContext(ctx, r.with.cleatd, "restore", m.backupDir(), "--identity", identity, "--data-dir", restored).CombinedOutput()
		if err != nil {
			return fmt.Errorf("cleatd restore: %w: %s", err, out)
		}
		return nil
	}))
}

// measureJoinAndBase uses the member that has had no backup.
func (r backupRun) measureJoinAndBase(ctx context.Context, root string) error {
	s := r.without
	second, err := newMember(s.member.contender, root)
	if err != nil {
		return err
	}
	joined, err := s.join(ctx, second)
	if err == nil {
		err = s.remove(ctx, second)
	}
	second.close()
	if err = errors.Join(err, s.waitIdle(ctx)); err != nil {
		return fmt.Errorf("join: %w", err)
	}
	c, err := s.costOf(ctx, func(ctx context.Context) error { return r.turnOn(ctx, s.member) })
	if err != nil {
		return err
	}
	size, err := diskUsage(s.member.backupDir())
	r.Join, r.Base, r.BaseBytes, r.BaseWritten = joined.Seconds(), c.seconds, float64(size), float64(c.written)
	r.OtherCPU = max(r.OtherCPU, c.otherCPU)
	return err
}

func (r *report) backupTable() table {
	h := r.Backup
	if h.Keys == 0 {
		return table{}
	}
	line := func(name string, got float64, other string, against float64, unit string) []string {
		return []string{name, formatCount(got) + unit, other, formatCount(against) + unit, ratioCell(ratio(got, against))}
	}
	keys := float64(h.Keys)
	return table{
		title: "Continuous backup",
		note: fmt.Sprintf("One member backs up to a directory, encrypted, and takes turns with one that does not. 1,000 clients put %s keys, and one client %s. "+
			"CPU time includes all pieces and bases. The base is read back and verified; a temporary copy would double the bytes written. "+
			"The restore replays every put, exports the result as a snapshot, and then checks and loads that. One round.", formatCount(keys), formatCount(keys/loneShare)),
		head: []string{"", "measured", "compared with", "", "ratio"},
		rows: [][]string{
			line("CPU per put, 1,000 clients", h.Many.With, "no backup", h.Many.Without, " µs"),
			line("CPU per put, 1 client", h.Lone.With, "no backup", h.Lone.Without, " µs"),
			line("base", h.Base, "join", h.Join, " s"),
			line("written to disk during it", h.BaseWritten/1e6, "its size", h.BaseBytes/1e6, " MB"),
			line("replay and export", ratio(keys, h.Replay), "original writes", ratio(keys, h.Many.Seconds), " puts/s"),
			line("whole restore", ratio(keys, h.Restore), "original writes", ratio(keys, h.Many.Seconds), " puts/s"),
			{"other CPU", noiseCell(h.OtherCPU), "", "", ""},
		},
	}
}
