// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"time"
)

// A thief has all that was handed out for a name of its own, and exchanges it for new certificates
// while the operator revokes. Any request may succeed or fail. Only the result counts: once the
// revocation is acknowledged, the name has no valid certificate.
const (
	ruleStaysWithdrawn = "nothing that was revoked gives a valid certificate"

	stateRenewedMeanwhile = "a thief gets a certificate while its revocation is in progress"
	stateCADropped        = "a certificate of a dropped CA is used"
)

// theft is what a thief has.
type theft struct {
	name           string
	newest         credential
	login, oneTime string // tokens; empty if the operator revokes only the first certificate
	got            int    // certificates
}

var jwtPattern = regexp.MustCompile(`eyJ[\w-]+\.[\w-]+\.[\w-]+`)

// revokeStolen revokes a name or its first certificate while a thief uses them. Each step may fail.
func (c *cluster) revokeStolen(d dice) error {
	c.revocations.thefts++
	t := &theft{name: fmt.Sprint("thief-", c.revocations.thefts)}
	first, err := c.issueOwn(d, t.name)
	if err != nil {
		return err
	}
	t.newest = first
	which := first.file
	if d.oneIn(2) {
		which = t.name
		login, _ := c.ask(d, "token", "create", "--client", t.name, "--uses", "100") // the thief does without it
		oneTime, _ := c.ask(d, "token", "step", "--client", t.name)
		t.login, t.oneTime = tokenPattern.FindString(login), jwtPattern.FindString(oneTime)
	}
	t.exchange(d, pick(d, c.members()...))
	before, over := t.got, make(chan struct{})
	var thieves sync.WaitGroup
	for range 3 {
		thieves.Go(func() {
			for pause := d.duration(50*time.Microsecond, 2*time.Millisecond); sleep(pause, over); pause *= 3 {
				t.exchange(d, pick(d, c.members()...))
			}
		})
	}
	_, err = c.ask(d, "cert", "revoke", which, "--reason", "key-compromise")
	close(over)
	if err == nil && t.got > before {
		c.reach(stateRenewedMeanwhile)
	}
	if err == nil && which == t.name {
		thieves.Go(func() { t.logIn(pick(d, c.members()...)) })
		thieves.Go(func() { t.sign(pick(d, c.members()...)) })
	}
	thieves.Wait()
	if err == nil {
		c.revocations.ended = append(c.revocations.ended, t)
	}
	return err
}

// exchange logs in, or renews the newest certificate in one of three ways.
func (t *theft) exchange(d dice, m *machine) {
	switch csr := t.request(); d.IntN(4) {
	case 0:
		t.post(m, "/renew", nil)
	case 1:
		t.post(m, "/rekey", map[string]any{"csr": encodeRequest(csr)})
	case 2:
		t.post(m, "/cleat/v1/renew", map[string]any{"csr": csr})
	default:
		t.logIn(m)
	}
}

func (t *theft) logIn(m *machine) {
	if t.login != "" {
		t.post(m, "/cleat/v1/login", map[string]any{"token": t.login, "csr": t.request(), "time": time.Now()})
	}
}

func (t *theft) sign(m *machine) {
	if t.oneTime != "" {
		t.post(m, "/sign", map[string]any{"ott": t.oneTime, "csr": encodeRequest(t.request())})
	}
}

// request returns a certificate request in DER. The thief keeps its key.
func (t *theft) request() []byte {
	template := &x509.CertificateRequest{Subject: pkix.Name{CommonName: t.name}}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, t.newest.PrivateKey.(crypto.Signer))
	must(err)
	return der
}

func encodeRequest(der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}))
}

// post keeps the certificate that it gets. A token is sent without a certificate.
func (t *theft) post(m *machine, path string, body map[string]any) {
	ctx, cancel := context.WithTimeout(context.Background(), holderPatience)
	defer cancel()
	shown := t.newest.Certificate
	if body["token"] != nil || body["ott"] != nil {
		shown = tls.Certificate{}
	}
	if der := m.askCA(ctx, shown, path, body); der != nil {
		t.newest.Certificate = tls.Certificate{Certificate: [][]byte{der}, PrivateKey: t.newest.PrivateKey}
		t.got++
	}
}

// askCA sends a request to the CA port, and returns the certificate in the response, or nil.
func (m *machine) askCA(ctx context.Context, shown tls.Certificate, path string, body map[string]any) []byte {
	text, err := json.Marshal(body)
	must(err)
	url := "https://" + m.address(caPort) + path
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(text))
	must(err)
	request.Header.Set("Content-Type", "application/json")
	config := m.cluster.clientTLS("")
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &shown, nil }
	response, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	var issued struct{ Crt, Chain string } // of step's API, and of the login API
	if json.NewDecoder(response.Body).Decode(&issued) != nil {
		return nil
	}
	block, _ := pem.Decode([]byte(issued.Crt + issued.Chain))
	if block == nil {
		return nil
	}
	return block.Bytes
}

// renewRevoked requires that the member does not renew a certificate after its revocation.
func (m *machine) renewRevoked(ctx context.Context, r *revocation) {
	if m.askCA(ctx, r.Certificate, "/renew", nil) != nil && m.cluster.isHome(m.served.cluster) {
		m.cluster.failf(ruleStaysWithdrawn, "%s renews %s, which was revoked at revision %d", m, r.file, r.revision)
	}
}

// checkThefts asks a healthy cluster for the certificates of each thief. The list also has those
// whose responses were lost.
func (c *cluster) checkThefts() {
	ended, m := c.revocations.ended, c.members()[0]
	c.revocations.ended = nil
	for _, t := range ended {
		if !c.isHome(m.served.cluster) {
			return
		}
		var list string
		c.requireSoon(ruleLedger, func() (err error) {
			list, err = m.command("cert", "list", "--profile", "client")
			return err
		})
		for line := range strings.Lines(list) {
			if strings.Contains(line, " "+t.name+",") && !strings.Contains(line, "revoked") {
				c.failf(ruleStaysWithdrawn, "after the revocation, %s lists %s", m, strings.TrimSpace(line))
			}
		}
		if m.tryCertificate(t.newest) == nil {
			c.failf(ruleStaysWithdrawn, "after the revocation, %s accepts the last certificate of %s", m, t.name)
		}
	}
}

// issueBeforeRotation returns a certificate of root, or nil.
func (c *cluster) issueBeforeRotation(d dice) *revocation {
	if !c.plan.uses(withRevocations) {
		return nil
	}
	old, err := c.issueOwn(d, "root")
	if err != nil {
		return nil
	}
	return &revocation{credential: old}
}

// finishRotation drops a CA. If that has issued old, the certificate counts as revoked. Every member
// must have confirmed the rotation before, so one lags only if its fault begins at this moment.
func (i *injection) finishRotation(old *revocation) error {
	c, finish := i.cluster, []string{"ca", "rotate", "--finish", "--force", "--no-wait"}
	leader := c.leadership().machine
	if old == nil || leader == nil {
		_, err := c.ask(i.dice, finish...)
		return err
	}
	heal := nothing
	defer func() { heal() }()
	err := c.withdraw(old, func() error {
		if m := i.victim(func(m *machine) bool { return m.ready && m != leader }); m != nil && c.plan.voters > 2 {
			heal = i.injectNamed(m, "hanging disk")
		}
		status, err := leader.command(finish...)
		issuer := fmt.Sprintf("%x", sha256.Sum256(old.Certificate.Certificate[1]))
		if err == nil && (strings.Contains(status, issuer) || !strings.Contains(status, "no rotation in progress")) {
			return errors.New("the CA of the certificate may still be trusted") // as after an abort
		}
		return err
	})
	if err == nil {
		c.reach(stateCADropped)
		time.Sleep(100 * time.Millisecond) // for the holder's requests
	}
	return err
}
