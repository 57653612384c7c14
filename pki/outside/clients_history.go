// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki"
)

// history is what the audit log says about newer certificates. It is immutable. A missing
// issuance can cause a false warning, but cannot hide a true one.
type history struct {
	outdated  <-chan struct{}   // closed when the audit log has changed
	successor map[string]issued // by the serial number that its holder has renewed
	revoked   map[string]bool   // serial numbers

	issuedAt map[string]time.Time // by serial number; a certificate has only whole seconds

	manual    map[string][]validity // the certificates of each name from cleatctl cert issue
	scheduled map[string]validity   // the last certificate of each name from cleatctl cert secret
}

type issued struct {
	validity
	serial string
}

// loadHistory returns the current history. It reads the audit log only if a connection
// needs it, and the log has changed.
func (m *ClientMonitor) loadHistory(watched []certificate.Connection) *history {
	old := m.history.Load()
	if old == nil {
		old = new(history)
	} else if !isClosed(old.outdated) {
		return old
	}
	if !slices.ContainsFunc(watched, func(c certificate.Connection) bool { return !c.Outside }) {
		return old
	}
	h := &history{
		outdated: m.authority.EventsChanged(), successor: map[string]issued{}, revoked: map[string]bool{},
		issuedAt: map[string]time.Time{}, manual: map[string][]validity{}, scheduled: map[string]validity{},
	}
	all, err := m.authority.Issuances()
	if err != nil {
		m.log.Warn("cannot find out which client certificates were renewed", "err", err)
		return old
	}
	for _, i := range all {
		h.add(i)
	}
	for _, c := range watched { // a connection can outlive the events of its first renewals
		if last, renewed := old.lastRenewal(c.Serial); renewed {
			h.link(c.Serial, last)
		}
	}
	m.history.Store(h)
	return h
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (h *history) add(i pki.Issuance) {
	v := validity{i.Time, i.NotAfter}
	h.issuedAt[i.Serial] = i.Time
	if i.Revoked {
		h.revoked[i.Serial] = true
	}
	switch {
	case i.Replaces != "":
		h.link(i.Replaces, issued{v, i.Serial})
	case !i.ByAdministrator() || i.Revoked: // no client of that name is meant to switch to it
	case !i.Scheduled:
		h.manual[i.Name] = append(h.manual[i.Name], v)
	case v.from.After(h.scheduled[i.Name].from):
		h.scheduled[i.Name] = v
	}
}

// link keeps the later successor if a certificate was renewed twice, as after a lost response.
func (h *history) link(serial string, next issued) {
	if next.from.After(h.successor[serial].from) {
		h.successor[serial] = next
	}
}

// lastRenewal follows the renewals of a certificate to the last one.
func (h *history) lastRenewal(serial string) (last issued, renewed bool) {
	for range len(h.successor) { // no chain is longer
		next, found := h.successor[serial]
		if !found {
			break
		}
		last, renewed, serial = next, true, next.serial
	}
	return last, renewed
}
