// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki"
)

const day = 24 * time.Hour

// auditLog is an Authority.
type auditLog struct {
	events  []pki.Issuance
	changed chan struct{}
	reads   int
}

func (l *auditLog) Issuances() ([]pki.Issuance, error) { l.reads++; return l.events, nil }
func (l *auditLog) EventsChanged() <-chan struct{}     { return l.changed }

func (l *auditLog) set(events ...pki.Issuance) {
	close(l.changed)
	l.events, l.changed = events, make(chan struct{})
}

func monitorOf(events []pki.Issuance, connections ...certificate.Connection) (*ClientMonitor, *auditLog) {
	log := &auditLog{events: events, changed: make(chan struct{})}
	return NewClientMonitor(slices.Values(connections), log, slog.New(slog.DiscardHandler)), log
}

// connected returns a connection of app with certificate 1 of the cluster CA, of that age.
func connected(age, lifetime time.Duration, changes ...func(*certificate.Connection)) certificate.Connection {
	from := time.Now().Add(-age)
	c := certificate.Connection{
		Name: "app", Serial: "1", NotBefore: from.Add(-certificate.Backdate), NotAfter: from.Add(lifetime),
		Remote: "10.0.0.1:4000",
	}
	for _, change := range changes {
		change(&c)
	}
	return c
}

func outside(c *certificate.Connection) { c.Outside = true }
func reloads(c *certificate.Connection) { c.Reloads = true }

func issuance(serial, replaces string, age, lifetime time.Duration) pki.Issuance {
	from := time.Now().Add(-age)
	return pki.Issuance{Name: "app", Serial: serial, Replaces: replaces, Time: from, NotAfter: from.Add(lifetime)}
}

func revoked(i pki.Issuance) pki.Issuance {
	i.Revoked = true
	return i
}

func report(m *ClientMonitor) (text string) {
	for _, n := range m.Notices() {
		text += n.What + ": " + n.Advice + "\n"
	}
	return text
}

// gauges returns the samples of a metric by the value of their label.
func gauges(t *testing.T, m *ClientMonitor, name string) map[string]float64 {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(m)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	samples := map[string]float64{}
	for _, f := range families {
		for _, s := range f.Metric {
			label := ""
			for _, l := range s.Label {
				label = l.GetValue()
			}
			if f.GetName() == name {
				samples[label] = s.GetGauge().GetValue()
			}
		}
	}
	return samples
}

const expiryMetric = "cleat_client_certificate_expiry_timestamp_seconds"

func TestExpiry_ReportsOnlyClientsThatNeedAStep(t *testing.T) {
	const (
		life, hour     = 90 * day, time.Hour
		issue, restart = "cleatctl cert issue app --out DIR --force", "still uses its old certificate"
	)
	type events = []pki.Issuance
	login := issuance("2", "", day, life)
	login.Login = true
	scheduled := func(age time.Duration) pki.Issuance {
		i := issuance("9", "", age, 7*day)
		i.Scheduled = true
		return i
	}
	beforeShorterTTL := issuance("8", "", 31*day, life)
	beforeShorterTTL.Scheduled = true
	for name, c := range map[string]struct {
		connection certificate.Connection
		log        events
		want       string // empty: nothing
	}{
		"the latest automatic renewal": {connected(73*day, life), nil, ""},
		"two weeks are left":           {connected(76*day, life), events{issuance("1", "", 76*day, life)}, issue},
		"expired":                      {connected(91*day, life), nil, `"app" at 10.0.0.1 (expired on `},
		"ten years, 31 days left":      {connected(3619*day, 3650*day, outside), nil, ""},
		"outside, 29 days left":        {connected(336*day, 365*day, outside), events{issuance("2", "1", day, life)}, "outside CA"},
		"an SVID that has expired":     {connected(50*hour, hour, outside), nil, ""},
		"a member":                     {connected(life, life, func(c *certificate.Connection) { c.Member = true }), nil, ""},
		"a name that needs quotes":     {connected(life, life, func(c *certificate.Connection) { c.Name = "a;\x1b" }), nil, "cert issue NAME "},

		"issued again":                  {connected(80*day, life), events{issuance("2", "", day, life)}, restart},
		"issued again, maybe elsewhere": {connected(80*day, life, reloads), events{issuance("2", "", day, life)}, restart},
		"renewed, may not reload":       {connected(80*day, life), events{issuance("2", "1", 20*day, life)}, restart},
		"renewed twice, reloads":        {connected(170*day, life, reloads), events{issuance("3", "2", 20*day, life), issuance("2", "1", 89*day, life)}, ""},
		"renewed once and never again":  {connected(140*day, life, reloads), events{issuance("2", "1", 80*day, life)}, issue},
		"its renewal is revoked":        {connected(80*day, life, reloads), events{revoked(issuance("2", "1", day, life))}, issue},
		"an earlier one is revoked":     {connected(80*day, life, reloads), events{revoked(issuance("2", "1", 9*day, life)), issuance("3", "2", day, life)}, ""},
		"another machine has renewed":   {connected(80*day, life, reloads), events{issuance("8", "7", day, life), login}, issue},

		"an older one lasts longer": {connected(80*day, life), events{issuance("2", "", 81*day, 9*life)}, issue},
		"older by a moment": {connected(80*day, life), events{
			issuance("2", "", 80*day-time.Second/4, 9*life), issuance("1", "", 80*day-time.Second/2, life),
		}, issue},
		"an older and a newer one": {connected(80*day, life), events{
			issuance("2", "", 81*day, 9*life), issuance("3", "", day, life),
		}, restart},

		"short, new despite backdating":   {connected(time.Second, 20*time.Second), nil, ""},
		"short, awaits an hourly timer":   {connected(21*hour, day), nil, ""},
		"short, not replaced":             {connected(23*hour, day), nil, issue},
		"short, renewed":                  {connected(12*day, 7*day), events{issuance("2", "1", 6*day, 7*day), issuance("3", "2", hour, 7*day)}, ""},
		"short, another machine renews":   {connected(3*day, day, reloads), events{issuance("9", "8", hour, day)}, issue},
		"short, issued again twice":       {connected(8*day, 7*day), events{issuance("2", "", hour, 7*day), issuance("3", "", day, 7*day)}, restart},
		"short, in a Secret":              {connected(30*day, 7*day), events{scheduled(hour)}, ""},
		"short, in a stale Secret":        {connected(30*day, 7*day), events{scheduled(8 * day)}, issue},
		"short, replaced with a long one": {connected(2*hour, hour), events{issuance("2", "", hour, life)}, restart},

		"short, a Secret had a long one": {connected(30*day, 7*day), events{beforeShorterTTL}, issue},
		"short, a stale Secret had a long one": {connected(32*day, 7*day), events{
			beforeShorterTTL, scheduled(8 * day),
		}, issue},
	} {
		m, _ := monitorOf(c.log, c.connection)
		if got := report(m); !strings.Contains(got, c.want) || (got == "") != (c.want == "") || strings.Contains(got, "\x1b") {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		got := gauges(t, m, expiryMetric)
		if _, named := got[c.connection.Name]; named != (c.want != "") || !math.IsInf(got[""], 1) {
			t.Errorf("%s: the metric is %v", name, got)
		}
	}
}

func TestExpiry_RemembersRenewalsThatTheAuditLogHasDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, log := monitorOf([]pki.Issuance{issuance("2", "1", 20*day, 90*day)}, connected(80*day, 90*day, reloads))
		if got := report(m) + report(m); got != "" || log.reads != 1 {
			t.Errorf("got %q after %d reads of an unchanged log", got, log.reads)
		}
		time.Sleep(75 * day)
		log.set(issuance("3", "2", 35*day, 90*day))
		if got := report(m); got != "" {
			t.Errorf("after the second renewal: %q", got)
		}
		time.Sleep(45 * day)
		if report(m) == "" {
			t.Error("the third renewal is overdue, and nothing is reported")
		}
	})
}

func TestExpiry_RemembersARenewalLongBeforeTheCertificateIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, log := monitorOf([]pki.Issuance{issuance("2", "1", 0, 365*day)}, connected(100*day, 365*day, reloads))
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		_ = m.Run(ctx) // it never fails
		time.Sleep(240 * day)
		log.set()
		if got := report(m); got != "" {
			t.Errorf("got %q", got)
		}
	})
}

func TestExpiry_IsBoundedForAFleet(t *testing.T) {
	var fleet []certificate.Connection
	for i := range 3000 {
		c := connected(80*day-time.Duration(i%1000)*time.Minute, 90*day)
		c.Name, c.Remote = fmt.Sprint("app-", i%1000), fmt.Sprintf("10.0.0.%d:1", i/1000)
		fleet = append(fleet, c)
	}
	m, _ := monitorOf(nil, fleet...)
	if got := report(m); len(got) > 1000 || !strings.Contains(got, `: "app-0" at 10.0.0.0 and 2 other hosts (expires on `) || !strings.Contains(got, "and 995 more") {
		t.Errorf("got %q", got)
	}
	got := gauges(t, m, expiryMetric)
	if len(got) != maxSeries+1 || got["app-0"] != float64(fleet[0].NotAfter.Unix()) || got[""] != float64(fleet[maxSeries].NotAfter.Unix()) {
		t.Errorf("the metric is %v", got)
	}
}
