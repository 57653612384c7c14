// SPDX-License-Identifier: Apache-2.0

package rpcerror

import (
	"errors"
	"io"
	"strings"
	"testing"
)

func TestExplain_NamesOnlyAProxyThatIsUsed(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "http://me:secret@proxy.test:3128")
	t.Setenv("NO_PROXY", "direct.test")
	err := ExplainProxy("member.test:2379", io.EOF)
	if want := "a proxy: to connect directly, add member.test to NO_PROXY"; !errors.Is(err, io.EOF) || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("%v, want %q", err, want)
	}
	for _, address := range []string{"direct.test:2379", "127.0.0.1:2379"} {
		if err := ExplainProxy(address, io.EOF); err != io.EOF {
			t.Errorf("%s: %v", address, err)
		}
	}
}

func TestExplain_HidesAPasswordThatIsNotEscaped(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "http://me:1234#5@proxy.test:3128")
	t.Setenv("NO_PROXY", "direct.test")
	if err := ExplainProxy("member.test:2379", io.EOF); err == io.EOF || strings.Contains(err.Error(), "1234") {
		t.Error(err)
	}
}
