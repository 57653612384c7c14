// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

var (
	sizeWithUnit = regexp.MustCompile(`(?i)^([0-9]+(?:\.[0-9]+)?)\s*([kmgt])(ib?|b)?$`)
	exponents    = map[string]float64{"K": 1, "M": 2, "G": 3, "T": 4}
)

// ParseSize reads a size with a unit. It refuses 2G, which is 2GB to some programs
// and 2GiB to others. Callers try a plain number of bytes first.
func ParseSize(v string) (int64, error) {
	found := sizeWithUnit.FindStringSubmatch(v)
	if found == nil {
		return 0, fmt.Errorf("%q is not a number of bytes, or a size such as 8GB or 512MiB%s", v, WithoutSeparators(v))
	}
	number, prefix, base := found[1], strings.ToUpper(found[2]), 1000.0
	switch strings.ToLower(found[3]) {
	case "":
		return 0, fmt.Errorf("%[1]q may mean two sizes; write %[2]s%[3]sB (powers of 1000) or %[2]s%[3]siB (powers of 1024)", v, number, prefix)
	case "i", "ib":
		base = 1024
	}
	n, err := strconv.ParseFloat(number, 64)
	n = math.Round(n * math.Pow(base, exponents[prefix])) // the product for 4.1MB is just below 4,100,000
	if err != nil || n >= math.MaxInt64 {
		return 0, fmt.Errorf("%s is out of range", v)
	}
	return int64(n), nil
}

// FormatSize returns a positive size exactly: with the unit that gives the smallest whole number,
// or as a plain number.
func FormatSize(bytes int64) string {
	units := []struct {
		name string
		size int64
	}{
		{"TiB", 1 << 40}, {"TB", 1e12}, {"GiB", 1 << 30}, {"GB", 1e9},
		{"MiB", 1 << 20}, {"MB", 1e6}, {"KiB", 1 << 10}, {"KB", 1e3},
	}
	for _, unit := range units {
		if bytes%unit.size == 0 && bytes <= 1<<53 { // ParseSize computes in floating point
			return fmt.Sprint(bytes/unit.size, unit.name)
		}
	}
	return strconv.FormatInt(bytes, 10)
}

// WithoutSeparators advises on a number such as 1,000, which is 1 in some locales. It continues
// a message, and is empty for other text.
func WithoutSeparators(v string) string {
	if strings.Trim(v, "0123456789") == v || strings.Trim(v, "0123456789.,' ") != "" {
		return ""
	}
	return "; write it without separators"
}
