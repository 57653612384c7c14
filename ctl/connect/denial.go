// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/urfave/cli/v2"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/usertext"
)

// etcd's "permission denied" names neither the user nor the key, and clients match its text.
// So each connection remembers the last request that was denied. If the command fails for that
// reason, ExplainDenial asks the member what any user may know about itself.

// denial is a request that a member has refused for lack of a permission, of its user, or of space.
type denial struct {
	dialer  Dialer
	request any
}

// recordDenials returns the options with which a connection of d records denied requests.
func (a *attempt) recordDenials(d Dialer) []grpc.DialOption {
	record := func(request any) { a.denied.Store(&denial{d, request}) }
	unary := func(ctx context.Context, method string, request, response any, conn *grpc.ClientConn,
		invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		err := invoke(ctx, method, request, response, conn, options...)
		if cmdline.MayBeDenied(err) {
			record(request)
		} else if isNoSpace(err) {
			a.unstored.Store(&denial{d, request})
		}
		return err
	}
	stream := func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		opened, err := open(ctx, desc, conn, method, options...)
		if err != nil {
			return nil, err
		}
		return &denialStream{ClientStream: opened, record: record}, nil
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(stream)}
}

// denialStream blames a denial on the last request. For a watch that is exact, because etcd's
// client creates one at a time.
type denialStream struct {
	grpc.ClientStream
	record func(request any)
	last   atomic.Pointer[any]
}

func (s *denialStream) SendMsg(request any) error {
	watch, isWatch := request.(*pb.WatchRequest)
	if !isWatch || watch.GetCreateRequest() != nil {
		s.last.Store(&request)
	}
	return s.ClientStream.SendMsg(request)
}

func (s *denialStream) RecvMsg(response any) error {
	err := s.ClientStream.RecvMsg(response)
	watch, _ := response.(*pb.WatchResponse)
	watchDenied := watch.GetCreated() && cmdline.IsWatchDenial(watch.GetCancelReason())
	if last := s.last.Load(); last != nil && (watchDenied || cmdline.MayBeDenied(err)) {
		s.record(*last)
	}
	return err
}

// ExplainDenial adds to a denial the user, what it lacks, and the command that grants it. It
// returns other errors unchanged, and so those that the command has explained itself.
func ExplainDenial(c *cli.Context, err error) error {
	last := attemptOf(c).denied.Load()
	if last == nil || !cmdline.MayBeDenied(err) || cmdline.IsExplained(err) {
		return err
	}
	user := last.dialer.lookUpUser(c, !cmdline.IsDenied(err))
	if !cmdline.IsDenied(err) && !user.Unknown {
		return err // the request has named another user that does not exist
	}
	folder, _ := attemptOf(c).folder.Load().(string)
	return cmdline.Denied{Err: err, Advice: grantAdvice(user, last.request, folder)}
}

// AdviseFolder makes [ExplainDenial] advise a permission for a whole folder, for a command whose
// keys in it differ from run to run. The folder /app is /app/, and does not include /app-admin.
func AdviseFolder(c *cli.Context, folder string) {
	attemptOf(c).folder.Store(strings.TrimSuffix(folder, "/") + "/")
}

// lookUpUser opens another connection, and returns what it can find out about its user. With
// existenceOnly, it sends an administrative request, which fails if the user does not exist.
func (d Dialer) lookUpUser(c *cli.Context, existenceOnly bool) deniedUser {
	ctx, cancel := context.WithTimeout(c.Context, outageTimeout)
	defer cancel()
	d.MaxAttempts, d.Pin = 1, nil
	config, err := d.config(c)
	if err != nil {
		return deniedUser{}
	}
	user := deniedUser{Name: config.Username}
	hasToken := config.Username != "" || config.Token != ""
	if !hasToken {
		user.Name = d.certificateUser()
	}
	config.Context = ctx
	client, err := clientv3.New(config)
	if err != nil {
		return user
	}
	defer client.Close()
	auth := pb.NewAuthClient(client.ActiveConnection())
	if d.Socket != "" {
		var trailer metadata.MD
		_, _ = auth.AuthStatus(ctx, new(pb.AuthStatusRequest), grpc.Trailer(&trailer)) // an error has the trailer too
		user.Namespace = strings.Join(trailer.Get(admin.AgentNamespaceTrailer), "")
		if !hasToken {
			user.Name = strings.Join(trailer.Get(admin.AgentUserTrailer), "")
		}
	}
	switch {
	case user.Name == "":
	case existenceOnly:
		_, err = auth.UserList(ctx, new(pb.AuthUserListRequest))
	default:
		var roles []string
		roles, user.Permissions, err = readPermissions(ctx, auth, user.Name)
		user.Root = !hasToken && d.Socket == "" && slices.Contains(roles, "root")
	}
	user.Unknown = errors.Is(cmdline.EtcdError(err), rpctypes.ErrUserNotFound)
	return user
}

// certificateUser returns the user in the client certificate, or nothing.
func (d Dialer) certificateUser() string {
	if !d.UsesTLS() {
		return ""
	}
	text, _ := usertext.ReadFileUpTo(d.Files.Cert, usertext.MaxSmallFile) // without the file there are no certificates
	certificates, _ := certificate.ParsePEM(text)
	if len(certificates) == 0 {
		return ""
	}
	return certificates[0].Subject.CommonName
}

// readPermissions returns the roles of a user, and their permissions.
func readPermissions(ctx context.Context, auth pb.AuthClient, user string) ([]string, []*authpb.Permission, error) {
	response, err := auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: user})
	if err != nil {
		return nil, nil, err
	}
	var all []*authpb.Permission
	for _, name := range response.GetRoles() {
		role, err := auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: name})
		if err != nil {
			return response.GetRoles(), nil, err
		}
		all = append(all, role.GetPerm()...)
	}
	return response.GetRoles(), all, nil
}
