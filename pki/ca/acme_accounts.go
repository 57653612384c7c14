// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/smallstep/certificates/acme"
	"go.step.sm/crypto/jose"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// The id of an account is the thumbprint of its first key, so that two members cannot
// create two accounts for one key.
//
//	pki/acme_accounts:  <thumbprint>  ->  accountRecord, in JSON
const (
	accountsBucket = "pki/acme_accounts"
	accountFormat  = 1

	// An account expires 400 days after its last certificate, or after its creation:
	// clients do not register again by themselves.
	accountTTL  = 400 * 24 * time.Hour
	maxContacts = 10

	// Unauthenticated clients can create accounts. When maxUnusedAccounts have no certificate, a new
	// one replaces the oldest, which must be older than minUnusedAccountAge.
	maxUnusedAccounts   = 1000
	minUnusedAccountAge = time.Hour
)

type accountRecord struct {
	Format      int              `json:"format"`
	Key         *jose.JSONWebKey `json:"key"`
	Contact     []string         `json:"contact,omitempty"`
	Status      acme.Status      `json:"status"`
	Provisioner string           `json:"provisioner"`
	Used        time.Time        `json:"used,omitzero"` // time of its last certificate
	Made        time.Time        `json:"made"`
}

func (r accountRecord) op(id string, old []byte) pki.Op {
	op := ledger.Swap(accountsBucket, []byte(id), old, ledger.Encode(r))
	op.Expires = r.Made.Add(accountTTL)
	if !r.Used.IsZero() {
		op.Expires = r.Used.Add(accountTTL)
	}
	return op
}

// keyID returns the thumbprint of the current key of the account with this id.
func (r accountRecord) keyID(id string) string { return cmp.Or(r.Key.KeyID, id) }

func (r accountRecord) account(id string) *acme.Account {
	return &acme.Account{ID: id, Key: r.Key, Contact: r.Contact, Status: r.Status, ProvisionerName: r.Provisioner}
}

// CreateAccount creates the account of a key.
func (t *acmeDatabase) CreateAccount(ctx context.Context, acc *acme.Account) error {
	if len(acc.Contact) > maxContacts {
		return malformed("an account has at most %d contacts", maxContacts)
	}
	var err error
	acc.ID, err = acme.KeyToID(acc.Key)
	if err != nil {
		return err
	}
	if err := t.limitUnusedAccounts(ctx); err != nil {
		return err
	}
	record := accountRecord{
		Format: accountFormat, Key: acc.Key, Contact: acc.Contact, Status: acc.Status,
		Provisioner: acc.ProvisionerName, Made: time.Now().UTC().Truncate(time.Second),
	}
	done, err := t.ledger.Commit(ctx, []pki.Op{record.op(acc.ID, nil)})
	if err == nil && !done {
		err = malformed("another request has just registered the key, or its account has replaced it; try again, or use another key")
	}
	return err
}

// limitUnusedAccounts makes room for one more account without a certificate. The
// error has the type rateLimited if all of them are new.
func (t *acmeDatabase) limitUnusedAccounts(ctx context.Context) error {
	items, err := t.ledger.List(ctx, accountsBucket, nil)
	if err != nil || len(items) < maxUnusedAccounts {
		return err
	}
	var oldest pki.Item
	unused, since := 0, time.Now()
	for _, item := range items {
		var r struct{ Used, Made time.Time }
		if err := json.Unmarshal(item.Value, &r); err != nil {
			return fmt.Errorf("decode account %s: %w", item.Key, err)
		}
		if !r.Used.IsZero() {
			continue
		}
		unused++
		if r.Made.Before(since) {
			oldest, since = item, r.Made
		}
	}
	if unused < maxUnusedAccounts {
		return nil
	}
	if time.Since(since) < minUnusedAccountAge {
		return acme.NewDetailedError(acme.ErrorRateLimitedType, "%d accounts without a certificate were created in the last %v, which is the limit; try again later", unused, minUnusedAccountAge)
	}
	// If another request has replaced or used it meanwhile, there is one account more.
	_, err = t.ledger.Commit(ctx, []pki.Op{{Bucket: accountsBucket, Key: oldest.Key, If: pki.Equals, Old: oldest.Value}})
	return err
}

func (t *acmeDatabase) readAccount(ctx context.Context, id string) (accountRecord, []byte, error) {
	var r accountRecord
	raw, err := t.ledger.Get(ctx, accountsBucket, []byte(id))
	if err != nil {
		return r, nil, err
	}
	if raw == nil {
		return r, nil, acme.ErrNotFound
	}
	err = ledger.Decode("account "+id, raw, &r, &r.Format, accountFormat)
	return r, raw, err
}

// GetAccount returns acme.ErrNotFound if there is none. The account has no URL, so
// that a client can continue at another member, under another name.
func (t *acmeDatabase) GetAccount(ctx context.Context, id string) (*acme.Account, error) {
	r, _, err := t.readAccount(ctx, id)
	if err != nil {
		return nil, err
	}
	return r.account(id), nil
}

// GetAccountByKeyID returns the account whose current key has the thumbprint, or acme.ErrNotFound.
func (t *acmeDatabase) GetAccountByKeyID(ctx context.Context, thumbprint string) (*acme.Account, error) {
	r, _, err := t.readAccount(ctx, thumbprint)
	if errors.Is(err, acme.ErrNotFound) || err == nil && r.keyID(thumbprint) != thumbprint {
		return t.findChangedKey(ctx, thumbprint)
	}
	if err != nil {
		return nil, err
	}
	return r.account(thumbprint), nil
}

// UpdateAccount saves the contacts and the status.
func (t *acmeDatabase) UpdateAccount(ctx context.Context, acc *acme.Account) error {
	if len(acc.Contact) > maxContacts {
		return malformed("an account has at most %d contacts", maxContacts)
	}
	for {
		r, old, err := t.readAccount(ctx, acc.ID)
		if err != nil {
			return err
		}
		r.Contact, r.Status = acc.Contact, acc.Status
		if done, err := t.ledger.Commit(ctx, []pki.Op{r.op(acc.ID, old)}); err != nil || done {
			return err
		}
	}
}
