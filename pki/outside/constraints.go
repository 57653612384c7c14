// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Package crypto/x509 enforces the name constraints on DNS names, e-mail addresses, URIs and
// IP addresses. It ignores those on directory names, or refuses the whole chain if they are
// critical. The user comes from the subject, which is a directory name, so this file
// enforces them (RFC 5280, 4.2.1.10 and 6.1.3).

var oidNameConstraints = asn1.ObjectIdentifier{2, 5, 29, 30}

// The tags of the forms of a GeneralName.
const (
	tagEmail     = 1
	tagDNS       = 2
	tagDirectory = 4
	tagURI       = 6
	tagIP        = 7
)

// directoryName has one element for each relative distinguished name, in a form in which
// equivalent names are equal.
type directoryName []string

// constraints are the directory name constraints of a CA.
type constraints struct {
	permitted, excluded []directoryName
	unsupported         bool // the CA also constrains a form of name that nothing enforces
}

// checkDirectoryNames returns an error if a subject in a verified chain violates the
// constraints of a CA above it.
func checkDirectoryNames(chain []*x509.Certificate) error {
	for above := 1; above < len(chain); above++ {
		ca := chain[above]
		limits, err := constraintsOf(ca)
		if err != nil {
			return fmt.Errorf("the name constraints of %.128q cannot be read: %w", ca.Subject, err)
		}
		for i, c := range chain[:above] {
			if exempt := i > 0 && isSelfIssued(c); !exempt && !limits.allow(c.RawSubject) {
				return fmt.Errorf("the name constraints of %.128q do not permit the subject %.128q", ca.Subject, c.Subject)
			}
		}
	}
	return nil
}

// forVerification returns a pool of CAs in which crypto/x509 accepts critical directory name
// constraints. The caller must pass each verified chain to checkDirectoryNames.
func forVerification(cas []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, ca := range cas {
		handled := *ca // crypto/tls shares certificates between connections
		if limits, err := constraintsOf(ca); err == nil && !limits.unsupported {
			handled.UnhandledCriticalExtensions = slices.DeleteFunc(slices.Clone(ca.UnhandledCriticalExtensions), oidNameConstraints.Equal)
		}
		pool.AddCert(&handled)
	}
	return pool
}

func constraintsOf(ca *x509.Certificate) (constraints, error) {
	for _, e := range ca.Extensions {
		if e.Id.Equal(oidNameConstraints) {
			return parseConstraints(e.Value)
		}
	}
	return constraints{}, nil
}

func parseConstraints(der []byte) (c constraints, err error) {
	type subtree struct{ Base asn1.RawValue }
	var trees struct {
		Permitted []subtree `asn1:"optional,tag:0"`
		Excluded  []subtree `asn1:"optional,tag:1"`
	}
	if _, err := asn1.Unmarshal(der, &trees); err != nil {
		return c, err
	}
	for i, tree := range slices.Concat(trees.Permitted, trees.Excluded) {
		if tree.Base.Class != asn1.ClassContextSpecific {
			return c, errors.New("a subtree has no name")
		}
		if tree.Base.Tag != tagDirectory {
			c.unsupported = c.unsupported || !slices.Contains([]int{tagEmail, tagDNS, tagURI, tagIP}, tree.Base.Tag)
			continue
		}
		name, err := parseDirectoryName(tree.Base.Bytes)
		if err != nil {
			return c, err
		}
		if i < len(trees.Permitted) {
			c.permitted = append(c.permitted, name)
		} else {
			c.excluded = append(c.excluded, name)
		}
	}
	return c, nil
}

// allow reports whether a subject is within the constraints. They do not apply to an empty one.
func (c constraints) allow(subject []byte) bool {
	if len(c.permitted)+len(c.excluded) == 0 {
		return true
	}
	name, err := parseDirectoryName(subject)
	if err != nil {
		return false
	}
	if len(name) == 0 {
		return true
	}
	return (len(c.permitted) == 0 || slices.ContainsFunc(c.permitted, name.within)) && !slices.ContainsFunc(c.excluded, name.within)
}

// parseDirectoryName ignores the type of a string, its case, and repeated spaces (RFC 5280, 7.1).
func parseDirectoryName(der []byte) (directoryName, error) {
	var sequence pkix.RDNSequence
	if _, err := asn1.Unmarshal(der, &sequence); err != nil {
		return nil, err
	}
	var name directoryName
	for _, set := range sequence {
		var attributes []string
		for _, a := range set {
			if a.Value == nil {
				return nil, fmt.Errorf("attribute %s has an unsupported type", a.Type)
			}
			value := strings.Join(strings.Fields(strings.ToLower(fmt.Sprint(a.Value))), " ")
			attributes = append(attributes, fmt.Sprintf("%s=%q", a.Type, value))
		}
		slices.Sort(attributes)
		name = append(name, strings.Join(attributes, "+"))
	}
	return name, nil
}

func (n directoryName) within(subtree directoryName) bool {
	return len(n) >= len(subtree) && slices.Equal(n[:len(subtree)], subtree)
}

func isSelfIssued(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, c.RawIssuer) }
