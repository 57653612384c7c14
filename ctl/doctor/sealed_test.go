// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"encoding/base64"
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/admin"
)

// The beginnings of credentials that systemd 252 has encrypted.
const (
	boundToPCR7  = "k6iUCUh0RJCQyvL8k8q1UyAAAAABAAAADAAAABAAAAD0t+FRz3IAj+2g\nQEcAAAAAgAAAAAAAAAAL\n"
	boundToPCR22 = "k6iUCUh0RJCQyvL8k8q1UyAAAAABAAAADAAAABAAAADfEUbPQmUzX15A\nk58AAAAAAABAAAAAAAAL\n"
	withoutTPM   = "Whxqht+dQJax1aZeCGLxmiAAAAABAAAADAAAABAAAACrxVlg/Xp9VVI9\nqT4AAAAA7vebQv/YdXRS\n"
)

func TestSealedKey_ReportsWhatWouldFailTheUnit(t *testing.T) {
	const decrypts, fails = "echo the key", "echo Policy does not match >&2; exit 1"
	for name, c := range map[string]struct {
		file, program string
		runs          bool
		want          []string
	}{
		"no sealed key":     {"", fails, true, nil},
		"without a TPM":     {withoutTPM, decrypts, true, []string{"ok sealed key"}},
		"bound to PCR 22":   {boundToPCR22, decrypts, true, []string{"ok sealed key"}},
		"bound to PCR 7":    {boundToPCR7, decrypts, true, []string{"warning sealed key: " + sealedKeyFile + " is bound to PCR 7"}},
		"the member runs":   {withoutTPM, fails, true, []string{"next start will fail (Policy does not match): run cleatctl ca key seal"}},
		"the member failed": {boundToPCR7, fails, false, []string{"status 243 (Policy does not match): move the file away"}},
		"no systemd-creds":  {withoutTPM, "", true, []string{"skipped sealed key"}},
	} {
		p := &examination{root: t.TempDir()}
		t.Setenv("PATH", p.root)
		if c.runs {
			p.Status = new(admin.StatusResponse)
		}
		if c.file != "" {
			writeFile(t, filepath.Join(p.root, sealedKeyFile), c.file, 0o600)
		}
		if c.program != "" {
			writeFile(t, filepath.Join(p.root, "systemd-creds"), "#!/bin/sh\n"+c.program+"\n", 0o700)
		}
		p.sealedKey(t.Context())
		p.expect(t, name, c.want...)
	}
}

func FuzzSealedKeyHeader(f *testing.F) {
	raw, err := base64.StdEncoding.DecodeString(boundToPCR7)
	if err != nil {
		f.Fatal(err)
	}
	for size := range raw {
		f.Add(raw[:size])
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		if isBoundToSecureBoot(base64.StdEncoding.AppendEncode(nil, raw)) && len(raw) <= 32 {
			t.Errorf("%x has no mask", raw)
		}
	})
}
