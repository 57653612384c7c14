// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/ctl/top"
	"github.com/cleatd/cleat/internal/hexid"
)

// health has the methods of the overview.
type health struct {
	cluster Cluster
	examine func(context.Context) doctor.Findings
	samples baseline[top.Sample]
}

type overview struct {
	Cluster      string          `json:"cluster"` // its ID
	Name         string          `json:"name"`    // of the member or agent that has responded
	Agent        bool            `json:"agent"`
	Rated        bool            `json:"rated"` // the members have rates
	Outage       string          `json:"outage"`
	Members      []member        `json:"members"`
	Advice       doctor.Findings `json:"advice,omitempty"`
	Alarms       []string        `json:"alarms"`
	Certificates []object        `json:"certificates"`
	Backups      []object        `json:"backups"`
	Limits       []object        `json:"limits"`
}

type member struct {
	top.MemberStats
	Address string `json:"address"`
	Version string `json:"version"`
	Size    int64  `json:"size"`
	InUse   int64  `json:"inUse"`
	Free    uint64 `json:"free"`
}

func (h *health) overview(ctx context.Context, _ struct{}) (any, error) {
	client := admin.NewAdminClient(h.cluster.ActiveConnection())
	s, err := client.Status(ctx, &admin.StatusRequest{Members: true, Metrics: top.Metrics()})
	if status.Code(err) == codes.FailedPrecondition { // an agent has no metrics
		s, err = client.Status(ctx, &admin.StatusRequest{Members: true})
	}
	if err != nil {
		return nil, fmt.Errorf("get the status: %w", err)
	}
	slices.SortStableFunc(s.Members, func(a, b *admin.MemberStatus) int { return strings.Compare(a.GetName(), b.GetName()) })
	sample, err := top.NewSample(s)
	if err != nil {
		return nil, err
	}
	before, rated := h.samples.advance(sample)
	o := overview{Agent: s.GetAgent() != nil, Rated: rated, Members: []member{}, Advice: doctor.Advise(s, time.Now())}
	o.Name = s.GetName()
	if s.GetClusterId() != 0 {
		o.Cluster = hexid.Short(s.GetClusterId())
	}
	if why, down := doctor.Outage(s); down {
		o.Outage = why.String()
	}
	for _, c := range s.GetCertificates() {
		if c.GetKind() != "member" {
			o.Certificates = append(o.Certificates, object{"kind": c.GetKind(), "until": c.GetNotAfter().AsTime()})
		}
	}
	report := sample.Since(before)
	for i, stats := range report.Members {
		o.add(s.GetMembers()[i], stats)
	}
	for _, l := range report.Limits {
		used, limit, percent := l.Amounts()
		o.Limits = append(o.Limits, object{
			"kind": l.Kind, "subject": l.Subject, "member": l.Member, "state": l.State,
			"used": used, "limit": limit, "percent": percent,
		})
	}
	for _, a := range s.GetAlarms() {
		o.Alarms = append(o.Alarms, a.GetType()+" on "+s.MemberName(a.GetMember()))
	}
	return o, nil
}

func (o *overview) add(m *admin.MemberStatus, stats top.MemberStats) {
	s := m.GetStatus()
	o.Members = append(o.Members, member{stats, m.GetAddress(), s.GetVersion(), s.GetDatabase().GetSize(), s.GetDatabase().GetSizeInUse(), s.GetSpace().GetFree()})
	for _, c := range s.GetCertificates() {
		if c.GetKind() == "member" {
			o.Certificates = append(o.Certificates, object{"kind": c.GetKind(), "member": m.GetName(), "until": c.GetNotAfter().AsTime()})
		}
	}
	if b := s.GetBackups(); b.GetEvery() != nil {
		o.Backups = append(o.Backups, object{"member": m.GetName(), "to": b.GetTo(), "every": b.GetEvery().AsDuration().Seconds(), "newest": timeOrNull(b.GetNewest()),
			"failing": s.GetBackupFailure() != ""})
	}
	if c := s.GetBackups().GetContinuous(); c != nil {
		o.Backups = append(o.Backups, object{"member": m.GetName(), "to": c.GetTo(), "every": c.GetEvery().AsDuration().Seconds(),
			"restorable": c.GetRevision() > 0, "exposure": c.GetExposure().AsDuration().Round(time.Second).Seconds(), "failing": c.GetFailure() != ""})
	}
}

func (h *health) doctor(ctx context.Context, _ struct{}) (any, error) {
	if h.examine == nil {
		return nil, errors.New("doctor needs the Unix socket of a member on this machine")
	}
	return h.examine(ctx), nil
}
