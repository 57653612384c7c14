// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
)

// TestCARotation_SurvivesKillsAtEveryStep kills a member during each step of a
// rotation, and all members after it. The rotation must reach every step by
// itself, certificates of the old and the new CA must be accepted as long as
// both are trusted, and no write may be lost.
func TestCARotation_SurvivesKillsAtEveryStep(t *testing.T) {
	for name, begin := range map[string]func(*cluster) []string{
		"to a new root":       func(*cluster) []string { return []string{"rotate", "--root"} },
		"to a company's root": importCompanyCA,
	} {
		t.Run(name, func(t *testing.T) {
			rng, c := newRand(t), startCluster(t)
			w, stop := c.startWriters()
			defer stop()
			clients := map[string]*tls.Config{"before": c.remote.tls}
			command := begin(c)
			for _, step := range []string{"prepared", "trusted", "issuing"} {
				c.killDuring(rng, append([]string{"ca", command[0], "--no-wait", "--until", step}, command[1:]...)...)
				c.awaitRotationStep(step)
				c.cutPower(t)
				c.awaitRotationStep(step)
				clients[step] = c.members[rng.IntN(3)].IssueCertificate(t, "alice").TLS(t)
				c.checkAccess(clients)
				command = []string{"rotate", "--continue"}
			}
			c.killDuring(rng, "ca", "rotate", "--finish", "--force")
			c.awaitRotationStep("")
			c.cutPower(t)
			c.awaitRotationStep("")
			c.checkAccess(map[string]*tls.Config{"issuing": clients["issuing"], "finished": c.members[rng.IntN(3)].IssueCertificate(t, "alice").TLS(t)})
			if err := c.connect(clients["before"], 0); err == nil {
				t.Error("a certificate of the dropped CA is accepted")
			}
			w.awaitWrites(t, time.Now(), 100)
			stop()
			w.checkAcked(c)
		})
	}
}

// TestClusterKeyRotation_SurvivesKills kills a member during each rotation of
// the cluster key. In the end all members must have the same new key.
func TestClusterKeyRotation_SurvivesKills(t *testing.T) {
	rng, c := newRand(t), startCluster(t)
	before := clusterKey(t, c.members[0])
	for range 6 {
		c.killDuring(rng, "ca", "key", "rotate")
		c.awaitHealthy()
	}
	c.cutPower(t)
	retryCtl(t, c.members[rng.IntN(3)], "ca", "key", "rotate")
	c.cutPower(t)
	deadline := time.Now().Add(timeout)
	for {
		keys := [3]string{clusterKey(t, c.members[0]), clusterKey(t, c.members[1]), clusterKey(t, c.members[2])}
		if keys[0] == keys[1] && keys[1] == keys[2] && bytes.Count([]byte(keys[0]), []byte("-----BEGIN")) == 1 {
			if keys[0] == before {
				t.Error("the cluster key was not replaced")
			}
			break
		}
		if time.Now().After(deadline) {
			t.Fatal("the members do not have the same single cluster key")
		}
		<-time.After(20 * time.Millisecond)
	}
	clients := map[string]*tls.Config{"before": c.remote.tls}
	for i, h := range c.members {
		clients[fmt.Sprint("issued by member ", i+1)] = h.IssueCertificate(t, "alice").TLS(t)
	}
	c.checkAccess(clients)
}

// killDuring runs a cleatctl command on one member, kills that member or the
// leader while the command runs, and starts it again.
func (c *cluster) killDuring(rng *rand.Rand, args ...string) {
	c.t.Helper()
	leader, caller := c.awaitHealthy(), rng.IntN(3)
	killed := leader
	if rng.IntN(2) == 0 {
		killed = caller
	}
	after := time.Duration(rng.Int64N(int64(200 * time.Millisecond)))
	command := c.members[caller].Command(c.t, args...)
	var stderr bytes.Buffer
	command.Stderr = &stderr
	if err := command.Start(); err != nil {
		c.t.Fatal(err)
	}
	<-time.After(after)
	c.members[killed].Kill()
	err := command.Wait()
	c.members[killed].Start(c.t)
	c.t.Logf("cleatctl %v on member %d: member %d killed after %v, result %v: %s", args, caller+1, killed+1, after.Round(time.Millisecond), err, &stderr)
	if err != nil {
		c.rerun(caller, args...)
	}
}

// rerun repeats a command that a kill interrupted. It may fail because the
// first run was applied.
func (c *cluster) rerun(asked int, args ...string) {
	c.t.Helper()
	c.awaitHealthy()
	output, err := c.members[asked].Command(c.t, args...).CombinedOutput()
	c.t.Logf("second run: %s %v", output, err)
}

// awaitRotationStep waits until the rotation is at a step and all members have
// completed it; "" means that no rotation runs.
func (c *cluster) awaitRotationStep(step string) {
	c.t.Helper()
	for deadline := time.Now().Add(timeout); ; {
		err := c.checkRotationStep(step)
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatal(err)
		}
		<-time.After(20 * time.Millisecond)
	}
}

func (c *cluster) checkRotationStep(step string) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	for _, client := range c.clients {
		now, err := admin.NewAdminClient(client.ActiveConnection()).CAStatus(ctx, &admin.CAStatusRequest{})
		if err != nil {
			return err
		}
		if now.GetRotation().GetStep() != step {
			return fmt.Errorf("the rotation is at step %q, want %q: %v", now.GetRotation().GetStep(), step, now)
		}
		for _, m := range now.GetRotation().GetMembers() {
			if !m.GetTrusts() || step == "issuing" && !m.GetMoved() {
				return fmt.Errorf("a member has not completed the step: %v", now)
			}
		}
	}
	return nil
}

// checkAccess connects each client to each member.
func (c *cluster) checkAccess(clients map[string]*tls.Config) {
	c.t.Helper()
	for name, config := range clients {
		for i := range c.remote.endpoints {
			if err := c.connect(config, i); err != nil {
				c.t.Errorf("client with certificate %q at member %d: %v", name, i+1, err)
			}
		}
	}
}

func (c *cluster) connect(client *tls.Config, member int) error {
	calls := http.Client{Transport: &http.Transport{TLSClientConfig: client.Clone(), DisableKeepAlives: true}}
	r, err := calls.Get("https://" + c.remote.endpoints[member] + "/version")
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, r.Body)
	return errors.Join(err, r.Body.Close())
}

// importCompanyCA has another CA sign the cluster's intermediate, with a power
// cut between request and answer. It returns the arguments of cleatctl ca that
// import the certificate.
func importCompanyCA(c *cluster) []string {
	c.t.Helper()
	request := c.members[1].Ctl(c.t, "ca", "import", "--csr")
	c.cutPower(c.t)
	path := filepath.Join(c.t.TempDir(), "chain.pem")
	if err := os.WriteFile(path, signIntermediate(c.t, request), 0o600); err != nil {
		c.t.Fatal(err)
	}
	return []string{"import", "--cert", path}
}

// signIntermediate signs a certificate request with a new root, and returns
// both certificates.
func signIntermediate(t *testing.T, request string) []byte {
	t.Helper()
	block, _ := pem.Decode([]byte(request))
	csr, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), cryptorand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	ca := func(serial int64, subject pkix.Name) *x509.Certificate {
		return &x509.Certificate{
			SerialNumber: big.NewInt(serial), Subject: subject, NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().AddDate(5, 0, 0),
			KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign, BasicConstraintsValid: true, IsCA: true,
		}
	}
	template := ca(1, pkix.Name{CommonName: "ACME Root"})
	root, err := x509.CreateCertificate(cryptorand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	parent, err := x509.ParseCertificate(root)
	if err != nil {
		t.Fatal(err)
	}
	made, err := x509.CreateCertificate(cryptorand.Reader, ca(2, csr.Subject), parent, csr.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: made})
	return append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root})...)
}
