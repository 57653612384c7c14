// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// CAStatus is the CA and the progress of its rotation.
type CAStatus struct {
	Version       uint64
	Roots         []CACertificate // that of the current issuer first
	Intermediates []CACertificate // the current issuer first
	Rotation      *Rotation       // nil: none in progress
}

// CACertificate is a certificate of the CA.
type CACertificate struct {
	*x509.Certificate
	Digest string // SHA-256, in hexadecimal
	HasKey bool   // the cluster has its private key
}

// Rotation is the rotation in progress.
type Rotation struct {
	ID          string
	Kind        RotationKind
	Step        RotationStep
	PauseAt     RotationStep // the step at which it pauses for an administrator; "": none
	Reverting   bool         // it was aborted after the new generation had issued certificates
	CrossSigned bool         // clients that trust only the old root can verify the new generation's certificates
	By          string
	Begun       time.Time
	Members     []MemberRotation
	Admitted    []uint64                // machines that were admitted and have not joined: they may trust only the old generation
	Dependents  []DependentCertificates // in the issuing step, certificates that depend on the old generation
}

// MemberRotation is the progress of one member.
type MemberRotation struct {
	ID         uint64
	TrustsBoth bool // it accepts certificates of both generations
	Renewed    bool // its certificate is of the generation that issues
	MayRenew   bool // the leader has allowed it to renew now
}

// RotationStep returns the step of the current rotation as this member knows it, or
// "".
func (a *Authority) RotationStep() RotationStep {
	if r := a.ca().record.Rotation; r != nil {
		return r.Step
	}
	return ""
}

// CAStatus returns the cluster's current CA. Members are the ids of all members,
// including those that are down.
func (a *Authority) CAStatus(ctx context.Context, members []uint64) (CAStatus, error) {
	if err := a.refreshCA(ctx); err != nil {
		return CAStatus{}, err
	}
	i := a.ca()
	return a.caStatus(ctx, i, members, a.readRenewals(ctx, i))
}

func (a *Authority) caStatus(ctx context.Context, i *issuer, members []uint64, renewed renewals) (CAStatus, error) {
	r := i.record
	s := CAStatus{Version: r.Version}
	records := []generationRecord{r.generationRecord}
	if r.Rotation != nil {
		records = append(records, r.Rotation.Other)
	}
	for n, g := range i.generations {
		root := CACertificate{g.root, fingerprint(g.root), records[n].RootKey != nil}
		if n == 0 || !g.root.Equal(i.root) {
			s.Roots = append(s.Roots, root)
		}
		s.Intermediates = append(s.Intermediates, CACertificate{g.intermediate, fingerprint(g.intermediate), true})
	}
	if r.Rotation == nil {
		return s, nil
	}
	newest := r.Rotation.Other // the new generation, whose root the old one may have signed
	if r.Rotation.Step == StepIssuing && !r.Rotation.Reverting {
		newest = r.generationRecord
	}
	s.Rotation = &Rotation{
		ID: r.Rotation.ID, Kind: r.Rotation.Kind, Step: r.Rotation.Step, PauseAt: r.Rotation.PauseAt, Reverting: r.Rotation.Reverting,
		By: r.Rotation.By, Begun: r.Rotation.Begun, CrossSigned: newest.Cross != nil || len(i.roots) == 1,
	}
	var err error
	s.Rotation.Members, err = a.memberRotations(ctx, i, members)
	if err != nil {
		return s, err
	}
	if r.Rotation.Step == StepIssuing {
		s.Rotation.Dependents, err = a.dependentCertificates(ctx, i, renewed)
		if err != nil {
			return s, err
		}
	}
	if r.Rotation.Step != StepIssuing || r.Rotation.Reverting { // machines that are admitted in the issuing step get the new generation
		s.Rotation.Admitted, err = a.admittedMachines(ctx, members)
	}
	return s, err
}

func (a *Authority) memberRotations(ctx context.Context, i *issuer, members []uint64) ([]MemberRotation, error) {
	items, err := a.config.Ledger.List(ctx, confirmationsBucket, nil)
	if err != nil {
		return nil, fmt.Errorf("read the members' CA confirmations: %w", err)
	}
	confirmations := map[string]confirmation{}
	for _, item := range items {
		confirmations[string(item.Key)], err = decodeConfirmation(item.Value)
		if err != nil {
			return nil, err
		}
	}
	var out []MemberRotation
	for _, id := range members {
		last := confirmations[hexid.Padded(id)]
		trusts := last.Format != 0 && last.Version >= i.record.Rotation.Since
		out = append(out, MemberRotation{
			ID: id, TrustsBoth: trusts, Renewed: trusts && last.Issuer == fingerprint(i.intermediate), MayRenew: slices.Contains(i.record.Rotation.MayRenew, id),
		})
	}
	slices.SortFunc(out, func(x, y MemberRotation) int { return cmp.Compare(x.ID, y.ID) })
	return out, nil
}

// admittedMachines returns the ids of machines that were admitted with a token that
// is still valid and are not members yet.
func (a *Authority) admittedMachines(ctx context.Context, members []uint64) ([]uint64, error) {
	tokens, err := a.Tokens(ctx)
	if err != nil {
		return nil, err
	}
	var out []uint64
	now := a.config.ConfirmedTime(time.Now())
	for _, t := range tokens {
		if t.Client != "" || !t.Revoked.IsZero() || !now.Before(t.Expires) {
			continue
		}
		for _, id := range t.Joined {
			if !slices.Contains(members, id) && !slices.Contains(out, id) && !a.trust.removed(id) {
				out = append(out, id)
			}
		}
	}
	slices.Sort(out)
	return out, nil
}

// Blockers returns what blocks the next step, as sentences for an administrator.
func (r *Rotation) Blockers() []string {
	var waits []string
	add := func(format string, args ...any) { waits = append(waits, fmt.Sprintf(format, args...)) }
	if r.Step == r.PauseAt {
		add("it is paused at step %q until an administrator continues it (cleatctl ca rotate --continue)", r.Step)
	}
	for _, m := range r.Members {
		switch {
		case !m.TrustsBoth:
			add("member %s has not confirmed yet that it trusts both generations; if this lasts, start it, "+
				"upgrade it if it is older than the others, or remove it (cleatctl member remove)", hexid.Padded(m.ID))
		case r.Step == StepIssuing && !m.Renewed && !m.MayRenew:
			add("member %s is waiting to renew its certificate after the others", hexid.Padded(m.ID))
		case r.Step == StepIssuing && !m.Renewed:
			add("member %s has no certificate of the new generation yet: start it, unlock its CA (cleatctl ca unlock there), or remove it (cleatctl member remove)", hexid.Padded(m.ID))
		}
	}
	for _, id := range r.Admitted {
		add("member %s was admitted but has not joined: start it, or revoke its token (cleatctl token list)", hexid.Padded(id))
	}
	n, last := 0, time.Time{}
	for _, h := range r.Dependents {
		left := max(h.Count-h.Renewed-h.Reissued, 0)
		n += left
		if left > 0 && h.NotAfter.After(last) {
			last = h.NotAfter
		}
	}
	if n > 0 {
		count := fmt.Sprintf("%d unexpired certificates depend", n)
		if n == 1 {
			count = "1 unexpired certificate depends"
		}
		add("%s on the old generation, the last until %s: replace each (cleatctl renew --force, cert issue --force, or another login), or invalidate them (cleatctl ca rotate --finish --force)",
			count, profile.FormatTime(last))
	} else if len(r.Dependents) > 0 {
		add("every name has new certificates: once all machines use them and the new ca.crt, invalidate the old ones (cleatctl ca rotate --finish --force)")
	}
	return waits
}

// DependentCertificates counts the certificates of one name that become invalid when
// their generation is dropped.
type DependentCertificates struct {
	Name     string
	Count    int
	Renewed  int       // how many of them their holders have renewed
	Reissued int       // new certificates of the name that are no renewals
	NotAfter time.Time // of the last one
}

// dependentCertificates returns the valid certificates of the old generation, sorted
// by name, with the reissued and then the renewed names last. Members' certificates
// are not included, since members renew and confirm theirs.
func (a *Authority) dependentCertificates(ctx context.Context, i *issuer, renewed renewals) ([]DependentCertificates, error) {
	now := a.config.ConfirmedTime(time.Now())
	valid, err := a.ListIssued(ctx, func(c IssuedCertificate) bool { return c.Revoked == nil && !now.After(c.NotAfter) && c.Profile != Peer })
	if err != nil {
		return nil, err
	}
	old, current := map[string][]*x509.Certificate{}, map[string][]*x509.Certificate{}
	for _, c := range valid {
		leaf, name := c.Certificate, cmp.Or(c.Name(), c.SerialNumber.String())
		switch {
		case bytes.Equal(leaf.AuthorityKeyId, i.generations[1].intermediate.SubjectKeyId):
			old[name] = append(old[name], leaf)
		case bytes.Equal(leaf.AuthorityKeyId, i.intermediate.SubjectKeyId):
			current[name] = append(current[name], leaf)
		}
	}
	var out []DependentCertificates
	for name, certs := range old {
		out = append(out, renewed.count(name, certs, current[name], i.record.Rotation.Reverting))
	}
	slices.SortFunc(out, func(x, y DependentCertificates) int {
		return cmp.Or(x.Renewed/x.Count-y.Renewed/y.Count, min(x.Reissued, 1)-min(y.Reissued, 1), cmp.Compare(x.Name, y.Name))
	})
	return out, nil
}
