// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const ruleLedger = "a revoked certificate stays refused, and a valid one stays known"

// Only the focus on endurance has these: invitations and rotations need clocks that agree.
var (
	clockJumpFault  = &kind{"clock jump", 0, jumpClock}
	revocationFault = &kind{"revocation", 0, revoke}
)

// jumpClock sets the time of day wrong by hours or years, on the machine or on all. A
// member has a minute to replace a certificate that it has issued itself meanwhile.
func jumpClock(i *injection) func() {
	const year = 365 * 24 * time.Hour
	by := pick(i.dice, i.duration(time.Hour, year), i.duration(year, 20*year)) * pick[time.Duration](i.dice, 1, 1, 1, -1)
	c, one := i.cluster, []*machine{i.machine}
	minute := time.Duration(float64(time.Minute) / (1 - c.plan.drift))
	return each(pick(i.dice, one, one, one, c.machines), func(m *machine) func() {
		m.logf("the clock jumps by %s", by.Round(time.Hour))
		m.ShiftClock(by)
		return func() {
			m.ShiftClock(-by)
			c.renewed = host.Now() + minute
		}
	})
}

// clientCertificate is one that the operator has certainly issued.
type clientCertificate struct {
	tls.Certificate
	user    string
	revoked bool
}

// revoke has the operator issue two certificates, and revoke one. Each command may fail.
func revoke(i *injection) func() {
	c := i.cluster
	for _, revoked := range []bool{false, true} {
		user := fmt.Sprintf("user-%d-%t", i.number, revoked)
		dir := filepath.Join(host.Root, user)
		_, err := c.ask(i.dice, "cert", "issue", user, "--out", dir)
		if err == nil && revoked {
			_, err = c.ask(i.dice, "cert", "revoke", user)
		}
		certificate, unreadable := tls.LoadX509KeyPair(filepath.Join(dir, user+".crt"), filepath.Join(dir, user+".key"))
		if err == nil && unreadable == nil {
			c.ledger = append(c.ledger, clientCertificate{certificate, user, revoked})
		}
	}
	return nothing
}

// checkLedger tries the certificates that are valid by the true clock at each member.
func (c *cluster) checkLedger() {
	for _, certificate := range c.ledger {
		if !isValid(&certificate.Certificate) {
			continue
		}
		for _, m := range c.members() {
			c.requireSoon(ruleLedger, func() error { return m.tryCertificate(certificate) })
		}
	}
}

func (m *machine) tryCertificate(certificate clientCertificate) error {
	config := m.cluster.clientTLS(certificate.user)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &certificate.Certificate, nil }
	conn := m.newClient(credentials.NewTLS(config), func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", m.address(clientPort))
	})
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(healthKey)})
	switch accepted := err == nil || says(err, "permission denied"); {
	case accepted && certificate.revoked:
		return fmt.Errorf("%s accepts the revoked certificate of %s", m, certificate.user)
	case !accepted && !certificate.revoked:
		return fmt.Errorf("%s refuses the certificate of %s: %w", m, certificate.user, err)
	}
	if list, err := m.command("cert", "list", "--name", certificate.user); !strings.Contains(list, certificate.user) {
		return errors.Join(fmt.Errorf("%s does not list the certificate of %s", m, certificate.user), err)
	}
	return nil
}
