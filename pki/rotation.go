// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// A rotation replaces the generation that issues, which is an intermediate and
// usually its root. It is a part of the CA's record: each step is one
// compare-and-swap, reaches every member and survives restarts.
//
//	prepared   the new generation exists; members begin to trust it
//	trusted    every member has confirmed that it trusts both
//	issuing    the new generation issues; members renew their certificates, one
//	           after the other (rotation_leader.go), and clients theirs
//	(none)     no certificate depends on the old generation, which is dropped
//
// At each step, clients that trust the old root or the new one can verify every
// member: the two roots have signed each other, and the chain after a leaf leads to
// both. The leader takes the steps by itself, unless the rotation pauses for an
// administrator. A rotation that is aborted before the new generation has issued
// anything is dropped at once. Afterwards the two generations are swapped, and the
// rotation back completes like any other.

// RotationStep is the progress of a rotation.
type RotationStep string

// The steps of a rotation.
const (
	StepPrepared RotationStep = "prepared"
	StepTrusted  RotationStep = "trusted"
	StepIssuing  RotationStep = "issuing"
)

// RotationKind is what a rotation replaces.
type RotationKind string

// The kinds of rotation.
const (
	RotateRoot         RotationKind = "root"         // root and intermediate
	RotateIntermediate RotationKind = "intermediate" // the intermediate, under the same root
	RotateImport       RotationKind = "import"       // by an intermediate that an external CA signed
)

// rotation is the rotation in the CA's record.
type rotation struct {
	ID        string           `json:"id"`
	Kind      RotationKind     `json:"kind"`
	Step      RotationStep     `json:"step"`
	Since     uint64           `json:"since"`           // the record's version when the step began
	PauseAt   RotationStep     `json:"until,omitempty"` // the step at which it pauses for an administrator
	Reverting bool             `json:"back,omitempty"`  // aborted: it returns to the old generation
	MayRenew  []uint64         `json:"turns,omitempty"` // members that may renew now, in the order in which they were allowed to
	By        string           `json:"by"`
	Begun     time.Time        `json:"begun"`
	Other     generationRecord `json:"other"` // does not issue: before the issuing step the new generation, then the old one
}

var errNoRotation = fmt.Errorf("%w: none is in progress; cleatctl ca rotate --root or --intermediate begins one", ErrRotation)

// ParseRotationStep returns the step with that name. The error is ErrRotationStep.
func ParseRotationStep(name string) (RotationStep, error) {
	switch s := RotationStep(name); s {
	case StepPrepared, StepTrusted, StepIssuing:
		return s, nil
	}
	return "", fmt.Errorf("%w: %q is none of %s, %s, %s", ErrRotationStep, name, StepPrepared, StepTrusted, StepIssuing)
}

// inProgress returns ErrRotationInProgress unless r is nil.
func (r *rotation) inProgress() error {
	if r == nil {
		return nil
	}
	return fmt.Errorf("%w: it replaces the %s, began at %s and is at step %q; let it complete (cleatctl ca status), or abort it first (cleatctl ca rotate --abort)",
		ErrRotationInProgress, r.Kind, profile.FormatTime(r.Begun), r.Step)
}

func newRotation(kind RotationKind, by string, until RotationStep) *rotation {
	id := make([]byte, 8)
	_, _ = rand.Read(id) // never fails: crypto/rand exits the program instead
	return &rotation{
		ID: hex.EncodeToString(id), Kind: kind, Step: StepPrepared, PauseAt: until,
		By: by, Begun: time.Now().UTC().Truncate(time.Second),
	}
}

// swapGenerations makes the other generation issue.
func (r *caRecord) swapGenerations() {
	r.generationRecord, r.Rotation.Other = r.Rotation.Other, r.generationRecord
}

func (r *caRecord) beginStep(s RotationStep) {
	r.Rotation.Step, r.Rotation.Since, r.Rotation.MayRenew = s, r.Version, nil
}

// endRotation drops the other generation.
func (r *caRecord) endRotation() {
	r.Rotation, r.Cross = nil, nil
}

// Rotate begins a rotation of the kind RotateRoot or RotateIntermediate. The leader
// carries it out and pauses at the step until, unless that is "". The error is
// ErrRotationInProgress during another rotation, and ErrRotation if this kind is
// impossible.
func (a *Authority) Rotate(ctx context.Context, kind RotationKind, until RotationStep) error {
	return a.beginRotation(ctx, kind, until, func(old caRecord, key clusterkey.Key) (generationRecord, error) {
		switch kind {
		case RotateRoot:
			return makeGeneration(ctx, a.config.ClusterID, old.nextNumber(), key)
		case RotateIntermediate:
			return makeIntermediate(ctx, a.config.ClusterID, old.generationRecord, key)
		}
		return generationRecord{}, fmt.Errorf("%w: %q is none of %s, %s", ErrRotation, kind, RotateRoot, RotateIntermediate)
	})
}

// beginRotation adds a generation beside the one that issues. The ops are part of
// the same commit.
func (a *Authority) beginRotation(ctx context.Context, kind RotationKind, until RotationStep, successor func(caRecord, clusterkey.Key) (generationRecord, error), ops ...Op) error {
	var id string
	err := a.updateCA(ctx, func(r *caRecord) error {
		if err := r.Rotation.inProgress(); err != nil {
			return err
		}
		key, err := a.keys.Key()
		if err != nil {
			return err
		}
		made, err := successor(*r, key)
		if err != nil {
			return err
		}
		r.Rotation = newRotation(kind, a.config.Name, until)
		r.Rotation.Other, id = made, r.Rotation.ID
		r.beginStep(StepPrepared)
		return r.crossSignRoots(key)
	}, ops...)
	if err != nil {
		return err
	}
	a.Audit(ctx, audit.Event{Kind: audit.Rotate, Message: "CA rotation begun", By: a.config.Name, Detail: fmt.Sprintf("rotation %s of kind %s", id, kind)})
	return nil
}

// Resume continues a paused rotation up to the step until, or to its end if that is
// "". The error is ErrRotation if there is none.
func (a *Authority) Resume(ctx context.Context, until RotationStep) error {
	return a.updateCA(ctx, func(r *caRecord) error {
		if r.Rotation == nil {
			return errNoRotation
		}
		r.Rotation.PauseAt = until
		return nil
	})
}

// Abort aborts a rotation. If the new generation has not issued anything it is
// dropped at once. Otherwise the generations are swapped, and the certificates of
// the new one are replaced again. The error is ErrRotation if there is no rotation,
// or if it was aborted before.
func (a *Authority) Abort(ctx context.Context) error {
	var id string
	err := a.updateCA(ctx, func(r *caRecord) error {
		switch {
		case r.Rotation == nil:
			return errNoRotation
		case r.Rotation.Reverting:
			return fmt.Errorf("%w: it was already aborted and is returning to the old generation; begin another one when it has completed", ErrRotation)
		}
		id = r.Rotation.ID
		if r.Rotation.Step != StepIssuing {
			r.endRotation()
			return nil
		}
		r.swapGenerations()
		r.Rotation.Reverting, r.Rotation.PauseAt = true, ""
		r.beginStep(StepIssuing)
		return nil
	})
	if err == nil {
		a.Audit(ctx, audit.Event{Kind: audit.Rotate, Message: "CA rotation aborted", By: a.config.Name, Detail: "rotation " + id})
	}
	return err
}

// confirmationsBucket has the last confirmation of each member, by its id in
// hexadecimal. The leader of a rotation reads them.
const (
	confirmationsBucket = ledger.Prefix + "ca-seen"
	confirmationFormat  = 1
)

// confirmation says which CA record a member uses. It is sent when the record is
// durable, so that the member never returns to an older one.
type confirmation struct {
	Format  int    `json:"format"`
	Version uint64 `json:"version"` // of the CA's record
	Issuer  string `json:"issuer"`  // of the member's certificate: fingerprint of the intermediate
}

func decodeConfirmation(raw []byte) (c confirmation, err error) {
	err = ledger.Decode("a member's CA confirmation", raw, &c, &c.Format, confirmationFormat)
	return c, err
}

func fingerprint(c *x509.Certificate) string {
	sum := sha256.Sum256(c.Raw)
	return hex.EncodeToString(sum[:])
}

// confirmCA tells the cluster, during a rotation, which CA record this member uses.
func (a *Authority) confirmCA(ctx context.Context) error {
	i := a.ca()
	if i.record.Rotation == nil {
		return nil
	}
	next := confirmation{Format: confirmationFormat, Version: i.record.Version}
	leaf := a.own.identity.Load().certificate.Leaf
	for _, g := range i.generations {
		if g.issued(leaf) {
			next.Issuer = fingerprint(g.intermediate)
		}
	}
	key := []byte(hexid.Padded(a.config.MemberID))
	known, err := a.config.Ledger.Get(ctx, confirmationsBucket, key)
	if err != nil {
		return err
	}
	if last, err := decodeConfirmation(known); err == nil && last.Issuer == next.Issuer && last.Version >= i.record.Rotation.Since {
		return nil // the record has changed, but not the step
	}
	_, err = a.config.Ledger.Commit(ctx, []Op{{Bucket: confirmationsBucket, Key: key, Value: ledger.Encode(next)}})
	return err
}
