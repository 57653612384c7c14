// SPDX-License-Identifier: Apache-2.0

package render

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
)

// This file has confd's functions for numbers, lists, files and DNS.

// missing explains the functions of confd that do not exist here.
var missing = map[string]string{
	"datetime": "each rendering would change the file and run its command, so remove it",
	"cget":     noDecryption, "cgets": noDecryption, "cgetv": noDecryption, "cgetvs": noDecryption,
}

const noDecryption = "values are not decrypted, so store the plain value and limit access with a role"

var errZeroDivisor = errors.New("division by zero")

func divide(a, b int) (int, error) {
	if b == 0 {
		return 0, errZeroDivisor
	}
	return a / b, nil
}

func remainder(a, b int) (int, error) {
	if b == 0 {
		return 0, errZeroDivisor
	}
	return a % b, nil
}

// sequence returns the numbers from first to last. It has a limit because last is often a
// value.
func sequence(first, last int) ([]int, error) {
	const limit = 1_000_000
	if last < first {
		return nil, nil
	}
	if uint(last-first) >= limit {
		return nil, fmt.Errorf("seq makes at most %d numbers", limit)
	}
	numbers := make([]int, last-first+1)
	for i := range numbers {
		numbers[i] = first + i
	}
	return numbers, nil
}

func parseInt(text string) (int, error) {
	number, err := strconv.Atoi(strings.TrimRight(text, "\r\n"))
	if err != nil {
		return 0, valueError{text, "is not an integer"}
	}
	return number, nil
}

func parseBool(text string) (bool, error) {
	is, err := strconv.ParseBool(strings.TrimRight(text, "\r\n"))
	if err != nil {
		return false, valueError{text, "is not true, false, 1 or 0"}
	}
	return is, nil
}

// sortedPairs is the only list of pairs that confd reverses.
type sortedPairs []Pair

// As in confd, the sorts and reverse change their argument.

func sortByLength(texts []string) []string {
	slices.SortStableFunc(texts, func(a, b string) int { return len(a) - len(b) })
	return texts
}

func sortByKeyLength(pairs []Pair) sortedPairs {
	slices.SortStableFunc(pairs, func(a, b Pair) int { return len(a.Key) - len(b.Key) })
	return pairs
}

func reverse(list any) (any, error) {
	switch list := list.(type) {
	case []string:
		slices.Reverse(list)
	case sortedPairs:
		slices.Reverse(list)
	default:
		return nil, errors.New("reverse takes a list of texts or the result of sortKVByLength: confd leaves anything else unchanged, so remove reverse to get its result")
	}
	return list, nil
}

func fileExists(path string) (bool, error) {
	_, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// resolver is the part of net.Resolver that templates use.
type resolver interface {
	LookupHost(ctx context.Context, host string) ([]string, error)
	LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error)
}

// addresses returns the sorted IP addresses of a host that contain a separator.
func (v *view) addresses(ctx context.Context, host, separator string) ([]string, error) {
	v.polled = true
	ctx, cancel := context.WithTimeout(ctx, v.timeout)
	defer cancel()
	found, err := v.resolver.LookupHost(ctx, host)
	found = slices.DeleteFunc(found, func(address string) bool { return !strings.Contains(address, separator) })
	slices.Sort(found)
	return found, unlessNotFound(err)
}

// services returns SRV records in confd's order.
func (v *view) services(ctx context.Context, service, proto, name string) ([]*net.SRV, error) {
	v.polled = true
	ctx, cancel := context.WithTimeout(ctx, v.timeout)
	defer cancel()
	_, found, err := v.resolver.LookupSRV(ctx, service, proto, name)
	order := func(r *net.SRV) string { return fmt.Sprintf("%s%d%d%d", r.Target, r.Port, r.Priority, r.Weight) }
	slices.SortFunc(found, func(a, b *net.SRV) int { return cmp.Compare(order(a), order(b)) })
	return found, unlessNotFound(err)
}

// unlessNotFound keeps other errors, for which confd would write a file without servers.
func unlessNotFound(err error) error {
	if failed := (*net.DNSError)(nil); errors.As(err, &failed) && failed.IsNotFound {
		return nil
	}
	return err
}
