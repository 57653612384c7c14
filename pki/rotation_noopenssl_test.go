// SPDX-License-Identifier: Apache-2.0

//go:build !integration

package pki

import (
	"crypto/x509"
	"testing"
)

// opensslVerify does nothing, because only tests with the tag integration may need OpenSSL.
func opensslVerify(*testing.T, string, *x509.Certificate, *x509.Certificate, []*x509.Certificate) {}
