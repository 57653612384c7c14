// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"context"
	"errors"
	"slices"
	"testing"
)

func TestResolveAll_ExpandsNames(t *testing.T) {
	lookup := func(_ context.Context, host string) ([]string, error) {
		if host == "all" {
			return []string{"127.0.0.2", "::1"}, nil
		}
		return nil, errors.New("no such host")
	}
	got := ResolveAll(t.Context(), []string{"all:1", "unknown:2"}, lookup)
	if want := []string{"127.0.0.2:1", "[::1]:1", "unknown:2"}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestAddressInRoute_ParsesTheKernelsTable(t *testing.T) {
	for line, want := range map[string]string{
		"Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask": "",
		"eth0\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0":     "10.0.0.1",
		"eth1\t0002A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0":     "192.168.2.1",
		"lo\t0000007F\t00000000\t0001\t0\t0\t0\t000000FF\t0\t0\t0":       "",
		"": "",
	} {
		if got := addressInRoute(line); got != want {
			t.Errorf("%q is %q, want %q", line, got, want)
		}
	}
}
