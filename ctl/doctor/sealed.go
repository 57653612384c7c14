// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// The files from which the unit loads the cluster key. cleatctl ca key seal writes the first.
const (
	sealedKeyFile = "/etc/credstore.encrypted/cleatd.cluster.key"
	plainKeyFile  = "/etc/credstore/cleatd.cluster.key"
)

func (e *examination) hasKeyCredential() bool {
	return slices.ContainsFunc([]string{sealedKeyFile, plainKeyFile}, func(file string) bool {
		_, err := os.Stat(filepath.Join(e.root, file))
		return err == nil
	})
}

// sealedKey checks that systemd can decrypt the cluster key, now and after an update of Secure Boot's
// lists. Otherwise the unit fails before cleatd runs, so cleatd cannot report it.
func (e *examination) sealedKey(ctx context.Context) {
	const check, sealAgain = "sealed key", "run cleatctl ca key seal, which restarts the member, on one member at a time"
	path := filepath.Join(e.root, sealedKeyFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	if err != nil {
		e.noPermission(check, err)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, max(e.Timeout, decryptTimeout))
	defer cancel()
	var stderr strings.Builder
	decrypt := exec.CommandContext(ctx, "systemd-creds", "decrypt", "--name=cluster.key", path, "-")
	decrypt.Stderr = &stderr // the key goes to the null device
	err = decrypt.Run()
	said := strings.Join(strings.Fields(stderr.String()), " ")
	switch {
	case err != nil && decrypt.ProcessState.ExitCode() < 0: // it has not started, or was killed
		e.add(Skipped, check, "", "systemd-creds decrypt: %v", err)
	case err != nil && e.Status != nil:
		e.add(Fault, check, sealAgain, "systemd cannot decrypt %s, so the member's next start will fail (%s)", sealedKeyFile, said)
	case err != nil:
		e.add(Fault, check, "move the file away and start the member, which then serves with its CA locked; "+
			"then run cleatctl ca unlock FILE and cleatctl ca key seal (docs/operate/cluster-key.md)",
			"systemd cannot decrypt %s, so %s fails with status %s (%s)", sealedKeyFile, serviceUnit, exitCredentials, said)
	case isBoundToSecureBoot(text):
		e.add(Warning, check, sealAgain,
			"%s is bound to PCR 7, so the member will not start after an update of Secure Boot's lists", sealedKeyFile)
	default:
		e.add(OK, check, "", "systemd can decrypt %s", sealedKeyFile)
	}
}

// decryptTimeout suffices for a slow TPM, which needs many seconds to derive its key.
const decryptTimeout = time.Minute

// tpmKinds identify the system credentials whose key comes from a TPM: alone or with the host's
// secret, and each without or with a signed policy.
var tpmKinds = []string{
	"0c7cc07b117645919c4b0bea08bc20fe", "93a894094874449090caf2fc93cab553",
	"faf7eb9341e3412ca1a436f95a29362f", "af4950a849134eb1a73846304ff30c05",
}

// isBoundToSecureBoot reads the header of an encrypted credential, because systemd-creds has no
// command that shows it. An unknown format gives false. The file is in base64, and its numbers
// are little-endian:
//
//	 0  the kind, 16 bytes
//	16  the sizes of the key, a block, the IV and the tag, 4 bytes each
//	32  the IV, padded to a multiple of 8 bytes
//	    with a TPM: the mask of the PCRs, 8 bytes
func isBoundToSecureBoot(text []byte) bool {
	const secureBootPCR = 7
	raw, err := base64.StdEncoding.DecodeString(string(text))
	if err != nil || len(raw) < 32 || !slices.Contains(tpmKinds, hex.EncodeToString(raw[:16])) {
		return false
	}
	mask := 32 + (uint64(binary.LittleEndian.Uint32(raw[24:]))+7)&^7
	return mask < uint64(len(raw)) && raw[mask]&(1<<secureBootPCR) != 0
}
