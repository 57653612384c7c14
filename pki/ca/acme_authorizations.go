// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"errors"
	"fmt"

	"github.com/smallstep/certificates/acme"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
)

// GetAuthorization returns an authorization with its challenges.
func (t *acmeDatabase) GetAuthorization(ctx context.Context, id string) (*acme.Authorization, error) {
	order, n, err := parseID(id, 1)
	if err != nil {
		return nil, err
	}
	r, _, err := t.readOrder(ctx, order)
	if err != nil {
		return nil, err
	}
	a, err := r.authorization(id, n)
	if err != nil {
		return nil, err
	}
	return &acme.Authorization{
		ID: id, AccountID: r.Account, Identifier: a.Identifier, Status: a.Status, ExpiresAt: r.Expires,
		Token: a.Token, Fingerprint: a.Fingerprint, Error: a.Error,
		Challenges: []*acme.Challenge{r.toChallenge(id+"-0", a)},
	}, nil
}

func (r *orderRecord) toChallenge(id string, a *authorizationRecord) *acme.Challenge {
	c := a.Challenges[0]
	return &acme.Challenge{
		ID: id, AccountID: r.Account, Type: c.Type, Status: c.Status, Token: c.Token,
		Value: a.Identifier.Value, ValidatedAt: c.Validated, Error: c.Error,
	}
}

// UpdateAuthorization saves the result of an authorization.
func (t *acmeDatabase) UpdateAuthorization(ctx context.Context, az *acme.Authorization) error {
	order, n, err := parseID(az.ID, 1)
	if err != nil {
		return err
	}
	return t.updateOrder(ctx, order, func(r *orderRecord) error {
		a, err := r.authorization(az.ID, n)
		if err != nil {
			return err
		}
		a.Status, a.Fingerprint, a.Error = az.Status, az.Fingerprint, az.Error
		return nil
	})
}

// GetAuthorizationsByAccountID is in smallstep's interface, but no handler calls it.
func (*acmeDatabase) GetAuthorizationsByAccountID(context.Context, string) ([]*acme.Authorization, error) {
	return nil, errors.ErrUnsupported
}

// GetChallenge returns a challenge if it belongs to the authorization.
func (t *acmeDatabase) GetChallenge(ctx context.Context, id, authorization string) (*acme.Challenge, error) {
	order, n, err := parseID(id, 2)
	if err != nil {
		return nil, err
	}
	if id != authorization+"-0" {
		return nil, malformed("authorization %q has no challenge %q", authorization, id)
	}
	r, _, err := t.readOrder(ctx, order)
	if err != nil {
		return nil, err
	}
	a, err := r.authorization(id, n)
	if err != nil {
		return nil, err
	}
	return r.toChallenge(id, a), nil
}

// UpdateChallenge saves the result of a validation. It is final, for the authorization
// and the order, too: clients wait until the status changes, and then begin a new
// order. Nothing is saved if the validation did not take place.
func (t *acmeDatabase) UpdateChallenge(ctx context.Context, ch *acme.Challenge) error {
	order, n, err := parseID(ch.ID, 2)
	if err != nil {
		return err
	}
	if t.reading {
		ch.Error = nil
		return nil
	}
	if ch.Error != nil {
		if err := ctx.Err(); err != nil { // the client is gone, or this member stops
			return err
		}
		if ch.Error.Type == acmeProblems+"rateLimited" {
			return ch.Error
		}
		if ch.Status == acme.StatusInvalid { // smallstep has compared the key authorization
			ch.Error = newProblem("incorrectResponse", fmt.Errorf("http://%s/.well-known/acme-challenge/%s has the key authorization of another account or order", ch.Value, ch.Token))
		}
		ch.Status = acme.StatusInvalid
		t.authority.AuditDenial(ctx, audit.Denial{ // the client gets no error here
			Message: "ACME validation failed", Listener: "ca", Reason: pki.ReasonNotGiven, Remote: t.remote, Err: fmt.Errorf("%s: %w", ch.Value, ch.Error),
		})
	}
	return t.updateOrder(ctx, order, func(r *orderRecord) error {
		a, err := r.authorization(ch.ID, n)
		if err != nil {
			return err
		}
		c := &a.Challenges[0]
		if c.Status != acme.StatusPending { // another member has tried at the same time
			ch.Status, ch.Error, ch.ValidatedAt = c.Status, c.Error, c.Validated
			return nil
		}
		c.Status, c.Error, c.Validated = ch.Status, ch.Error, ch.ValidatedAt
		if ch.Status == acme.StatusInvalid {
			a.Status, a.Error = ch.Status, ch.Error
			r.Status, r.Error = ch.Status, ch.Error
		}
		return nil
	})
}

// noExternalAccounts implements smallstep's external account binding, which is off.
// Handlers use it only if a provisioner requires it.
type noExternalAccounts struct{}

var errNoExternalAccounts = errors.New("ca: external account binding is not supported")

func (noExternalAccounts) CreateExternalAccountKey(context.Context, string, string) (*acme.ExternalAccountKey, error) {
	return nil, errNoExternalAccounts
}

func (noExternalAccounts) GetExternalAccountKey(context.Context, string, string) (*acme.ExternalAccountKey, error) {
	return nil, errNoExternalAccounts
}

func (noExternalAccounts) GetExternalAccountKeys(context.Context, string, string, int) ([]*acme.ExternalAccountKey, string, error) {
	return nil, "", errNoExternalAccounts
}

func (noExternalAccounts) GetExternalAccountKeyByReference(context.Context, string, string) (*acme.ExternalAccountKey, error) {
	return nil, errNoExternalAccounts
}

func (noExternalAccounts) GetExternalAccountKeyByAccountID(context.Context, string, string) (*acme.ExternalAccountKey, error) {
	return nil, errNoExternalAccounts
}

func (noExternalAccounts) DeleteExternalAccountKey(context.Context, string, string) error {
	return errNoExternalAccounts
}

func (noExternalAccounts) UpdateExternalAccountKey(context.Context, string, *acme.ExternalAccountKey) error {
	return errNoExternalAccounts
}
