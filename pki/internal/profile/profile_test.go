// SPDX-License-Identifier: Apache-2.0

package profile

import (
	"errors"
	"net/url"
	"slices"
	"testing"
)

func TestHosts_HaveOneCanonicalForm(t *testing.T) {
	got, err := CheckHosts([]string{"Green.", "10.0.0.1", "::ffff:10.0.0.1", "[::1]", "0:0::1", "fe80::1%eth0", "a_b"})
	want := []string{"Green", "10.0.0.1", "::1", "fe80::1", "a_b"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func FuzzHosts(f *testing.F) {
	f.Add("green")
	f.Add("[fe80::1%eth0]")
	f.Add("*.example.org")
	f.Fuzz(func(t *testing.T, host string) {
		got, err := CheckHosts([]string{host})
		if err != nil {
			if !errors.Is(err, ErrName) {
				t.Fatalf("unexpected error %v", err)
			}
			return
		}
		again, err := CheckHosts(got)
		if err != nil || !slices.Equal(got, again) {
			t.Fatalf("%q became %q, which becomes %q, %v", host, got, again, err)
		}
	})
}

func TestMemberURI_MustMatchExactly(t *testing.T) {
	for text, want := range map[string]bool{
		"spiffe://00000000000c1ea7/member/0000000000000001":     true,
		"spiffe://ffffffffffffffff/member/ffffffffffffffff":     true,
		"spiffe://00000000000c1ea7/member/0000000000000000":     false,
		"spiffe://00000000000c1ea7/member/1":                    false,
		"spiffe://c1ea7/member/0000000000000001":                false,
		"spiffe://00000000000C1EA7/member/0000000000000001":     false,
		"spiffe://00000000000c1ea7/member/0000000000000001/":    false,
		"spiffe://00000000000c1ea7/member/0000000000000001?a=b": false,
		"spiffe://00000000000c1ea7/member/0000000000000001#a":   false,
		"spiffe://a@00000000000c1ea7/member/0000000000000001":   false,
		"spiffe://00000000000c1ea7:80/member/0000000000000001":  false,
		"spiffe://00000000000c1ea7/members/0000000000000001":    false,
		"spiffe://00000000000c1ea7/0000000000000001":            false,
		"https://00000000000c1ea7/member/0000000000000001":      false,
		"spiffe://00000000000c1ea7/%6dember/0000000000000001":   false,
		"spiffe://00000000000c1ea7/member/-000000000000001":     false,
	} {
		uri, err := url.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		if _, _, ok := parseMemberURI(uri); ok != want {
			t.Errorf("%s names a member: %v, want %v", text, ok, want)
		}
	}
}
