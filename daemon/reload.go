// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"fmt"
	"runtime/debug"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/memory"
	"github.com/cleatd/cleat/daemon/settings"
)

// A reload applies all changed settings or none. The steps that can fail come
// first and are undone if a later one fails:
//
//	read and check ── separate settings ──── open new ──── create new
//	the settings      that need a restart    listeners     certificate ──► apply
//	     │                                       │              │
//	     └──────────── an error: the old configuration stays ───┘

type settingChange struct{ name, old, new string }

// reloadResult tells which settings have changed, and which will at the next
// restart.
type reloadResult struct {
	changed, pending []settingChange
	err              error
}

// reload applies a changed configuration, and reports the result to the log, to
// systemd and to the caller.
func (d *Daemon) reload() reloadResult {
	d.systemd.Reloading("reloading")
	r := d.reloadSettings()
	if r.err != nil {
		text := diagnosis.OneLine(r.err)
		d.reloadError.Store(&text)
		d.log.Error("configuration reload failed; the previous configuration stays active", "cause", text)
	} else {
		d.reloadError.Store(nil)
		for _, c := range r.changed {
			d.log.Info("setting changed", "setting", c.name, "old", c.old, "new", c.new)
		}
		for _, c := range r.pending {
			d.log.Warn("setting changes only at the next restart", "setting", c.name, "old", c.old, "new", c.new)
		}
		d.log.Info("configuration reloaded", "log_level", d.config().LogLevel, "changed", len(r.changed), "pending", len(r.pending))
	}
	d.systemd.Ready(d.role.statusText())
	return r
}

// reloadFailure returns why the last reload failed, or "".
func (p *process) reloadFailure() string {
	if why := p.reloadError.Load(); why != nil {
		return *why
	}
	return ""
}

func (d *Daemon) reloadSettings() reloadResult {
	if d.loadConfig == nil {
		return d.role.reload(*d.config())
	}
	next, err := d.loadConfig()
	if err != nil {
		return reloadResult{err: err}
	}
	return d.role.reload(next)
}

func (m *member) reload(next settings.Config) reloadResult {
	if err := m.checkFixedSettings(&next); err != nil {
		return reloadResult{err: err}
	}
	if err := cmp.Or(checkOutsideFiles(m.config(), &next)...); err != nil {
		return reloadResult{err: err}
	}
	// A peer listener can only be added or removed by a restart, because raft's network is
	// fixed when the node opens.
	needsRestart := (m.peers == nil) != (next.PeerAddress(m.advertisedWith(&next)) == "")
	r := separatePending(m.config(), &next, func(s settings.Setting) settings.TakesEffect {
		if needsRestart && (s.Name == "advertise" || s.Name == "listen-peer") {
			return settings.OnRestart
		}
		return s.TakesEffect
	})
	if err := next.Validate(); err != nil {
		return reloadResult{err: err}
	}
	advertised := m.advertisedWith(&next)
	moves, err := m.listeners.OpenMoved(listen.MemberAddresses(&next, advertised))
	if err != nil {
		return reloadResult{err: err}
	}
	accesses, err := openAccessLog(&next, m.log)
	if err != nil {
		listen.AbortMoves(moves)
		return reloadResult{err: err}
	}
	install, err := m.pki.PrepareReload(next.CertificateHosts(m.listeners.CertificateHost(&next, advertised)), next.CertTTL)
	if err != nil {
		listen.AbortMoves(moves)
		accesses.Close()
		return reloadResult{err: fmt.Errorf("certificates: %w", err)}
	}
	install()
	m.replaceAccessLog(accesses)
	m.applyConfig(next, moves)
	r.changed = append(r.changed, resolvedChanges(moves)...)
	if have, want := cachesText(m.caches), cachesText(memory.CachesFor(m.memoryBytes)); have != want {
		r.pending = append(r.pending, settingChange{"memory-bytes", have, want}) // Pebble cannot resize its memtables
	}
	return r
}

func cachesText(c memory.Caches) string { return fmt.Sprintf("%d MiB for caches", c.Bytes()>>20) }

// checkFixedSettings refuses settings with which the next start would fail.
func (p *process) checkFixedSettings(next *settings.Config) error {
	if err := cmp.Or(checkMember(next)...); err != nil {
		return err
	}
	if err := checkClusterToken(next); err != nil && next.ClusterTokenFile != p.config().ClusterTokenFile {
		return err
	}
	if next.DataDir == p.dir.Path() {
		return p.dir.CheckRaftLog(next.RaftLog)
	}
	return nil
}

// separatePending lists the changes from old to next, and resets in next the settings
// that need a restart. It omits those of a first start, which have no effect any more.
func separatePending(old, next *settings.Config, takesEffect func(settings.Setting) settings.TakesEffect) (r reloadResult) {
	for _, s := range settings.All() {
		if s.Equal(old, next) || s.ReplacedBy() != "" {
			continue
		}
		c := settingChange{s.Name, s.Text(old), s.Text(next)}
		switch takesEffect(s) {
		case settings.OnReload:
			r.changed = append(r.changed, c)
		case settings.OnRestart:
			r.pending = append(r.pending, c)
			s.Copy(next, old)
		}
	}
	return r
}

// applyConfig makes a configuration active. It cannot fail.
func (m *member) applyConfig(next settings.Config, moves []listen.Move) {
	m.listeners.CommitMoves(moves)
	old := m.config()
	announce := m.settings.Replace(next)
	m.level.Set(next.LogLevel)
	m.reserve.Set(next.ReserveBytes)
	m.quota.SetLimit(next.QuotaBytes)
	m.machine.Tokens().SetTTL(next.TokenTTL())
	m.passwords.SetCost(int(next.BcryptCost))
	m.tracing.SetRate(next.TracingRate)
	if old.MemoryBytes != next.MemoryBytes {
		m.memoryBytes = m.memoryLimit(next.MemoryBytes)
		if excess := m.caches.Excess(m.memoryBytes); excess > 0 && !m.sharesRuntime() {
			debug.SetMemoryLimit(m.memoryBytes + excess) // or the collector would thrash until the restart
		}
	}
	m.server.SetLimits(m.limits())
	m.server.RestrictAdministration(next.Administrators == settings.RootAdministrator)
	m.port.Configure(outsideConfig(&next))
	m.ca.SetPolicy(next.ACMEPolicy())
	for _, move := range moves {
		for _, l := range move.Opened {
			m.serveListener(move.Name, l)
			m.log.Info("listener moved", "listener", move.Name, "address", l.Addr())
		}
		for _, l := range move.Closing {
			l.Retire() // the new one is open
		}
	}
	if address := m.listeners.PeerAddress(); address != "" && m.peers != nil {
		m.node.Advertise(address)
	}
	announce() // last: it covers all of the above
}

func (p *process) requestReload(ctx context.Context) (*admin.ReloadResponse, error) {
	reply := make(chan reloadResult, 1)
	select {
	case p.reloadRequests <- reply:
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	r := <-reply
	if r.err != nil {
		return nil, status.Error(codes.FailedPrecondition, diagnosis.OneLine(r.err))
	}
	return &admin.ReloadResponse{Changed: adminSettings(r.changed), Waiting: adminSettings(r.pending)}, nil
}

func adminSettings(changes []settingChange) (out []*admin.Setting) {
	for _, c := range changes {
		out = append(out, &admin.Setting{Name: c.name, Old: c.old, New: c.new})
	}
	return out
}
