// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/internal/servercheck"
	"github.com/cleatd/cleat/internal/usertext"
)

type dialer struct {
	socket      string // empty: over the network
	endpoints   []string
	files       client.Config
	verify      verification
	identity    *identity // nil: from the global flags
	context     string    // which files and endpoints come from; empty: from the command line
	maxAttempts uint      // of a call; 0: the default of etcd's client
}

// chooseDialer uses the setting with the highest precedence: command line, CLEATCTL_*, ETCDCTL_*.
// Without any it uses the current context, and otherwise the Unix socket.
func chooseDialer(c *cli.Context) (dialer, error) {
	socket, network, named := sourceOf(c, "socket"), max(sourceOf(c, "endpoints"), sourceOf(c, "discovery-srv")), sourceOf(c, "context")
	if socket != fromDefault && socket == network {
		return dialer{}, usageErrorf("--socket and --endpoints cannot be combined")
	}
	if socket != fromDefault && socket == named {
		return dialer{}, usageErrorf("--socket and --context cannot be combined")
	}
	if c.String("user") == "" && sourceOf(c, "password") == fromCommandLine {
		return dialer{}, usageErrorf("--password needs --user NAME")
	}
	files, err := tlsFiles(c)
	if err != nil {
		return dialer{}, err
	}
	switch strongest := max(network, named); {
	case socket > strongest:
		return socketDialer(c, files, "")
	case named != fromDefault:
		return contextDialer(c, c.String("context"), files)
	case network != fromDefault:
		endpoints, err := endpointsFromFlags(c)
		if err != nil {
			return dialer{}, err
		}
		return newDialer(endpoints, files, verificationFromFlags(c)), nil
	}
	current, err := client.CurrentContext()
	if err != nil {
		return dialer{}, fmt.Errorf("read the current context: %w", err)
	}
	if current != "" {
		return contextDialer(c, current, files)
	}
	return socketDialer(c, files, "")
}

// chooseSocketDialer is for requests that are only served through the Unix socket.
// It ignores endpoints in the environment, which are meant for other commands.
func chooseSocketDialer(c *cli.Context) (dialer, error) {
	if sourceOf(c, "endpoints") == fromCommandLine {
		return dialer{}, usageErrorf("%s only works through the Unix socket: run it on a member, without --endpoints", commandPath(c))
	}
	if sourceOf(c, "context") == fromCommandLine {
		return dialer{}, usageErrorf("%s only works through the Unix socket: run it on a member, without --context", commandPath(c))
	}
	d, err := socketDialer(c, client.Config{}, commandPath(c))
	d.maxAttempts = 1 // do not retry a timeout that the member reports
	return d, err
}

// socketDialer finds the Unix socket. only is the command if it has no other way to
// the member, otherwise empty.
func socketDialer(c *cli.Context, files client.Config, only string) (dialer, error) {
	for _, name := range []string{"cacert", "cert", "key"} {
		if sourceOf(c, name) == fromCommandLine && !c.Bool("cluster") {
			return dialer{}, usageErrorf("--%s needs --endpoints HOST:PORT: the Unix socket uses no certificates", name)
		}
	}
	return newSocketDialer(c, files, only)
}

// newSocketDialer is socketDialer for a command whose certificates are for somebody else.
func newSocketDialer(c *cli.Context, files client.Config, only string) (dialer, error) {
	path := c.String("socket")
	if path == "" {
		found, ok := findSocket(socketPaths())
		if !ok {
			if reason := failedStart(socketPaths()[0]); reason != "" {
				return dialer{}, errors.New(reason)
			}
			return dialer{}, errNoSocket(runtime.GOOS, socketPaths(), only)
		}
		path = found
	}
	return dialer{socket: path, endpoints: []string{socketURL(path)}, files: files}, nil
}

func endpointsFromFlags(c *cli.Context) ([]string, error) {
	if c.String("discovery-srv") != "" {
		return discover(c, net.DefaultResolver)
	}
	var endpoints []string
	for list := range strings.SplitSeq(commaList(c, "endpoints"), ",") {
		if path := strings.TrimSpace(list); strings.HasPrefix(path, "unix:") {
			endpoints = append(endpoints, path) // which may contain blanks
			continue
		}
		for _, endpoint := range strings.Fields(list) {
			endpoints = append(endpoints, usertext.Word(endpoint))
		}
	}
	if len(endpoints) == 0 {
		return nil, usageErrorf("--endpoints is empty: use HOST:PORT, or omit it to use the Unix socket")
	}
	return endpoints, nil
}

// newDialer recognizes a Unix socket that is given as an endpoint.
func newDialer(endpoints []string, files client.Config, how verification) dialer {
	d := dialer{endpoints: endpoints, files: files, verify: how}
	if path, ok := strings.CutPrefix(endpoints[0], "unix://"); ok && len(endpoints) == 1 {
		d.socket = path
	}
	return d
}

func tlsFiles(c *cli.Context) (client.Config, error) {
	files := client.Config{CACert: c.String("cacert"), Cert: c.String("cert"), Key: c.String("key")}
	if files.Cert != "" && files.Key == "" {
		return files, usageErrorf("--cert needs --key FILE, its private key")
	}
	if files.Key != "" && files.Cert == "" {
		return files, usageErrorf("--key needs --cert FILE, its certificate")
	}
	return files, nil
}

func socketPaths() []string {
	paths := []string{"/run/cleat/cleat.sock"}
	if dir := os.Getenv("XDG_RUNTIME_DIR"); dir != "" {
		paths = append(paths, filepath.Join(dir, "cleat", "cleat.sock"))
	}
	return paths
}

// findSocket returns the first existing path. A path without permission counts as
// existing, because connecting to it reports the reason.
func findSocket(paths []string) (path string, ok bool) {
	for _, path := range paths {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			return path, true
		}
	}
	return "", false
}

// errNoSocket suggests to start a member only on systems on which cleatd runs.
func errNoSocket(system string, paths []string, only string) error {
	switch {
	case system == "linux":
		return fmt.Errorf("no member on this machine (no socket at %s): start one with systemctl start cleatd, set its socket with --socket, or connect over the network with --endpoints",
			strings.Join(paths, " or "))
	case only != "":
		return fmt.Errorf("%s only works through the Unix socket of a member, and members run on Linux: run it there, or set --socket to a forwarded socket", only)
	}
	return errors.New("no member on this machine, as members run on Linux: connect to one with --endpoints HOST:PORT, and use the files that cleatctl cert issue NAME writes there as --cacert, --cert and --key")
}

// socketURL needs three slashes, or etcd's client takes the first directory for a
// host.
func socketURL(path string) string {
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	return "unix://" + path
}

// socketTimeout is the default for the Unix socket. It is long because systemd holds
// the socket while the member starts or restarts.
const socketTimeout = 30 * time.Second

// connect waits until a member is connected, because etcd's client would only report
// a timeout.
func (d dialer) connect(c *cli.Context) (*clientv3.Client, error) {
	config, err := d.config(c)
	if err != nil {
		return nil, err
	}
	config.DialOptions = append(config.DialOptions, attemptOf(c).observe()...)
	opened, err := clientv3.New(config)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, d.explainUnreachable(c, err)
	}
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(c.Context, config.DialTimeout)
	defer cancel()
	if err := waitReady(ctx, opened.ActiveConnection(), d.socket); err != nil {
		_ = opened.Close()
		return nil, d.explainUnreachable(c, err)
	}
	return opened, nil
}

// waitReady returns when the connection is ready. For a Unix socket, it fails when that
// has disappeared: systemd closes it if the member cannot start.
func waitReady(ctx context.Context, conn *grpc.ClientConn, socket string) error {
	for {
		state := conn.GetState()
		if state == connectivity.Ready {
			return nil
		}
		if socket != "" && state == connectivity.TransientFailure {
			if err := tryConnect(ctx, socket); err != nil {
				return err
			}
		}
		conn.Connect()
		if !conn.WaitForStateChange(ctx, state) {
			return ctx.Err()
		}
	}
}

func (d dialer) config(c *cli.Context) (clientv3.Config, error) {
	user, err := d.identify(c)
	if err != nil {
		return clientv3.Config{}, err
	}
	config := clientv3.Config{
		Endpoints:            d.endpoints,
		DialTimeout:          c.Duration("dial-timeout"),
		DialKeepAliveTime:    c.Duration("keepalive-time"),
		DialKeepAliveTimeout: c.Duration("keepalive-timeout"),
		MaxUnaryRetries:      d.maxAttempts,
		MaxCallSendMsgSize:   c.Int("max-request-bytes"),
		MaxCallRecvMsgSize:   c.Int("max-recv-bytes"),
		Username:             user.name,
		Password:             user.password,
		Token:                user.token,
		Logger:               clientLogger(c),
	}
	// MaxCallRecvMsgSize does not cover the admin services, whose lists can be long.
	receive := grpc.MaxCallRecvMsgSize(cmp.Or(config.MaxCallRecvMsgSize, math.MaxInt32))
	config.DialOptions = append(config.DialOptions, grpc.WithDefaultCallOptions(receive), grpc.WithChainStreamInterceptor(withoutRetry))
	if d.socket != "" {
		if sourceOf(c, "dial-timeout") == fromDefault {
			config.DialTimeout = socketTimeout
		}
		dialer, err := dialSocket(d.socket, c)
		config.DialOptions = append(config.DialOptions, grpc.WithContextDialer(dialer))
		return config, err
	}
	if d.usesTLS(d.endpoints[0]) {
		certificates, err := d.credentials()
		if err != nil {
			return config, err
		}
		config.DialOptions = append(config.DialOptions, grpc.WithTransportCredentials(certificates))
	}
	return config, nil
}

func (d dialer) identify(c *cli.Context) (identity, error) {
	if d.identity != nil {
		return *d.identity, nil
	}
	return identityFromFlags(c)
}

// discover finds members by the DNS SRV records that etcd's tools use, one for
// members with TLS and one for those without.
func discover(c *cli.Context, dns *net.Resolver) ([]string, error) {
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("dial-timeout"))
	defer cancel()
	suffix := ""
	if name := c.String("discovery-srv-name"); name != "" {
		suffix = "-" + name
	}
	domain := c.String("discovery-srv")
	endpoints, err := records(ctx, dns, "https", "etcd-client-ssl"+suffix, domain)
	if c.Bool("insecure-discovery") {
		plain, failed := records(ctx, dns, "http", "etcd-client"+suffix, domain)
		endpoints, err = append(endpoints, plain...), errors.Join(err, failed)
	}
	if len(endpoints) > 0 {
		return endpoints, nil
	}
	return nil, fmt.Errorf("find members through DNS: %w: use --endpoints, or add these records", err)
}

func records(ctx context.Context, dns *net.Resolver, scheme, service, domain string) ([]string, error) {
	_, found, err := dns.LookupSRV(ctx, service, "tcp", domain)
	if err != nil {
		return nil, err
	}
	var endpoints []string
	for _, record := range found {
		host := net.JoinHostPort(strings.TrimSuffix(record.Target, "."), strconv.Itoa(int(record.Port)))
		endpoints = append(endpoints, scheme+"://"+host)
	}
	return endpoints, nil
}

// verification holds the TLS flags besides the certificate files.
type verification struct {
	requireTLS bool   // TLS to addresses without a scheme, also without files
	skipVerify bool   // accept any certificate of the member
	serverName string // the name that the member's certificate must contain; empty: the address

	bundle *client.Bundle // of the context, which knows the members; nil without one
	chosen bool           // flags replace the context's endpoints or CA
}

// checkServer refuses a server that poses as a member of the context's cluster.
func (v verification) checkServer(leaf *x509.Certificate) error {
	if v.bundle == nil || v.skipVerify {
		return nil
	}
	return v.bundle.CheckServer(leaf, v.chosen)
}

// verificationFromFlags warns if verification is disabled.
func verificationFromFlags(c *cli.Context) verification {
	t := verification{requireTLS: !c.Bool("insecure-transport"), skipVerify: c.Bool("insecure-skip-tls-verify")}
	if !c.Bool("insecure-discovery") {
		t.serverName = c.String("discovery-srv")
	}
	if t.skipVerify {
		note(c, "--insecure-skip-tls-verify disables the verification of members: use --cacert FILE, which cleatctl cert issue writes, instead")
	}
	return t
}

func (d dialer) usesTLS(endpoint string) bool {
	if strings.HasPrefix(endpoint, "http://") || strings.HasPrefix(endpoint, "unix:") {
		return false
	}
	return d.files != (client.Config{}) || d.verify.requireTLS || d.verify.skipVerify || strings.HasPrefix(endpoint, "https://")
}

func (d dialer) credentials() (credentials.TransportCredentials, error) {
	if d.verify.skipVerify {
		config, err := d.tlsConfig()
		return credentials.NewTLS(config), err
	}
	certificates, err := d.files.Credentials()
	if err != nil {
		return nil, explainFiles(err)
	}
	certificates = servercheck.Credentials(certificates, d.verify.checkServer)
	if d.verify.serverName == "" {
		return certificates, nil
	}
	//lint:ignore SA1019 gRPC's other way is a dialed authority, which all calls would show
	return certificates, certificates.OverrideServerName(d.verify.serverName)
}

// tlsConfig is for connections that gRPC does not make.
func (d dialer) tlsConfig() (*tls.Config, error) {
	config, err := d.files.TLS()
	if err != nil {
		return nil, explainFiles(err)
	}
	config.ServerName, config.InsecureSkipVerify = d.verify.serverName, d.verify.skipVerify
	config.VerifyConnection = func(c tls.ConnectionState) error { return d.verify.checkServer(c.PeerCertificates[0]) }
	return config, nil
}

func explainFiles(err error) error {
	return fmt.Errorf("%w: cleatctl cert issue NAME, typed on a member, makes the three files", err)
}

// identity is a token, or a user with a password. If it is empty, the certificate or
// the Unix socket identifies the user.
type identity struct{ name, password, token string }

// identityFromFlags prefers a token to a user name.
func identityFromFlags(c *cli.Context) (identity, error) {
	if token := c.String("auth-jwt-token"); token != "" {
		return identity{token: token}, nil
	}
	return passwordIdentity(c, "user", "password")
}

// passwordIdentity prompts for a missing password if standard input is a terminal. It
// refuses an empty one: etcd's client would then connect without the user, which on the
// Unix socket means as administrator.
func passwordIdentity(c *cli.Context, nameFlag, passwordFlag string) (identity, error) {
	user := identity{name: c.String(nameFlag), password: c.String(passwordFlag)}
	if user.name == "" && c.IsSet(nameFlag) {
		return identity{}, errEmptyFlag(nameFlag)
	}
	if user.name == "" || user.password != "" {
		return user, nil
	}
	if name, password, ok := strings.Cut(user.name, ":"); ok {
		if name == "" || password == "" {
			return identity{}, usageErrorf("--%s %q needs a name and a password, as in NAME:PASSWORD: is a variable empty?", nameFlag, name+":")
		}
		return identity{name: name, password: password}, nil
	}
	if c.IsSet(passwordFlag) {
		return identity{}, usageErrorf("--%s is empty: is a variable empty? Omit it to type the password of %s", passwordFlag, user.name)
	}
	if !isTerminal(c.App.Reader) {
		return identity{}, usageErrorf("--%s %s needs --%s, or --%s %s:PASSWORD", nameFlag, user.name, passwordFlag, nameFlag, user.name)
	}
	typed, err := promptPassword(c, "Password for "+user.name+": ")
	if err == nil && typed == "" {
		return identity{}, usageErrorf("the password of %s is empty", user.name)
	}
	user.password = typed
	return user, err
}

// withoutRetry makes a failed send close its stream. Otherwise gRPC retries a stream that no
// server has seen on the next connection, after its sender has given up: etcd's client
// would renew no lease on it any more.
func withoutRetry(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption) (grpc.ClientStream, error) {
	if d.ClientStreams {
		o = append(o[:len(o):len(o)], grpc.MaxRetryRPCBufferSize(0))
	}
	return open(ctx, d, conn, method, o...)
}
