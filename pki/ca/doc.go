// SPDX-License-Identifier: Apache-2.0

// Package ca is the HTTP server of the CA for step-ca's clients and ACME clients. It
// is the only listener that accepts unauthenticated clients, so it limits their
// connections, their request rate and the size of their requests.
//
// The step-ca API has its own handlers here with smallstep's message types:
// smallstep's handlers write before they check, renew certificates that this CA
// never issued, and let any token revoke any certificate. ACME uses smallstep's
// handlers over another database: one record for each order (acme_orders.go), nonces
// that are stored only when they are used (acme_nonces.go), and an expiry for
// everything.
//
// The invariant: package pki decides who gets which certificate, and nothing is
// written to the replicated state before the signature of the request is verified,
// except refusals in the audit log, which are bounded.
//
// Package daemon opens the listener and sets the names that ACME may use; pki issues
// the certificates and provides its ledger.
package ca
