// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"fmt"
	"runtime/debug"

	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/memory"
	"github.com/cleatd/cleat/daemon/internal/process"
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
		text := diagnosis.OneLine(r.Err)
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

func (m *member) reload(next settings.Config) process.ReloadResult {
	if err := m.checkFixedSettings(&next); err != nil {
		return process.ReloadResult{Err: err}
	}
	if err := cmp.Or(checkOutsideFiles(m.Config(), &next)...); err != nil {
		return process.ReloadResult{Err: err}
	}
	// A peer listener can only be added or removed by a restart, because raft's network is
	// fixed when the node opens.
	needsRestart := (m.peers == nil) != (next.PeerAddress(m.AdvertisedWith(&next)) == "")
	r := separatePending(m.Config(), &next, func(s settings.Setting) settings.TakesEffect {
		if needsRestart && (s.Name == "advertise" || s.Name == "listen-peer") {
			return settings.OnRestart
		}
		return s.TakesEffect
	})
	if err := next.Validate(); err != nil {
		return process.ReloadResult{Err: err}
	}
	advertised := m.AdvertisedWith(&next)
	moves, err := m.Listeners.OpenMoved(listen.MemberAddresses(&next, advertised))
	if err != nil {
		return process.ReloadResult{Err: err}
	}
	accesses, err := openAccessLog(&next, m.Log)
	if err != nil {
		listen.AbortMoves(moves)
		return process.ReloadResult{Err: err}
	}
	hosts := next.CertificateHosts(m.Listeners.CertificateHost(&next, advertised))
	install, err := m.pki.PrepareReload(hosts, next.CertTTL)
	if err != nil {
		listen.AbortMoves(moves)
		accesses.Close()
		return process.ReloadResult{Err: fmt.Errorf("certificates: %w", err)}
	}
	install()
	m.replaceAccessLog(accesses)
	m.applyConfig(next, moves)
	r.Changed = append(r.Changed, resolvedChanges(moves)...)
	if have, want := cachesText(m.caches), cachesText(memory.CachesFor(m.memoryBytes)); have != want {
		// Pebble cannot resize its memtables.
		r.Pending = append(r.Pending, process.SettingChange{Name: "memory-bytes", Old: have, New: want})
	}
	return r
}

func cachesText(c memory.Caches) string { return fmt.Sprintf("%d MiB for caches", c.Bytes()>>20) }

// checkFixedSettings refuses settings with which the next start would fail.
func (m *member) checkFixedSettings(next *settings.Config) error {
	if err := cmp.Or(checkMember(next)...); err != nil {
		return err
	}
	if err := checkClusterToken(next); err != nil && next.ClusterTokenFile != m.Config().ClusterTokenFile {
		return err
	}
	if next.DataDir == m.Dir.Path() {
		return m.Dir.CheckRaftLog(next.RaftLog)
	}
	return nil
}

// separatePending lists the changes from old to next, and resets in next the settings
// that need a restart. It omits those of a first start, which have no effect any more.
func separatePending(
	old, next *settings.Config, takesEffect func(settings.Setting) settings.TakesEffect,
) (r process.ReloadResult) {
	for _, s := range settings.All() {
		if s.Equal(old, next) || s.ReplacedBy() != "" {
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
func (m *member) applyConfig(next settings.Config, moves []listen.Move) {
	m.Listeners.CommitMoves(moves)
	old := m.Config()
	announce := m.Settings.Replace(next)
	m.level.Set(next.LogLevel)
	m.Reserve.Set(next.ReserveBytes)
	m.quota.SetLimit(next.QuotaBytes)
	m.machine.Tokens().SetTTL(next.TokenTTL())
	m.passwords.SetCost(int(next.BcryptCost))
	m.tracing.SetRate(next.TracingRate)
	if old.MemoryBytes != next.MemoryBytes {
		m.memoryBytes = m.MemoryLimit(next.MemoryBytes)
		if excess := m.caches.Excess(m.memoryBytes); excess > 0 && !m.SharesRuntime() {
			debug.SetMemoryLimit(m.memoryBytes + excess) // or the collector would thrash until the restart
		}
	}
	m.server.SetLimits(m.limits())
	m.server.RestrictAdministration(next.Administrators == settings.RootAdministrator)
	m.port.Configure(process.OutsideConfig(&next))
	m.ca.SetPolicy(next.ACMEPolicy())
	m.serveMoves(moves)
	if address := m.Listeners.PeerAddress(); address != "" && m.peers != nil {
		m.node.Advertise(address)
	}
	announce() // last: it covers all of the above
}
