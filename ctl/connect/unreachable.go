// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/internal/rpcerror"
)

// explainUnreachable connects to each endpoint step by step to find the reason,
// which etcd's client does not report.
func (d Dialer) explainUnreachable(c *cli.Context, err error) error {
	if d.Socket != "" {
		if err := TryConnect(c.Context, d.Socket); err != nil {
			return ExplainSocket(d.Socket, err)
		}
		return fmt.Errorf("the member accepts connections on %s but does not respond: see journalctl -u cleatd", d.Socket)
	}
	var split error
	var survey sync.WaitGroup
	if guard := d.guard(); guard != nil {
		survey.Go(func() { split = guard.Survey(c.Context) })
	}
	var all []error
	for _, endpoint := range d.Endpoints {
		why := fmt.Errorf("connect to %s: %w", endpoint, d.probeEndpoint(c, endpoint, err))
		if network, address := dialAddress(endpoint); network == "tcp" {
			if proxied := rpcerror.ExplainProxy(address, why); proxied != why { // the probe has bypassed it
				why = cmdline.Explained(proxied)
			}
		}
		all = append(all, why)
	}
	survey.Wait()
	if split != nil {
		return fmt.Errorf("context %s: %w; to use one of them meanwhile, add --context %[1]s --endpoints URL", d.Context, split)
	}
	return errors.Join(all...)
}

func (d Dialer) probeEndpoint(c *cli.Context, endpoint string, otherwise error) error {
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("dial-timeout"))
	defer cancel()
	network, address := dialAddress(endpoint)
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return fmt.Errorf("%w: check that the member runs and listens there (cleatctl status on its machine shows its listeners)", err)
	}
	defer conn.Close()
	if d.Files == (client.Config{}) && !d.Verify.skipVerify && strings.HasPrefix(endpoint, "https://") {
		return errors.New("a cleat member requires --cacert, --cert and --key; cleatctl cert issue NAME on a member writes these files")
	}
	if !d.usesTLS(endpoint) {
		return errors.New("no response without TLS: a cleat member requires --cacert, --cert and --key; cleatctl cert issue NAME on a member writes these files")
	}
	config, err := d.tlsConfig("h2")
	if err != nil {
		return err
	}
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(address)
	}
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		return d.explainTLS(err)
	}
	// With TLS 1.3 the member's verdict on our certificate comes after the
	// handshake; grpc servers speak first.
	_ = secure.SetReadDeadline(time.Now().Add(c.Duration("dial-timeout")))
	switch _, err := secure.Read(make([]byte, 1)); {
	case errors.Is(err, io.EOF):
		return cmp.Or(d.askRefusal(ctx, endpoint), err)
	case err != nil:
		return d.explainTLS(err)
	}
	return otherwise
}

// askRefusal returns why a member takes no clients, or nil. It closes gRPC connections
// without a word then, but tells a client of JSON.
func (d Dialer) askRefusal(ctx context.Context, endpoint string) error {
	d.Endpoints = []string{endpoint}
	web, address, err := d.HTTPClient()
	if err != nil {
		return nil
	}
	defer web.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, address+"/v3/cluster/member/list", nil)
	if err != nil {
		return nil
	}
	response, err := web.Do(request)
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	var refusal struct{ Message string }
	if response.StatusCode != http.StatusServiceUnavailable || json.NewDecoder(response.Body).Decode(&refusal) != nil {
		return nil
	}
	return errors.New(refusal.Message)
}

func dialAddress(endpoint string) (network, address string) {
	if path, ok := strings.CutPrefix(endpoint, "unix://"); ok {
		return "unix", path
	}
	if parsed, err := url.Parse(endpoint); err == nil && parsed.Host != "" {
		return "tcp", parsed.Host
	}
	return "tcp", endpoint
}

func (d Dialer) explainTLS(err error) error {
	var alert *net.OpError
	refused := errors.As(err, &alert) && alert.Op == "remote error"
	switch unknownCA := errors.As(err, new(x509.UnknownAuthorityError)); {
	case refused && d.Context != "":
		return fmt.Errorf("the member rejects the certificate of context %s (%w): log in again: %s", d.Context, err, loginAgain)
	case unknownCA && d.Context != "":
		return fmt.Errorf("%w: context %s is for another cluster, or the cluster's root was replaced: log in again: %s", err, d.Context, loginAgain)
	case unknownCA:
		return fmt.Errorf("%w: --cacert does not contain this cluster's CA, or that of the member's cert-file; cleatctl cert issue writes the current CA certificates", err)
	case errors.As(err, new(x509.HostnameError)):
		return fmt.Errorf("%w: use a name or address from the member's certificate, or add this one to its setting cert-names", err)
	case refused && strings.Contains(alert.Error(), "certificate required"):
		return fmt.Errorf("%w: use --cert and --key", err)
	case refused:
		return fmt.Errorf("the member rejects the certificate (%w): on a member, cleatctl doctor FILE says why, and cleatctl cert issue NAME issues a new one", err)
	}
	return err
}

// HTTPClient returns a client for the first endpoint and its base URL.
func (d Dialer) HTTPClient() (client *http.Client, address string, err error) {
	transport := &http.Transport{}
	if d.Socket != "" {
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", d.Socket)
		}
		return &http.Client{Transport: transport}, "http://localhost", nil
	}
	_, address = dialAddress(d.Endpoints[0])
	if !d.usesTLS(d.Endpoints[0]) {
		return &http.Client{Transport: transport}, "http://" + address, nil
	}
	transport.TLSClientConfig, err = d.tlsConfig("http/1.1")
	return &http.Client{Transport: transport}, "https://" + address, err
}
