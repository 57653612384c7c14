// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"errors"
	"testing"
)

var someLimits = Limits{
	Rates:  []Rate{{Role: "a", Writes: 5}, {Role: "b", Writes: 1, Bytes: 1 << 40}},
	Quotas: []Quota{{Prefix: "/a/", Bytes: 1}, {Prefix: "\xff\x00", Bytes: 1 << 50}},
}

func TestLimits_StayThroughChangesAndGoWithTheirRole(t *testing.T) {
	d := disk{}
	Content{
		Users: []User{{Name: rootName, Roles: []string{rootName}}}, Roles: []Role{{Name: "a"}, {Name: "b"}}, Limits: someLimits,
	}.Write(d)
	r, err := Load(d)
	for _, change := range []func() (*Rules, error){
		func() (*Rules, error) { return r.Enable(d) },
		func() (*Rules, error) { return r.AddRole(d, "c") },
		func() (*Rules, error) { return r.DeleteRole(d, "a") },
	} {
		if err != nil {
			t.Fatal(err)
		}
		r, err = change()
	}
	loaded, loadErr := Load(d)
	if err := errors.Join(err, loadErr); err != nil {
		t.Fatal(err)
	}
	want := Limits{Rates: someLimits.Rates[1:], Quotas: someLimits.Quotas}
	if !r.Limits.Equal(want) || !loaded.Content().Limits.Equal(want) {
		t.Errorf("got %v, and %v from the records", r.Limits, loaded.Limits)
	}
}

func TestLimits_InvalidOnesAreRefused(t *testing.T) {
	for name, l := range map[string]Limits{
		"a rate without a role":    {Rates: []Rate{{Writes: 1}}},
		"a rate without a limit":   {Rates: []Rate{{Role: "a"}}},
		"a negative rate":          {Rates: []Rate{{Role: "a", Writes: 1, Bytes: -1}}},
		"a role twice":             {Rates: []Rate{{Role: "a", Writes: 1}, {Role: "a", Writes: 2}}},
		"a quota without a prefix": {Quotas: []Quota{{Bytes: 1}}},
		"a quota of zero":          {Quotas: []Quota{{Prefix: "a"}}},
		"unsorted quotas":          {Quotas: []Quota{{"b", 1}, {"a", 1}}},
	} {
		if _, err := DecodeLimits(l.Encode()); !errors.Is(l.Check(), ErrLimits) || !errors.Is(err, ErrRecord) {
			t.Errorf("%s: %v, and %v from its record", name, l.Check(), err)
		}
	}
}
