// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/tls"
	"errors"
	"io"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/certificate"
)

func TestRepair_ServesOnlyMetricsAtTheClientPort(t *testing.T) {
	outsideCA, unknownCA := startMember(t, advertisedOptions(t, "outside")), startMember(t, advertisedOptions(t, "unknown"))
	caFile := filepath.Join(t.TempDir(), "ca.crt")
	write(t, caFile, string(outsideCA.member().certificates.authority.Bundle()))
	c := startRepairCluster(t, func(o *Options) { o.Config.TrustedCAFiles = []string{caFile} })
	valid, revoked := c.members[0].issue(), c.members[0].issue()
	c.members[0].revoke(serialOf(revoked))
	c.members[2].awaitRevoked(serialOf(revoked))
	c.stop(2)
	c.stop(1)
	c.corrupt(2)
	c.withDir(1, func(d *datadir.Dir) error { return d.NoteRepair(datadir.Repair{Cause: "a flipped bit"}) })
	c.start(1)
	c.start(2).awaitWaiting("no healthy majority")
	address := c.options[2].Config.ListenClient

	for name, client := range map[string]struct {
		certificates []tls.Certificate
		admitted     bool
	}{
		"a valid certificate":   {valid.Certificates, true},
		"a trusted outside CA":  {outsideCA.issue().Certificates, true},
		"a revoked certificate": {revoked.Certificates, false},
		"an unknown CA":         {unknownCA.issue().Certificates, false},
		"no certificate":        {nil, false},
	} {
		text, err := fetchText(t, &tls.Config{RootCAs: valid.RootCAs, Certificates: client.certificates}, "https://"+address+"/metrics")
		if strings.Contains(text, "cleat_member_corrupt 1") != client.admitted {
			t.Errorf("%s: %d bytes, %v", name, len(text), err)
		}
	}
	for _, path := range []string{"/health", "/version", "/v3/kv/range"} {
		if _, err := fetchText(t, valid, "https://"+address+path); err == nil || errors.As(err, new(httpStatusError)) {
			t.Errorf("%s got a response: %v", path, err)
		}
	}
	for client, protocols := range map[string][]string{
		"a gRPC client":           {"h2"},
		"an agent's JSON gateway": {"http/1.1", certificate.MemberProtocol},
	} {
		config := valid.Clone()
		config.NextProtos = protocols
		if _, err := tls.Dial("tcp", address, config); !errors.Is(err, io.EOF) {
			t.Errorf("the handshake of %s: %v, want a closed connection", client, err)
		}
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{address, c.options[0].Config.ListenClient}, TLS: valid, Logger: zap.NewNop(),
	})
	must(t, err)
	defer client.Close()
	for range 4 {
		must(t, second(client.Put(testContext(t), "k", "v")))
	}
}
