// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/health"
)

// maxClientWarning is the longest time before its expiry at which a certificate is reported.
const maxClientWarning = 30 * 24 * time.Hour

// validity is the period from a certificate's issuance to its expiry.
type validity struct{ from, to time.Time }

func validityOf(c certificate.Summary) validity {
	if c.Outside {
		return validity{c.NotBefore, c.NotAfter}
	}
	return validity{c.NotBefore.Add(certificate.Backdate), c.NotAfter}
}

func (v validity) lifetime() time.Duration { return v.to.Sub(v.from) }
func (v validity) short() bool             { return v.lifetime() < certificate.ShortLifetime }

// due reports whether automatic renewal should have replaced the certificate by now. cleat
// renews by 80 % of the lifetime, most other tools by two thirds. A short one gets a larger
// margin, for a timer that runs only every hour.
func (v validity) due(now time.Time) bool {
	warning := min(v.lifetime()/6, maxClientWarning)
	if v.short() {
		warning = v.lifetime() / 10
	}
	return v.to.Sub(now) < warning
}

// remedy is what a client with a due certificate needs.
type remedy int

const (
	renew remedy = iota
	restart
	renewOutside
)

// client stands for the connections with one name that need one remedy.
type client struct {
	name     string
	remedy   remedy
	notAfter time.Time       // the first of its certificates
	host     string          // that has that certificate
	hosts    map[string]bool // all of them
}

// expiring returns the clients that need attention, by expiry.
func (m *ClientMonitor) expiring(now time.Time) []*client {
	watched := m.watchedConnections()
	h := m.loadHistory(watched)
	type key struct {
		name   string
		remedy remedy
	}
	clients := map[key]*client{}
	for _, conn := range watched {
		if !validityOf(conn.Summary).due(now) {
			continue
		}
		next, needed := h.judge(conn, now)
		if !next.due(now) {
			continue
		}
		k, host := key{conn.Name, needed}, hostOf(conn.Remote)
		c := clients[k]
		if c == nil {
			c = &client{name: conn.Name, remedy: needed, notAfter: next.to, host: host, hosts: map[string]bool{}}
			clients[k] = c
		}
		c.hosts[host] = true
		if cmp.Or(next.to.Compare(c.notAfter), cmp.Compare(host, c.host)) < 0 {
			c.notAfter, c.host = next.to, host
		}
	}
	return slices.SortedFunc(maps.Values(clients), func(a, b *client) int {
		return cmp.Or(a.notAfter.Compare(b.notAfter), cmp.Compare(a.name, b.name), cmp.Compare(a.remedy, b.remedy))
	})
}

// watchedConnections omits members, which report their own certificates, and short-lived outside
// certificates, whose renewals the cluster cannot see.
func (m *ClientMonitor) watchedConnections() (watched []certificate.Connection) {
	for c := range m.connections {
		if !c.Member && !(c.Outside && validityOf(c.Summary).short()) {
			watched = append(watched, c)
		}
	}
	return watched
}

// judge returns the validity of the certificate that the client will present at its next
// handshake, and the remedy if that certificate is due. The member knows only the certificate
// that opened the connection, so it predicts the next one:
//
//   - A client that is known to reload its files will present the latest renewal.
//   - Healthy connections outlive short-lived certificates. For these, judge uses the latest
//     renewal, or the latest certificate that cleatctl cert secret has issued for the name. It
//     ignores other certificates with that name, which may belong to other machines.
//   - Any other client may read its files only at startup, so judge uses the connection's
//     certificate even if it has been replaced. A needless restart is better than an outage.
func (h *history) judge(c certificate.Connection, now time.Time) (validity, remedy) {
	own := validityOf(c.Summary)
	if c.Outside {
		return own, renewOutside
	}
	last, renewed := h.lastRenewal(c.Serial)
	if h.revoked[last.serial] {
		last, renewed = issued{}, false
	}
	issuedAt := cmp.Or(h.issuedAt[c.Serial], own.from)
	replaces := func(other validity) bool { return !other.from.Before(issuedAt) && other.to.After(own.to) }
	scheduled := h.scheduled[c.Name]
	switch {
	case renewed && (c.Reloads || own.short()):
		return last.validity, renew
	case own.short() && replaces(scheduled):
		return scheduled, renew
	}
	for _, other := range append([]validity{last.validity, scheduled}, h.manual[c.Name]...) {
		if replaces(other) && !other.due(now) {
			return own, restart
		}
	}
	return own, renew
}

func expiryNotices(all []*client, now time.Time) (notices []*admin.Notice) {
	for _, r := range []remedy{renew, restart, renewOutside} {
		clients := slices.DeleteFunc(slices.Clone(all), func(c *client) bool { return c.remedy != r })
		if len(clients) == 0 {
			continue
		}
		described := list(clients, func(c *client) string { return c.describe(now) })
		notices = append(notices, r.notice(clients, described))
	}
	return notices
}

// plainName matches the names that may stand in a command without quotes.
var plainName = regexp.MustCompile(`^\w[\w.@:-]*$`)

func (r remedy) notice(clients []*client, described string) *admin.Notice {
	who, name := fmt.Sprintf("each of %d connected clients", len(clients)), "NAME"
	if len(clients) == 1 {
		who = "a connected client"
		if plainName.MatchString(clients[0].name) {
			name = clients[0].name
		}
	}
	switch r {
	case restart:
		return health.ClientNeedsRestart.Finding(who, described)
	case renewOutside:
		return health.ClientNeedsOutsideCertificate.Finding(who, described)
	}
	return health.ClientNeedsCertificate.Finding(who, described, name)
}

func (c *client) describe(now time.Time) string {
	where, verb := c.host, "expires"
	if others := len(c.hosts) - 1; others > 0 {
		where += " and " + english.Plural(others, "other host", "")
	}
	if now.After(c.notAfter) {
		verb = "expired"
	}
	return fmt.Sprintf("%q at %s (%s on %s)", c.name, where, verb, c.notAfter.UTC().Format(time.RFC3339))
}
