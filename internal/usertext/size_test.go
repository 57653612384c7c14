// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"math"
	"strconv"
	"testing"
)

func TestSize_IsFormattedExactly(t *testing.T) {
	for typed, want := range map[string]string{
		"5mb": "5MB", "1024MiB": "1GiB", "1000 MB": "1GB", "4.1MB": "4100KB", "1.5KiB": "1536",
		"512MB": "512MB", "128MB": "128MB", "125MiB": "125MiB", "1000MiB": "1000MiB", "512GB": "512GB",
	} {
		if n, err := ParseSize(typed); err != nil || FormatSize(n) != want {
			t.Errorf("%s is %d, %v, and is written as %s, want %s", typed, n, err, FormatSize(n), want)
		}
	}
}

func FuzzSize(f *testing.F) {
	f.Add("8GB", int64(1<<30))
	f.Add("9999999TiB", int64(math.MaxInt64))
	f.Fuzz(func(t *testing.T, typed string, size int64) {
		if n, err := ParseSize(typed); err == nil && n < 0 {
			t.Errorf("%q is %d", typed, n)
		}
		text := FormatSize(max(size, 1))
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			n, err = ParseSize(text)
		}
		if err != nil || n != max(size, 1) {
			t.Errorf("%d is written as %s, and read as %d, %v", size, text, n, err)
		}
	})
}
