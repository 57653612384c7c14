// SPDX-License-Identifier: Apache-2.0

package revocation

import "testing"

func FuzzParseExactSerial(f *testing.F) {
	for _, seed := range []string{"1000", "0x1A", "0A:1B", "ada", "0", "0x", "-1"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if serial := parseExactSerial(text); serial != nil && parseExactSerial(serial.String()).Cmp(serial) != 0 {
			t.Errorf("%q is %v, which is read differently", text, serial)
		}
	})
}
