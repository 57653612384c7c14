// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/x509/pkix"
	"encoding/asn1"
	"testing"

	"github.com/cleatd/cleat/test/support/testca"
)

func directory(t testing.TB, name pkix.Name) asn1.RawValue {
	der, err := asn1.Marshal(name.ToRDNSequence())
	if err != nil {
		t.Fatal(err)
	}
	return asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: tagDirectory, IsCompound: true, Bytes: der}
}

// nameConstraints returns the extension with one excluded name, and the permitted ones.
func nameConstraints(t testing.TB, critical bool, excluded asn1.RawValue, permitted ...asn1.RawValue) pkix.Extension {
	type subtree struct{ Base asn1.RawValue }
	var trees struct {
		Permitted []subtree `asn1:"optional,tag:0"`
		Excluded  []subtree `asn1:"optional,tag:1"`
	}
	trees.Excluded = []subtree{{excluded}}
	for _, name := range permitted {
		trees.Permitted = append(trees.Permitted, subtree{name})
	}
	der, err := asn1.Marshal(trees)
	if err != nil {
		t.Fatal(err)
	}
	return pkix.Extension{Id: oidNameConstraints, Critical: critical, Value: der}
}

func with(e pkix.Extension) testca.Change {
	return func(c *testca.Cert) { c.ExtraExtensions = []pkix.Extension{e} }
}

func of(organization string) testca.Change {
	return func(c *testca.Cert) { c.Subject.Organization = []string{organization} }
}

func TestConstraints_LimitTheSubject(t *testing.T) {
	team, admin := pkix.Name{Organization: []string{"The Team"}}, pkix.Name{Organization: []string{"The Team"}, CommonName: "admin"}
	domain := asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: tagURI, Bytes: []byte("example.org")}
	for _, critical := range []bool{false, true} {
		limits := with(nameConstraints(t, critical, directory(t, admin), directory(t, team), domain))
		root, limitedRoot := testca.Root(t, "ca"), testca.Root(t, "limited", limits)
		p := open(t, Config{CAFiles: []string{file(t, testca.PEM(root, limitedRoot))}})
		for _, ca := range []*testca.Cert{root.Intermediate(t, "team", limits), limitedRoot} {
			for name, c := range map[string]struct {
				cert *testca.Cert
				want string
			}{
				"permitted":                  {ca.Client(t, "app", of("The Team")), "app"},
				"in another case":            {ca.Client(t, "app", of("the  TEAM")), "app"},
				"empty":                      {ca.Client(t, "spiffe://example.org/a"), ""},
				"below a permitted CA":       {ca.Intermediate(t, "sub", of("The Team")).Client(t, "app", of("The Team")), "app"},
				"of another organization":    {ca.Client(t, "app", of("The Team 2")), "!bad_certificate"},
				"without an organization":    {ca.Client(t, "app"), "!bad_certificate"},
				"excluded":                   {ca.Client(t, "Admin", of("The Team")), "!bad_certificate"},
				"escaping through a CA":      {ca.Intermediate(t, "sub", of("The Team")).Client(t, "app"), "!bad_certificate"},
				"below a CA that is outside": {ca.Intermediate(t, "sub").Client(t, "app", of("The Team")), "!bad_certificate"},
				"beyond another constraint":  {ca.Client(t, "app spiffe://other.test/a", of("The Team")), "!bad_certificate"},
			} {
				if got := verdict(p, c.cert); got != c.want {
					t.Errorf("%s, from %s, critical %v: %q, want %q", name, ca.Subject, critical, got, c.want)
				}
			}
		}
	}
}

func TestConstraints_RefuseACriticalFormThatNothingEnforces(t *testing.T) {
	root, registeredID := testca.Root(t, "ca"), asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: 8, Bytes: []byte{42}}
	ca := root.Intermediate(t, "team", with(nameConstraints(t, true, registeredID)))
	if got := verdict(open(t, Config{CAFiles: []string{file(t, testca.PEM(root))}}), ca.Client(t, "app")); got == "app" {
		t.Error("it is admitted")
	}
}

func FuzzConstraints(f *testing.F) {
	name := directory(f, pkix.Name{CommonName: "admin"})
	f.Add(nameConstraints(f, true, name, name).Value, name.Bytes)
	f.Fuzz(func(t *testing.T, extension, subject []byte) {
		limits, err := parseConstraints(extension)
		name, _ := parseDirectoryName(subject)
		limits.excluded = append(limits.excluded, name)
		if err == nil && len(name) > 0 && limits.allow(subject) {
			t.Errorf("the excluded name %q is allowed", name)
		}
	})
}
