// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/state"
)

// The health endpoints are etcd's: /health for people and old scripts, /livez
// and /readyz for orchestrators. Each check also has a path of its own.

type probes struct {
	*replica
	alarms  *alarmSources
	metrics *metrics
	hangs   func() bool // may be nil
}

func (p *probes) serveHealth(w http.ResponseWriter, r *http.Request) {
	if !requireGet(w, r) {
		return
	}
	reason := p.healthProblem(r.Context(), r.URL.Query()["exclude"], r.URL.Query().Get("serializable") == "true")
	text, _ := json.Marshal(struct { // two strings always marshal
		Health string `json:"health"`
		Reason string `json:"reason"`
	}{fmt.Sprint(reason == ""), reason})
	if reason != "" {
		p.metrics.unhealthy.Inc()
		p.log.Warn("health: unhealthy", "reason", reason)
		http.Error(w, string(text), http.StatusServiceUnavailable)
		return
	}
	p.metrics.healthy.Inc()
	_, _ = w.Write(text) // the client may have disconnected
}

// healthProblem returns why the member is unhealthy, or "".
func (p *probes) healthProblem(ctx context.Context, excluded []string, serializable bool) string {
	for _, a := range p.alarms.list() {
		name := a.Alarm.String()
		if slices.Contains(excluded, name) {
			continue
		}
		if _, known := pb.AlarmType_name[int32(a.Alarm)]; !known {
			name = "UNKNOWN"
		}
		return "ALARM " + name
	}
	if !serializable && p.machine.Fence().Raised() {
		return "FENCED"
	}
	if !serializable && p.node.Status().Leader == 0 {
		return "RAFT NO LEADER"
	}
	if err := p.probeRead(ctx, serializable); err != nil {
		return "RANGE ERROR:" + status.Convert(err).Message()
	}
	return ""
}

var errHangs = errors.New("cleat: this member hangs: restart it")

// probeRead reads a key as a client would, except that a serializable read does not
// wait for the replay, and ignores that clients are refused: liveness probes use it,
// through /livez and /health?serializable=true, and a restart would not help.
func (p *probes) probeRead(ctx context.Context, serializable bool) error {
	if p.hangs != nil && p.hangs() {
		return errHangs
	}
	if !serializable {
		if err := cmp.Or(p.standing.awaitRefusal(ctx), p.withheld(false)); err != nil {
			return err
		}
		if err := p.syncData(ctx, time.Now()); err != nil {
			return clientError(p.log, "probe", err)
		}
	}
	// One key, as in etcd: a range with a limit would count all keys.
	_, err := p.machine.Range(state.Identity{Root: true}, &pb.RangeRequest{Key: []byte{0}, KeysOnly: true}, nil)
	return clientError(p.log, "probe", err)
}

type healthCheck struct {
	name string
	run  func(context.Context) error
}

func (p *probes) addProbes(mux *http.ServeMux) {
	serializable := healthCheck{"serializable_read", func(ctx context.Context) error { return p.probeRead(ctx, true) }}
	linearizable := healthCheck{"linearizable_read", func(ctx context.Context) error { return p.probeRead(ctx, false) }}
	corruption := healthCheck{"data_corruption", func(context.Context) error { // a corrupt file stops the member, so the alarm is all there is to check
		for _, a := range p.alarms.list() {
			if a.Alarm == pb.AlarmType_CORRUPT {
				return errors.New("alarm activated: " + a.Alarm.String())
			}
		}
		return nil
	}}
	voter := healthCheck{"non_learner", func(context.Context) error {
		if p.node.Status().Learner {
			return errors.New("not supported for learner")
		}
		return nil
	}}
	replayed := healthCheck{serializable.name, func(ctx context.Context) error {
		if err := cmp.Or(p.standing.awaitRefusal(ctx), p.withheld(false), p.awaitReplay(ctx)); err != nil {
			return err
		}
		return serializable.run(ctx)
	}}
	p.addProbe(mux, "livez", serializable)
	p.addProbe(mux, "readyz", corruption, replayed, linearizable, voter)
}

func (p *probes) addProbe(mux *http.ServeMux, kind string, checks ...healthCheck) {
	mux.HandleFunc("/"+kind, func(w http.ResponseWriter, r *http.Request) {
		excluded := r.URL.Query()["exclude"]
		included := slices.DeleteFunc(slices.Clone(checks), func(c healthCheck) bool { return slices.Contains(excluded, c.name) })
		p.serveProbe(w, r, kind, included)
	})
	for _, c := range checks {
		mux.HandleFunc("/"+kind+"/"+c.name, func(w http.ResponseWriter, r *http.Request) {
			p.serveProbe(w, r, kind, []healthCheck{c})
		})
	}
}

func (p *probes) serveProbe(w http.ResponseWriter, r *http.Request, kind string, checks []healthCheck) {
	if !requireGet(w, r) {
		return
	}
	var report strings.Builder
	failed := false
	for _, c := range checks {
		result, value := "success", 1.0
		if err := c.run(r.Context()); err != nil {
			failed, result, value = true, "error", 0
			fmt.Fprintf(&report, "[-]%s failed: %v\n", c.name, status.Convert(err).Message())
		} else {
			fmt.Fprintf(&report, "[+]%s ok\n", c.name)
		}
		p.metrics.lastCheck.WithLabelValues(kind, c.name).Set(value)
		p.metrics.checks.WithLabelValues(kind, c.name, result).Inc()
	}
	if failed {
		p.log.Warn("health: check failed", "probe", kind, "report", report.String())
		http.Error(w, report.String(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if r.URL.Query().Has("verbose") {
		_, _ = w.Write([]byte(report.String())) // as below
	}
	_, _ = w.Write([]byte("ok\n")) // the client may have disconnected
}

// healthService is gRPC's health service. Only the empty name has a status.
type healthService struct{ *health.Server }

// Watch gives all unknown services one name, because gRPC keeps every name that was
// ever watched.
func (h healthService) Watch(r *healthpb.HealthCheckRequest, stream healthpb.Health_WatchServer) error {
	if r.GetService() != "" {
		r = &healthpb.HealthCheckRequest{Service: "unknown"}
	}
	return h.Server.Watch(r, stream)
}
