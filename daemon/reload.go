// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"fmt"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
)

// A reload applies all changed settings or none. The steps that can fail come
// first and are undone if a later one fails:
//
//	read and check ── separate settings ──── open new ──── create new
//	the settings      that need a restart    listeners     certificate ──► apply
//	     │                                       │              │
//	     └──────────── an error: the old configuration stays ───┘

// reload applies a changed configuration, and reports the result to the log, to
// systemd and to the caller.
func (d *Daemon) reload() process.ReloadResult {
	d.process.Systemd.Reloading("reloading")
	r := d.reloadSettings()
	if r.Err != nil {
		text := process.OneLine(r.Err)
		d.process.NoteReloadFailure(text)
		d.process.Log.Error("configuration reload failed; the previous configuration stays active", "cause", text)
	} else {
		d.process.NoteReloadSuccess()
		for _, c := range r.Changed {
			d.process.Log.Info("setting changed", "setting", c.Name, "old", c.Old, "new", c.New)
		}
		for _, c := range r.Pending {
			d.process.Log.Warn("setting changes only at the next restart",
				"setting", c.Name, "old", c.Old, "new", c.New)
		}
		d.process.Log.Info("configuration reloaded", "log_level", d.process.Config().LogLevel,
			"changed", len(r.Changed), "pending", len(r.Pending))
	}
	d.process.Systemd.Ready(d.role.statusText())
	return r
}

func (d *Daemon) reloadSettings() process.ReloadResult {
	if d.loadConfig == nil {
		return d.role.reload(*d.process.Config())
	}
	next, err := d.loadConfig()
	if err != nil {
		return process.ReloadResult{Err: err}
	}
	return d.role.reload(next)
}

// reloader applies changed settings to the parts of a member that serves.
type reloader struct {
	tasks        *tasks
	view         cluster.View
	storage      *storage
	certificates *certificates
	frontend     *frontend
}

func newReloader(t *tasks, v cluster.View, s *storage, c *certificates, f *frontend) *reloader {
	return &reloader{tasks: t, view: v, storage: s, certificates: c, frontend: f}
}

func (r *reloader) reload(next settings.Config) process.ReloadResult {
	if err := r.checkFixedSettings(&next); err != nil {
		return process.ReloadResult{Err: err}
	}
	if err := cmp.Or(checkOutsideFiles(r.tasks.Config(), &next)...); err != nil {
		return process.ReloadResult{Err: err}
	}
	// A peer listener can only be added or removed by a restart, because raft's network is
	// fixed when the node opens.
	needsRestart := (r.view.Peers == nil) != (next.PeerAddress(r.tasks.AdvertisedWith(&next)) == "")
	result := separatePending(r.tasks.Config(), &next, func(s settings.Setting) settings.TakesEffect {
		if needsRestart && (s.Name == "advertise" || s.Name == "listen-peer") {
			return settings.OnRestart
		}
		return s.TakesEffect
	})
	if err := next.Validate(); err != nil {
		return process.ReloadResult{Err: err}
	}
	advertised := r.tasks.AdvertisedWith(&next)
	moves, err := r.tasks.Listeners.OpenMovedAmong(listen.MemberAddresses(&next, advertised),
		listen.Client, listen.Peer, listen.CA, listen.Metrics)
	if err != nil {
		return process.ReloadResult{Err: err}
	}
	accesses, err := openAccessLog(&next, r.tasks.Log)
	if err != nil {
		listen.AbortMoves(moves)
		return process.ReloadResult{Err: err}
	}
	hosts := next.CertificateHosts(r.tasks.Listeners.CertificateHost(&next, advertised))
	install, err := r.certificates.authority.PrepareReload(hosts, next.CertTTL)
	if err != nil {
		listen.AbortMoves(moves)
		accesses.Close()
		return process.ReloadResult{Err: fmt.Errorf("certificates: %w", err)}
	}
	install()
	r.frontend.replaceAccessLog(accesses)
	r.applyConfig(next, moves)
	result.Changed = append(result.Changed, resolvedChanges(moves)...)
	have, want := cachesText(r.storage.caches), cachesText(process.CachesFor(r.storage.memoryBytes))
	if have != want { // Pebble cannot resize its memtables
		result.Pending = append(result.Pending, process.SettingChange{Name: "memory-bytes", Old: have, New: want})
	}
	return result
}

func cachesText(c process.Caches) string { return fmt.Sprintf("%d MiB for caches", c.Bytes()>>20) }

// checkFixedSettings refuses settings with which the next start would fail.
func (r *reloader) checkFixedSettings(next *settings.Config) error {
	if err := cmp.Or(checkMember(next)...); err != nil {
		return err
	}
	if err := checkClusterToken(next); err != nil && next.ClusterTokenFile != r.tasks.Config().ClusterTokenFile {
		return err
	}
	if next.DataDir == r.tasks.Dir.Path() {
		return r.tasks.Dir.CheckRaftLog(next.RaftLog)
	}
	return nil
}

// separatePending lists the changes from old to next, and resets in next the settings
// that need a restart. It omits those of a first start, which have no effect any more.
func separatePending(
	old, next *settings.Config, takesEffect func(settings.Setting) settings.TakesEffect,
) (r process.ReloadResult) {
	for _, s := range settings.All() {
		if s.Equal(old, next) {
			continue
		}
		c := process.SettingChange{Name: s.Name, Old: s.Text(old), New: s.Text(next)}
		switch takesEffect(s) {
		case settings.OnReload:
			r.Changed = append(r.Changed, c)
		case settings.OnRestart:
			r.Pending = append(r.Pending, c)
			s.Copy(next, old)
		}
	}
	return r
}

// applyConfig makes a configuration active. It cannot fail.
func (r *reloader) applyConfig(next settings.Config, moves []listen.Move) {
	r.tasks.Listeners.CommitMoves(moves)
	old := r.tasks.Config()
	announce := r.tasks.Settings.Replace(next)
	r.tasks.level.Set(next.LogLevel)
	r.tasks.Reserve.Set(next.ReserveBytes)
	r.storage.quota.SetLimit(next.QuotaBytes)
	r.storage.machine.Tokens().SetTTL(next.TokenTTL())
	r.frontend.passwords.SetCost(int(next.BcryptCost))
	r.frontend.tracing.SetRate(next.TracingRate)
	if old.MemoryBytes != next.MemoryBytes {
		r.storage.setMemoryLimit(next.MemoryBytes)
	}
	r.frontend.server.SetLimits(r.frontend.limits())
	r.frontend.server.RestrictAdministration(next.Administrators == settings.RootAdministrator)
	r.certificates.port.Configure(process.OutsideConfig(&next))
	r.frontend.ca.SetPolicy(next.ACMEPolicy())
	r.tasks.serveMoves(moves)
	r.frontend.local.reload() // after the client listener, whose address it may share
	if address := r.tasks.Listeners.PeerAddress(); address != "" && r.view.Peers != nil {
		r.view.Node.Advertise(address)
	}
	announce() // last: it covers all of the above
}
