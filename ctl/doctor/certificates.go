// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
)

// certificates checks the files in the directory pki. The members themselves
// report when their certificates expire.
func (e *examination) certificates() {
	if e.dataDir == "" {
		e.add(Skipped, "certificates", "", "the data directory is unknown")
		return
	}
	dir := filepath.Join(e.dataDir, "pki")
	files, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) && e.Status == nil {
		e.add(OK, "certificates", "", "there are none yet; cleatctl init or a join creates them")
		return
	}
	if err != nil {
		e.noPermission("certificates", err)
		return
	}
	before := len(e.Findings)
	for _, f := range files {
		path := filepath.Join(dir, f.Name())
		if info, err := f.Info(); err == nil && e.volume.exposes(info) {
			e.add(Fault, "certificates",
				"chmod 0600 "+path+"; if someone may have read it, start a new cluster from a snapshot",
				"other users can read %s (mode %04o)", path, info.Mode().Perm())
		}
	}
	// A running member knows whether it has the key from systemd.
	_, err = os.Stat(filepath.Join(dir, "cluster.key"))
	if err != nil && e.Status.GetClusterKey() == nil && !e.hasKeyCredential() {
		e.add(Fault, "certificates",
			"restore it from another member or an export (cleatctl ca unlock FILE), unless it is a systemd credential",
			"%s: %v", dir, err)
	}
	leaf, err := verifyMember(dir, time.Now())
	if errors.Is(err, fs.ErrPermission) {
		e.noPermission("certificates", err)
		return
	}
	var invalid x509.CertificateInvalidError
	if errors.As(err, &invalid) && invalid.Reason == x509.Expired {
		e.add(Fault, "certificates", "check the clock; a running member replaces its own certificate, "+
			"and cleatctl ca rotate --root replaces the CA", "%s: %v", dir, err)
	} else if err != nil {
		e.add(Fault, "certificates", "restart the member, which issues itself a new certificate "+
			"if cluster.key and ca.json are intact; otherwise let it join again", "%s: %v", dir, err)
	}
	if len(e.Findings) == before {
		e.add(OK, "certificates", "",
			"the member's key and certificate are valid until %s and not readable by other users",
			leaf.NotAfter.Format(time.RFC3339))
	}
}

func verifyMember(dir string, now time.Time) (*x509.Certificate, error) {
	text, err := os.ReadFile(filepath.Join(dir, "member.pem"))
	if err != nil {
		return nil, err
	}
	text, err = certificate.Check(text)
	if err != nil {
		return nil, fmt.Errorf("member.pem: %w", err)
	}
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		return nil, fmt.Errorf("member.pem: %w", err)
	}
	raw, err := os.ReadFile(filepath.Join(dir, "ca.json"))
	if err != nil {
		return nil, err
	}
	roots, intermediates, err := parseCA(raw)
	if err != nil {
		return nil, fmt.Errorf("ca.json: %w", err)
	}
	_, err = pair.Leaf.Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, CurrentTime: now,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	return pair.Leaf, err
}

// parseCA reads the CA's certificates. During a rotation there are two
// generations.
func parseCA(raw []byte) (roots, intermediates *x509.CertPool, err error) {
	type generation struct {
		Root, Intermediate []byte
		Between            [][]byte
	}
	var ca struct {
		generation
		Rotation struct{ Other generation }
	}
	if err := json.Unmarshal(raw, &ca); err != nil {
		return nil, nil, err
	}
	roots, intermediates = x509.NewCertPool(), x509.NewCertPool()
	for _, g := range []generation{ca.generation, ca.Rotation.Other} {
		if g.Root == nil {
			continue
		}
		root, err := x509.ParseCertificate(g.Root)
		if err != nil {
			return nil, nil, err
		}
		roots.AddCert(root)
		for _, der := range append([][]byte{g.Intermediate}, g.Between...) {
			c, err := x509.ParseCertificate(der)
			if err != nil {
				return nil, nil, err
			}
			intermediates.AddCert(c)
		}
	}
	return roots, intermediates, nil
}

func (e *examination) exportedKey() {
	key := e.Status.GetClusterKey()
	isReported := slices.ContainsFunc(e.Findings, func(f Finding) bool { return f.Check == "cluster key" })
	switch {
	case key == nil: // the member is down
	case key.GetExported():
		e.add(OK, "cluster key", "", "cluster key %s was exported", key.GetId())
	case !isReported: // cleatd reports it only in a cluster that makes backups
		e.add(Warning, "cluster key", "cleatctl ca key export FILE; keep FILE and its passphrase apart from the backups",
			"cluster key %s was never exported: if all members are lost, a backup is restored with a new CA, "+
				"and every client needs a new certificate", key.GetId())
	}
}
