// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/admin"
)

// The default keeps the test short. With -lives 34 it makes a hundred renewals.
var (
	lives           = flag.Int("lives", 3, "how many certificates of each member end while certificates turn over")
	certificateLife = flag.Duration("life", 10*time.Second, "how long each of them lives")
)

// Certificates live for seconds while every member receives requests without a
// pause. No request may fail, and no connection between members may outlive its
// certificate.
func TestCertificateRenewal_FailsNoRequest(t *testing.T) {
	members := startThreeWith(t, func(o *Options) {
		o.keepLeader()
		o.Config.CertTTL = *certificateLife
	})
	ctx, stop := context.WithCancel(t.Context())
	var load errgroup.Group
	for i, m := range members {
		load.Go(func() error {
			for n := 0; ctx.Err() == nil; n++ {
				if err := m.checkRequests(fmt.Sprint("by ", i), fmt.Sprint(n)); err != nil {
					return fmt.Errorf("request %d at %s: %w", n, m.d.process.Config().Name, err)
				}
			}
			return nil
		})
	}
	had := map[string]map[string]bool{}
	for turn := range *lives {
		members[0].awaitStatus(func(*admin.StatusResponse) error {
			fewest := *lives + 1
			for _, m := range members {
				fewest = min(fewest, len(m.certificates(had)))
			}
			if fewest <= turn+1 {
				return fmt.Errorf("the certificates were %v", had)
			}
			return nil
		})
	}
	stop()
	if err := load.Wait(); err != nil {
		t.Error(err)
	}
	for _, m := range members {
		if n := m.metric("cleat_peer_expired_total"); n != 0 {
			t.Errorf("%s has had %v connections cut by their certificates", m.d.process.Config().Name, n)
		}
	}
}

// certificates adds the member's current certificate to its earlier ones.
func (m *testMember) certificates(had map[string]map[string]bool) map[string]bool {
	name := m.d.process.Config().Name
	if had[name] == nil {
		had[name] = map[string]bool{}
	}
	for _, c := range m.member().certificates.authority.Certificates() {
		if c.Kind == "member" {
			had[name][c.SerialNumber.String()] = true
		}
	}
	return had[name]
}

// checkRequests puts, gets and changes a key without retries.
func (m *testMember) checkRequests(key, value string) error {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if _, err := m.client.Put(ctx, key, value); err != nil {
		return fmt.Errorf("put: %w", err)
	}
	r, err := m.client.Get(ctx, key)
	if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != value {
		return fmt.Errorf("get: %v, %w", r, err)
	}
	txn := m.client.Txn(ctx).If(clientv3.Compare(clientv3.Value(key), "=", value)).Then(clientv3.OpDelete(key))
	if r, err := txn.Commit(); err != nil || !r.Succeeded {
		return fmt.Errorf("txn: %v, %w", r, err)
	}
	return nil
}

// All members were stopped until their certificates had expired. Each must renew
// its own before it connects to the others, which would refuse the old one.
func TestCertificateRenewal_AfterTheWholeClusterExpired(t *testing.T) {
	life := *certificateLife
	members := startThreeWith(t, func(o *Options) {
		o.keepLeader() // a renewal waits for a leader
		o.Config.CertTTL, o.stopTimeout = life, defaultStopTimeout
	})
	if err := members[0].checkRequests("before", "x"); err != nil {
		t.Fatal(err)
	}
	members[0].mustPut("kept", "x")
	client := caClients{map[string]*tls.Config{"of before": members[0].issue()}, members[0].roots()}
	var off []Options
	for _, m := range members {
		o := m.currentOptions()
		o.Config.CertTTL = time.Hour
		off = append(off, o)
	}
	for _, m := range members {
		m.stop()
	}
	for _, m := range members {
		_ = m.awaitExit() // the last members cannot transfer leadership
	}
	<-time.After(life + 2*time.Second) // the certificates expire by the real clock
	for n := range members {
		members[n] = startMember(t, off[n])
	}
	for _, m := range members {
		m.awaitStatus(func(s *admin.StatusResponse) error {
			if s.Raft.Leader == 0 {
				return errors.New("no leader")
			}
			return nil
		})
		if err := m.checkRequests("by "+m.d.process.Config().Name, "x"); err != nil {
			t.Errorf("%s: %v", m.d.process.Config().Name, err)
		}
		r, err := m.client.Get(testContext(t), "kept")
		if err != nil || len(r.Kvs) != 1 {
			t.Errorf("%s: %v, %v", m.d.process.Config().Name, r, err)
		}
	}
	if err := client.connectAll(members); err != nil {
		t.Error(err)
	}
	for _, m := range members { // certificates issued without a quorum are recorded later
		serial := m.member().certificates.authority.Certificates()[2].SerialNumber.String()
		m.awaitStatus(func(*admin.StatusResponse) error {
			raw, err := m.member().storage.machine.LedgerGet(time.Now(), "pki/x509_certs", []byte(serial))
			if err == nil && raw == nil {
				err = fmt.Errorf("certificate %s is not recorded", serial)
			}
			return err
		})
	}
}
