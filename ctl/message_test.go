// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"errors"
	"strings"
	"testing"
)

func TestPrintError_HasNoControlCharactersOrPasswords(t *testing.T) {
	var got strings.Builder
	printError(&got, errors.New("connect to http://me:secret@h: a\x1b[2J\nb"))
	if want := `cleatctl: connect to http://xxxxx@h: a\x1b[2J\nb` + "\n"; got.String() != want {
		t.Errorf("%q, want %q", got.String(), want)
	}
}
