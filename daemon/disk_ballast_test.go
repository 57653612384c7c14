// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"testing"

	"github.com/cleatd/cleat/kv"
)

func TestBallast_StoreOpensWithAMargin(t *testing.T) {
	o := testOptions(t, shortDir(t))
	var margin int64
	o.Config.ReserveBytes, o.faults.kv = fakeReserve, func(o *kv.Options) { margin = o.Space.Margin }
	startMember(t, o)
	if want := int64(fakeReserve / 2 / 4); margin != want { // a quarter of the ballast
		t.Errorf("Pebble compactions leave %d bytes while the store opens, want %d", margin, want)
	}
}
