// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/systemd"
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
	systemd.Reloading(d.log, "reloading")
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
	systemd.Ready(d.log, d.role.statusText())
	return r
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

func (m *member) reload(next settings.Config) (o reloadResult) {
	if o.err = m.checkFixedSettings(&next); o.err != nil {
		return o
	}
	next, o.changed, o.pending = m.separatePending(next)
	if o.err = next.Validate(); o.err != nil {
		return o
	}
	advertised := m.advertisedWith(&next)
	moves, err := m.listeners.OpenMoved(listen.MemberAddresses(&next, advertised))
	if err != nil {
		o.err = err
		return o
	}
	accesses, err := m.openAccessLog(&next)
	if err != nil {
		listen.AbortMoves(moves)
		o.err = err
		return o
	}
	install, err := m.pki.PrepareReload(next.CertificateHosts(m.listeners.CertificateHost(&next, advertised)), next.CertTTL)
	if err != nil {
		listen.AbortMoves(moves)
		accesses.Close()
		o.err = fmt.Errorf("certificates: %w", err)
		return o
	}
	install()
	m.replaceAccessLog(accesses)
	m.applyConfig(next, moves)
	return o
}

// checkFixedSettings refuses settings with which the next start would fail.
func (m *member) checkFixedSettings(next *settings.Config) error {
	if _, err := auth.ParseTokenSetting(next.TokenSetting()); err != nil {
		return fmt.Errorf("%w: auth-token: %w", ErrConfig, err)
	}
	if next.DataDir == m.dir.Path() {
		return m.dir.CheckRaftLog(next.RaftLog)
	}
	return nil
}

// separatePending returns the configuration to apply now, with the old values of
// settings that need a restart. A peer listener can only be added or removed by
// a restart, because raft's network is fixed when the node opens.
func (m *member) separatePending(next settings.Config) (now settings.Config, changed, pending []settingChange) {
	old, now := *m.config(), next
	fixed := map[string]bool{}
	if (m.peers == nil) != (next.PeerAddress(m.advertisedWith(&next)) == "") {
		fixed["advertise"], fixed["listen-peer"] = true, true
	}
	for _, s := range settings.All() {
		if s.Equal(&old, &next) || s.ReplacedBy() != "" {
			continue
		}
		c := settingChange{s.Name, s.Text(&old), s.Text(&next)}
		switch {
		case s.TakesEffect == settings.OnFirstStart: // has no effect any more
		case s.TakesEffect == settings.OnReload && !fixed[s.Name]:
			changed = append(changed, c)
		default:
			pending = append(pending, c)
			s.Copy(&now, &old)
		}
	}
	return now, changed, pending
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
	}
	m.server.SetLimits(m.limits())
	m.server.RestrictAdministration(next.Administrators == settings.RootAdministrator)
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

// requestReload runs a reload for a client of the admin API.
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
