// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/smallstep/certificates/acme"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// An order is one record with its authorizations and challenges. It is created by
// one commit, and any member changes it by compare-and-swap:
//
//	pki/acme_orders:          <order>  ->  orderRecord, in JSON
//	pki/acme_account_orders:  <account> "/" <order>  ->  its expiry, RFC 3339; empty from earlier versions
//
// The n-th authorization of an order has the id <order>-<n>, and its m-th challenge
// <order>-<n>-<m>. An unfinished order expires after an hour. Its record is deleted
// a day later.
const (
	ordersBucket        = "pki/acme_orders"
	accountOrdersBucket = "pki/acme_account_orders"
	orderFormat         = 1

	orderTTL       = time.Hour
	orderRetention = 24 * time.Hour
	maxOrders      = 300 // of one account in an hour
	maxNames       = 100 // of one order
)

type orderRecord struct {
	Format         int                   `json:"format"`
	Account        string                `json:"account"`
	Provisioner    string                `json:"provisioner"`
	Status         acme.Status           `json:"status"`
	Identifiers    []acme.Identifier     `json:"identifiers"`
	NotBefore      time.Time             `json:"not_before"`
	NotAfter       time.Time             `json:"not_after"`
	Expires        time.Time             `json:"expires"`
	Certificate    string                `json:"certificate,omitempty"`
	Error          *acme.Error           `json:"error,omitempty"`
	Authorizations []authorizationRecord `json:"authorizations"`
}

type authorizationRecord struct {
	Identifier  acme.Identifier   `json:"identifier"`
	Status      acme.Status       `json:"status"`
	Token       string            `json:"token"`
	Fingerprint string            `json:"fingerprint,omitempty"`
	Error       *acme.Error       `json:"error,omitempty"`
	Challenges  []challengeRecord `json:"challenges"`
}

type challengeRecord struct {
	Type      acme.ChallengeType `json:"type"`
	Status    acme.Status        `json:"status"`
	Token     string             `json:"token"`
	Validated string             `json:"validated,omitempty"`
	Error     *acme.Error        `json:"error,omitempty"`
}

// acmeDatabase implements smallstep's ACME database for one request.
type acmeDatabase struct {
	noExternalAccounts
	authority *pki.Authority
	embedded  *pki.StepAuthority
	ledger    pki.Ledger
	names     Names
	remote    string // the client's address
	reading   bool   // the request only reads: it must not begin a validation

	draft []authorizationRecord // authorizations of the order that this request creates
	order string                // id of that order; "" until the first challenge
}

var _ acme.DB = (*acmeDatabase)(nil)

func (s *Server) acmeDatabase() *acmeDatabase {
	return &acmeDatabase{authority: s.authority, embedded: s.embedded, ledger: s.authority.Ledger(), names: s.currentPolicy().Names}
}

// CreateChallenge sets the id of a challenge. CreateOrder writes it.
func (t *acmeDatabase) CreateChallenge(_ context.Context, ch *acme.Challenge) error {
	if t.order == "" {
		t.order = rand.Text()
	}
	ch.ID = fmt.Sprintf("%s-%d-0", t.order, len(t.draft))
	return nil
}

// CreateAuthorization refuses names that the policy does not allow. CreateOrder
// writes the authorization.
func (t *acmeDatabase) CreateAuthorization(_ context.Context, az *acme.Authorization) error {
	switch {
	case az.Wildcard:
		return acme.NewDetailedError(acme.ErrorRejectedIdentifierType, "*.%s: wildcards need dns-01, which this CA does not support", az.Identifier.Value)
	case !t.names.allowed(az.Identifier.Value):
		return acme.NewDetailedError(acme.ErrorRejectedIdentifierType, "the setting acme-names of this member does not allow %q", az.Identifier.Value)
	case len(t.draft) >= maxNames:
		return acme.NewDetailedError(acme.ErrorRejectedIdentifierType, "an order has at most %d names", maxNames)
	case len(az.Challenges) != 1:
		return acme.NewDetailedError(acme.ErrorRejectedIdentifierType, "identifiers of type %s cannot be validated, such as %q", az.Identifier.Type, az.Identifier.Value)
	}
	az.ID = fmt.Sprintf("%s-%d", t.order, len(t.draft))
	ch := az.Challenges[0]
	t.draft = append(t.draft, authorizationRecord{
		Identifier: az.Identifier, Status: az.Status, Token: az.Token,
		Challenges: []challengeRecord{{Type: ch.Type, Status: ch.Status, Token: ch.Token}},
	})
	return nil
}

func (t *acmeDatabase) checkMemberNames(ctx context.Context, ids []acme.Identifier) error {
	members, err := t.authority.MemberNames(ctx)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if err := members.Check(id.Value); err != nil {
			return acme.NewDetailedError(acme.ErrorRejectedIdentifierType, "%v", err)
		}
	}
	return nil
}

// CreateOrder writes the order with its authorizations and challenges.
func (t *acmeDatabase) CreateOrder(ctx context.Context, o *acme.Order) error {
	for _, at := range []time.Time{o.NotBefore, o.NotAfter} { // the client chose them, and ledger.Encode would panic
		if _, err := at.MarshalJSON(); err != nil {
			return acme.NewDetailedError(acme.ErrorMalformedType, "the certificate cannot begin or end at %s: correct notBefore and notAfter", at.Format(time.RFC3339))
		}
	}
	now := time.Now().UTC().Truncate(time.Second)
	recent, err := t.recentOrders(ctx, o.AccountID)
	if err != nil {
		return err
	}
	if len(recent) >= maxOrders {
		return acme.NewDetailedError(acme.ErrorRateLimitedType, "the account has created %d orders in the last %v, which is the limit", len(recent), orderTTL)
	}
	if err := t.checkMemberNames(ctx, o.Identifiers); err != nil {
		return err
	}
	o.ID, o.ExpiresAt = t.order, now.Add(orderTTL)
	record := orderRecord{
		Format: orderFormat, Account: o.AccountID, Provisioner: o.ProvisionerID, Status: o.Status, Identifiers: o.Identifiers,
		NotBefore: o.NotBefore, NotAfter: o.NotAfter, Expires: o.ExpiresAt, Authorizations: t.draft,
	}
	op := record.op(o.ID, nil)
	_, err = t.ledger.Commit(ctx, []pki.Op{op, {
		Bucket: accountOrdersBucket, Key: []byte(o.AccountID + "/" + o.ID), Value: []byte(o.ExpiresAt.Format(time.RFC3339)), Expires: o.ExpiresAt,
	}})
	return err
}

// recentOrders returns the ids of the orders that an account has created in the last
// orderTTL.
func (t *acmeDatabase) recentOrders(ctx context.Context, account string) ([]string, error) {
	items, err := t.ledger.List(ctx, accountOrdersBucket, []byte(account+"/"))
	if err != nil {
		return nil, err
	}
	var ids []string
	for _, item := range items {
		id := strings.TrimPrefix(string(item.Key), account+"/")
		expires, err := time.Parse(time.RFC3339, string(item.Value))
		if err != nil {
			r, _, _ := t.readOrder(ctx, id) // an order that cannot be read does not count
			expires = r.Expires
		}
		if left := time.Until(expires); left > 0 && left <= orderTTL+certificate.MaxClockDifference {
			ids = append(ids, id)
		}
	}
	return ids, nil
}

func (r orderRecord) op(id string, old []byte) pki.Op {
	op := ledger.Swap(ordersBucket, []byte(id), old, ledger.Encode(r))
	op.Expires = r.Expires.Add(orderRetention)
	return op
}

func (t *acmeDatabase) readOrder(ctx context.Context, id string) (orderRecord, []byte, error) {
	var r orderRecord
	raw, err := t.ledger.Get(ctx, ordersBucket, []byte(id))
	if err != nil {
		return r, nil, err
	}
	if raw == nil {
		return r, nil, malformed("there is no order %q, or it expired more than a day ago", id)
	}
	err = ledger.Decode("order "+id, raw, &r, &r.Format, orderFormat)
	return r, raw, err
}

// updateOrder changes an order by compare-and-swap, and retries while others change
// it. That terminates, since each change is a step of the order.
func (t *acmeDatabase) updateOrder(ctx context.Context, id string, change func(*orderRecord) error) error {
	for {
		r, old, err := t.readOrder(ctx, id)
		if err != nil {
			return err
		}
		provedBefore := r.provedNames()
		if err := change(&r); err != nil {
			return err
		}
		op := r.op(id, old)
		if bytes.Equal(op.Value, old) {
			return nil
		}
		ops := []pki.Op{op}
		for _, name := range r.provedNames() {
			if !slices.Contains(provedBefore, name) {
				ops = append(ops, pki.IndexOrder(name, id, r.Expires))
			}
		}
		if done, err := t.ledger.Commit(ctx, ops); err != nil || done {
			return err
		}
	}
}

// provedNames returns the names whose challenges are valid, spelled as in a certificate.
func (r orderRecord) provedNames() (names []string) {
	for _, a := range r.Authorizations {
		if slices.ContainsFunc(a.Challenges, func(c challengeRecord) bool { return c.Status == acme.StatusValid }) {
			names = append(names, strings.ToLower(a.Identifier.Value))
		}
	}
	return names
}

// GetOrder returns an order.
func (t *acmeDatabase) GetOrder(ctx context.Context, id string) (*acme.Order, error) {
	r, _, err := t.readOrder(ctx, id)
	if err != nil {
		return nil, err
	}
	o := &acme.Order{
		ID: id, AccountID: r.Account, ProvisionerID: r.Provisioner, Status: r.Status, Identifiers: r.Identifiers,
		NotBefore: r.NotBefore, NotAfter: r.NotAfter, ExpiresAt: r.Expires, CertificateID: r.Certificate, Error: r.Error,
	}
	for n := range r.Authorizations {
		o.AuthorizationIDs = append(o.AuthorizationIDs, fmt.Sprintf("%s-%d", id, n))
	}
	return o, nil
}

// UpdateOrder saves the status of an order. If CreateCertificate has completed the
// order meanwhile, it updates o instead.
func (t *acmeDatabase) UpdateOrder(ctx context.Context, o *acme.Order) error {
	return t.updateOrder(ctx, o.ID, func(r *orderRecord) error {
		if r.Status == acme.StatusValid {
			o.Status, o.Error, o.CertificateID = r.Status, r.Error, r.Certificate
			return nil
		}
		r.Status, r.Error = o.Status, o.Error
		return nil
	})
}

// GetOrdersByAccountID returns the account's pending orders.
func (t *acmeDatabase) GetOrdersByAccountID(ctx context.Context, account string) ([]string, error) {
	recent, err := t.recentOrders(ctx, account)
	if err != nil {
		return nil, err
	}
	ids := []string{}
	for _, id := range recent {
		if r, _, err := t.readOrder(ctx, id); err == nil && r.Status == acme.StatusPending {
			ids = append(ids, id)
		}
	}
	return ids, nil
}

// parseID splits the id of an authorization (depth 1) or a challenge (depth 2).
func parseID(id string, depth int) (order string, n int, err error) {
	fields := strings.Split(id, "-")
	if len(fields) != depth+1 {
		return "", 0, malformed("there is no %q", id)
	}
	n, err = strconv.Atoi(fields[1])
	if err != nil || n < 0 {
		return "", 0, malformed("there is no %q", id)
	}
	return fields[0], n, nil
}

func (r *orderRecord) authorization(id string, n int) (*authorizationRecord, error) {
	if n >= len(r.Authorizations) {
		return nil, malformed("there is no %q", id)
	}
	return &r.Authorizations[n], nil
}
