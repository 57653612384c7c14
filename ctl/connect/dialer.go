// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"net"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/memberlist"
	"github.com/cleatd/cleat/internal/onecluster"
	"github.com/cleatd/cleat/internal/usertext"
)

// Dialer says how to reach a member, and as whom. It is a value, which commands may copy and
// change.
type Dialer struct {
	Socket      string // empty: over the network
	Endpoints   []string
	Files       client.Config
	Verify      Verification
	Identity    *Identity     // nil: from the global flags
	Context     string        // which files and endpoints come from; empty: from the command line
	MaxAttempts uint          // of a call; 0: the default of etcd's client
	MaxBackoff  time.Duration // between two attempts to connect; 0: gRPC's default of two minutes

	Pin *onecluster.Pin // keeps the connection with its cluster; may be nil
}

// Choose selects the member by the flag with the highest precedence: command line,
// CLEATCTL_*, ETCDCTL_*. Without any it uses the current context, and otherwise the Unix
// socket.
func Choose(c *cli.Context) (Dialer, error) {
	socket, network, named := cmdline.SourceOf(c, "socket"), max(cmdline.SourceOf(c, "endpoints"), cmdline.SourceOf(c, "discovery-srv")), cmdline.SourceOf(c, "context")
	if socket != cmdline.FromDefault && socket == network {
		return Dialer{}, cmdline.Errorf("--socket and --endpoints cannot be combined")
	}
	if socket != cmdline.FromDefault && socket == named {
		return Dialer{}, cmdline.Errorf("--socket and --context cannot be combined")
	}
	if c.String("user") == "" && cmdline.SourceOf(c, "password") == cmdline.FromCommandLine {
		return Dialer{}, cmdline.Errorf("--password needs --user NAME")
	}
	files, err := TLSFiles(c)
	if err != nil {
		return Dialer{}, err
	}
	switch strongest := max(network, named); {
	case socket > strongest:
		return socketDialer(c, files, "")
	case named != cmdline.FromDefault:
		return ContextDialer(c, c.String("context"), files)
	case network != cmdline.FromDefault:
		endpoints, err := URLsFromFlags(c)
		if err != nil {
			return Dialer{}, err
		}
		return NewDialer(endpoints, files, VerificationFromFlags(c)), nil
	}
	current, err := client.CurrentContext()
	if err != nil {
		return Dialer{}, fmt.Errorf("read the current context: %w", err)
	}
	if current != "" {
		return ContextDialer(c, current, files)
	}
	return socketDialer(c, files, "")
}

// ChooseSocket is for requests that are only served through the Unix socket.
// It ignores endpoints in the environment, which are meant for other commands.
func ChooseSocket(c *cli.Context) (Dialer, error) {
	if cmdline.SourceOf(c, "endpoints") == cmdline.FromCommandLine {
		return Dialer{}, cmdline.Errorf("%s only works through the Unix socket: run it on a member, without --endpoints", cmdline.CommandPath(c))
	}
	if cmdline.SourceOf(c, "context") == cmdline.FromCommandLine {
		return Dialer{}, cmdline.Errorf("%s only works through the Unix socket: run it on a member, without --context", cmdline.CommandPath(c))
	}
	d, err := socketDialer(c, client.Config{}, cmdline.CommandPath(c))
	d.MaxAttempts = 1 // do not retry a timeout that the member reports
	return d, err
}

// socketDialer finds the Unix socket. only is the command if it has no other way to
// the member, otherwise empty.
func socketDialer(c *cli.Context, files client.Config, only string) (Dialer, error) {
	for _, name := range []string{"cacert", "cert", "key"} {
		if cmdline.SourceOf(c, name) == cmdline.FromCommandLine && !c.Bool("cluster") {
			return Dialer{}, cmdline.Errorf("--%s needs --endpoints HOST:PORT: the Unix socket uses no certificates", name)
		}
	}
	return NewSocketDialer(c, files, only)
}

// NewSocketDialer finds the Unix socket without rejecting --cacert, --cert and --key, for a
// command that uses them for another cluster. only is as for socketDialer.
func NewSocketDialer(c *cli.Context, files client.Config, only string) (Dialer, error) {
	path := c.String("socket")
	if path == "" {
		found, ok := FindSocket(cmdline.SocketPaths())
		if !ok {
			if reason := failedStart(cmdline.SocketPaths()[0]); reason != "" {
				return Dialer{}, errors.New(reason)
			}
			return Dialer{}, errNoSocket(runtime.GOOS, cmdline.SocketPaths(), only)
		}
		path = found
	}
	return Dialer{Socket: path, Endpoints: []string{socketURL(path)}, Files: files}, nil
}

// URLsFromFlags returns the endpoints that --discovery-srv finds, or else those of
// --endpoints.
func URLsFromFlags(c *cli.Context) ([]string, error) {
	if c.String("discovery-srv") != "" {
		return discover(c, net.DefaultResolver)
	}
	var endpoints []string
	for list := range strings.SplitSeq(cmdline.CommaList(c, "endpoints"), ",") {
		if path := strings.TrimSpace(list); strings.HasPrefix(path, "unix:") {
			endpoints = append(endpoints, path) // which may contain blanks
			continue
		}
		for endpoint := range strings.FieldsSeq(list) {
			endpoints = append(endpoints, usertext.Word(endpoint))
		}
	}
	if len(endpoints) == 0 {
		return nil, cmdline.Errorf("--endpoints is empty: use HOST:PORT, or omit it to use the Unix socket")
	}
	return endpoints, nil
}

// NewDialer returns a dialer for the network, or for a Unix socket if that is the only
// endpoint.
func NewDialer(endpoints []string, files client.Config, how Verification) Dialer {
	d := Dialer{Endpoints: endpoints, Files: files, Verify: how}
	if path, ok := strings.CutPrefix(endpoints[0], "unix://"); ok && len(endpoints) == 1 {
		d.Socket = path
	}
	return d
}

// TLSFiles returns --cacert, --cert and --key. It rejects half of a key pair.
func TLSFiles(c *cli.Context) (client.Config, error) {
	files := client.Config{CACert: c.String("cacert"), Cert: c.String("cert"), Key: c.String("key")}
	if files.Cert != "" && files.Key == "" {
		return files, cmdline.Errorf("--cert needs --key FILE, its private key")
	}
	if files.Key != "" && files.Cert == "" {
		return files, cmdline.Errorf("--key needs --cert FILE, its certificate")
	}
	return files, nil
}

// Connect returns a client whose connection is ready, or says why the member is unreachable.
// etcd's client alone would only report a timeout. The caller closes the client.
func (d Dialer) Connect(c *cli.Context) (*clientv3.Client, error) {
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
	if err := WaitReady(ctx, opened.ActiveConnection(), d.Socket); err != nil {
		_ = opened.Close()
		return nil, d.explainUnreachable(c, err)
	}
	return opened, nil
}

// WaitReady returns when the connection is ready. For a Unix socket, it fails when that
// has disappeared: systemd closes it if the member cannot start.
func WaitReady(ctx context.Context, conn *grpc.ClientConn, socket string) error {
	for {
		state := conn.GetState()
		if state == connectivity.Ready {
			return nil
		}
		if socket != "" && state == connectivity.TransientFailure {
			if err := TryConnect(ctx, socket); err != nil {
				return err
			}
		}
		conn.Connect()
		if !conn.WaitForStateChange(ctx, state) {
			return ctx.Err()
		}
	}
}

func (d Dialer) config(c *cli.Context) (clientv3.Config, error) {
	user, err := d.identify(c)
	if err != nil {
		return clientv3.Config{}, err
	}
	config := clientv3.Config{
		Endpoints:            d.Endpoints,
		DialTimeout:          c.Duration("dial-timeout"),
		DialKeepAliveTime:    c.Duration("keepalive-time"),
		DialKeepAliveTimeout: c.Duration("keepalive-timeout"),
		MaxUnaryRetries:      d.MaxAttempts,
		MaxCallSendMsgSize:   c.Int("max-request-bytes"),
		MaxCallRecvMsgSize:   c.Int("max-recv-bytes"),
		Username:             user.name,
		Password:             user.password,
		Token:                user.token,
		Logger:               clientLogger(c),
	}
	// MaxCallRecvMsgSize does not cover the admin services, whose lists can be long.
	receive := grpc.MaxCallRecvMsgSize(cmp.Or(config.MaxCallRecvMsgSize, math.MaxInt32))
	config.DialOptions = append(config.DialOptions, grpc.WithDefaultCallOptions(receive), grpc.WithChainStreamInterceptor(withRenewalErrors, withoutRetry))
	config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(withAdvertisedURLs))
	asUser := d
	asUser.Identity = &user // explaining a denial must not prompt again
	config.DialOptions = append(config.DialOptions, attemptOf(c).recordDenials(asUser)...)
	if d.Socket != "" && cmdline.SourceOf(c, "dial-timeout") == cmdline.FromDefault {
		config.DialTimeout = socketTimeout
	}
	if d.MaxBackoff > 0 {
		config.DialOptions = append(config.DialOptions, limitBackoff(d.MaxBackoff, config.DialTimeout))
	}
	if d.Pin != nil {
		config.DialOptions = append(config.DialOptions, d.Pin.DialOptions()...)
	}
	if d.Socket != "" {
		dialer, err := dialSocket(d.Socket, c)
		config.DialOptions = append(config.DialOptions, grpc.WithContextDialer(dialer))
		return config, err
	}
	if d.usesTLS(d.Endpoints[0]) {
		certificates, err := d.credentials()
		if err != nil {
			return config, err
		}
		config.DialOptions = append(config.DialOptions, grpc.WithTransportCredentials(certificates))
	}
	return config, nil
}

// withAdvertisedURLs asks for the members' own addresses, also at an agent or a socket.
func withAdvertisedURLs(ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, o ...grpc.CallOption) error {
	if method == pb.Cluster_MemberList_FullMethodName {
		ctx = metadata.AppendToOutgoingContext(ctx, memberlist.AdvertisedKey, "true")
	}
	return invoke(ctx, method, request, response, conn, o...)
}

// identify returns who the dialer authenticates as. It may prompt for a password.
func (d Dialer) identify(c *cli.Context) (Identity, error) {
	if d.Identity != nil {
		return *d.Identity, nil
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

// Verification holds the TLS flags besides the certificate files.
type Verification struct {
	RequireTLS bool   // TLS to addresses without a scheme, also without files
	skipVerify bool   // accept any certificate of the member
	serverName string // the name that the member's certificate must contain; empty: the address

	Bundle *client.Bundle // of the context, which knows the members; nil without one
	Chosen bool           // flags replace the context's endpoints or CA
}

// checkServer refuses a server that poses as a member of the context's cluster.
func (v Verification) checkServer(leaf *x509.Certificate) error {
	if v.Bundle == nil || v.skipVerify {
		return nil
	}
	return v.Bundle.CheckServer(leaf, v.Chosen)
}

// VerificationFromFlags warns if verification is disabled.
func VerificationFromFlags(c *cli.Context) Verification {
	t := Verification{RequireTLS: !c.Bool("insecure-transport"), skipVerify: c.Bool("insecure-skip-tls-verify")}
	if !c.Bool("insecure-discovery") {
		t.serverName = c.String("discovery-srv")
	}
	if t.skipVerify {
		terminal.Note(c, "--insecure-skip-tls-verify disables the verification of members: use --cacert FILE, which cleatctl cert issue writes, instead")
	}
	return t
}

func (d Dialer) usesTLS(endpoint string) bool {
	if strings.HasPrefix(endpoint, "http://") || strings.HasPrefix(endpoint, "unix:") {
		return false
	}
	return d.Files != (client.Config{}) || d.Verify.RequireTLS || d.Verify.skipVerify || strings.HasPrefix(endpoint, "https://")
}

func (d Dialer) credentials() (credentials.TransportCredentials, error) {
	if d.Verify.skipVerify {
		config, err := d.tlsConfig("h2")
		return credentials.NewTLS(config), err
	}
	certificates, err := d.Files.Credentials()
	if err != nil {
		return nil, explainFiles(err)
	}
	if d.usesBundle() {
		certificates = d.Verify.Bundle.Credentials()
	}
	certificates = certificate.CheckServer(certificates, d.Verify.checkServer)
	if guard := d.guard(); guard != nil {
		certificates = certificate.CheckServer(certificates, func(leaf *x509.Certificate) error { return guard.Check(context.Background(), leaf) })
	}
	if d.Verify.serverName == "" {
		return certificates, nil
	}
	//lint:ignore SA1019 gRPC's other way is a dialed authority, which all calls would show
	return certificates, certificates.OverrideServerName(d.Verify.serverName)
}

// guard returns nil unless requests may go to any endpoint of a context.
func (d Dialer) guard() *onecluster.Guard {
	if !d.usesBundle() || d.Verify.Chosen || len(d.Endpoints) < 2 {
		return nil
	}
	return onecluster.NewGuard(d.Verify.Bundle)
}

func (d Dialer) usesBundle() bool {
	return d.Verify.Bundle != nil && d.Files == d.Verify.Bundle.Files()
}

// tlsConfig is for connections that gRPC does not make.
func (d Dialer) tlsConfig(protocol string) (*tls.Config, error) {
	config, err := d.Files.TLS()
	if err != nil {
		return nil, explainFiles(err)
	}
	config.ServerName, config.InsecureSkipVerify = d.Verify.serverName, d.Verify.skipVerify
	config.NextProtos = []string{protocol}
	if d.usesBundle() || certificate.TrustsCluster(config) {
		config.NextProtos = append(config.NextProtos, certificate.MemberProtocol)
	}
	config.VerifyConnection = func(c tls.ConnectionState) error { return d.Verify.checkServer(c.PeerCertificates[0]) }
	return config, nil
}

func explainFiles(err error) error {
	return fmt.Errorf("%w: cleatctl cert issue NAME, typed on a member, makes the three files", err)
}

// Identity is a token, or a user with a password. If it is empty, the certificate or
// the Unix socket identifies the user.
type Identity struct{ name, password, token string }

// identityFromFlags prefers a token to a user name.
func identityFromFlags(c *cli.Context) (Identity, error) {
	if token := c.String("auth-jwt-token"); token != "" {
		return Identity{token: token}, nil
	}
	return PasswordIdentity(c, "user", "password")
}

// PasswordIdentity prompts for a missing password if standard input is a terminal. It
// refuses an empty one: etcd's client would then connect without the user, which on the
// Unix socket means as administrator.
func PasswordIdentity(c *cli.Context, nameFlag, passwordFlag string) (Identity, error) {
	user := Identity{name: c.String(nameFlag), password: c.String(passwordFlag)}
	if user.name == "" && c.IsSet(nameFlag) {
		return Identity{}, cmdline.EmptyFlagError(nameFlag)
	}
	if user.name == "" || user.password != "" {
		return user, nil
	}
	if name, password, ok := strings.Cut(user.name, ":"); ok {
		if name == "" || password == "" {
			return Identity{}, cmdline.Errorf("--%s %q needs a name and a password, as in NAME:PASSWORD: is a variable empty?", nameFlag, name+":")
		}
		return Identity{name: name, password: password}, nil
	}
	if c.IsSet(passwordFlag) {
		return Identity{}, cmdline.Errorf("--%s is empty: is a variable empty? Omit it to type the password of %s", passwordFlag, user.name)
	}
	if !terminal.IsTerminal(c.App.Reader) {
		return Identity{}, cmdline.Errorf("--%s %s needs --%s, or --%s %s:PASSWORD", nameFlag, user.name, passwordFlag, nameFlag, user.name)
	}
	typed, err := terminal.PromptPassword(c, "Password for "+user.name+": ")
	if err == nil && typed == "" {
		return Identity{}, cmdline.Errorf("the password of %s is empty", user.name)
	}
	user.password = typed
	return user, err
}

// clientLogger is silent unless --debug is set: errors contain what matters, and
// scripts read standard error.
func clientLogger(c *cli.Context) *zap.Logger {
	if !c.Bool("debug") {
		return zap.NewNop()
	}
	encoder := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
	return zap.New(zapcore.NewCore(encoder, zapcore.AddSync(c.App.ErrWriter), zap.DebugLevel)).Named("client")
}

// LiftRequestLimit leaves the size of a request to the members, unless --max-request-bytes
// is set. It is for commands that write values which a cluster has accepted before.
func LiftRequestLimit(c *cli.Context) {
	if c.Int("max-request-bytes") == 0 {
		_ = c.Set("max-request-bytes", strconv.Itoa(math.MaxInt32)) // the flag exists and takes a number
	}
}
