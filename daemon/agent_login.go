// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/internal/usertext"
)

// becomeAgent makes the machine of this member an agent. When it returns, the identity
// is on disk, and the process restarts with it.
func (d *Daemon) becomeAgent(ctx context.Context, r *admin.LogInAgentRequest) (*admin.LogInAgentResponse, error) {
	if !d.joinLock.TryLock() {
		return nil, errJoining
	}
	defer d.joinLock.Unlock()
	if r.Who != "" || r.Namespace != "" {
		return nil, status.Error(codes.FailedPrecondition, "this machine is no agent yet: log in without --for and --namespace first, for root and the group cleat")
	}
	if d.dir.ChangesOwner() {
		return nil, errJoining
	}
	if err := d.checkMayLeaveCluster(ctx, r.Discard); err != nil {
		return nil, err
	}
	next := d.replaceMember(d.isUnused(ctx))
	if err := agent.Create(ctx, d.dir.AgentPath(), r.Address, r.Token); err != nil {
		d.failIfReplaced("becoming an agent", err)
		return nil, loginError(err)
	}
	d.log.Info("logged in as an agent", "by", r.Address)
	d.requestRestart(restart{"becoming an agent", next})
	return agentLogin(d.dir.AgentPath())
}

var errJoining = status.Error(codes.Aborted, "this machine is already joining a cluster or logging in")

func (d *Daemon) requestRestart(next restart) {
	select {
	case d.restarts <- next:
	default: // a restart is already pending
	}
}

// agentLogin describes the login of a new agent.
func agentLogin(dir string) (*admin.LogInAgentResponse, error) {
	users, err := agent.Users(dir)
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	leaf := users[0].Certificate()
	return &admin.LogInAgentResponse{User: leaf.Subject.CommonName, NotAfter: timestamppb.New(leaf.NotAfter)}, nil
}

// loginError gives an error of a login a code. Unavailable means that the same login may
// work later.
func loginError(err error) error {
	refused := new(client.Refused)
	switch {
	case errors.Is(err, client.ErrToken), errors.Is(err, agent.ErrWho):
		return status.Error(codes.InvalidArgument, err.Error())
	case errors.Is(err, client.ErrCluster), errors.Is(err, agent.ErrCluster):
		return outsiderError{err}
	case errors.As(err, &refused) && refused.Code < 500:
		return status.Error(codes.PermissionDenied, err.Error())
	}
	return status.Error(codes.Unavailable, err.Error())
}

func hasAgentToken() bool {
	path, _ := credential.Path(credential.AgentToken) // logInFromCredential has reported an error
	return path != ""
}

// logInFromCredential makes a new or unused machine an agent if systemd passes a token for that.
// It retries until a member answers.
func (d *Daemon) logInFromCredential(ctx context.Context) error {
	path, err := credential.Path(credential.AgentToken)
	if err != nil || path == "" || !d.dir.IsNew() && !d.dir.Unused() {
		return err
	}
	token, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("%w: credential %s: %v", ErrConfig, credential.AgentToken, err)
	}
	addresses, err := credential.JoinAddresses(d.config())
	if err == nil && len(addresses) == 0 {
		err = fmt.Errorf("%w: %s needs the setting join, or the credential join, with HOST:2381 of a member", ErrConfig, path)
	}
	if err != nil {
		return err
	}
	return d.repeatJoin(ctx, addresses, func(ctx context.Context) error {
		return d.logInAtOneOf(ctx, string(usertext.Decode(token)), addresses)
	})
}

func (d *Daemon) logInAtOneOf(ctx context.Context, token string, addresses []string) error {
	return askOneOf(addresses, func(address string) error {
		attempt, cancel := context.WithTimeout(ctx, admissionTimeout)
		defer cancel()
		switch err := agent.Create(attempt, d.dir.AgentPath(), address, strings.TrimSpace(token)); {
		case datadir.IsDiskFailure(err):
			return err
		case err != nil:
			return loginError(err)
		}
		d.log.Info("logged in as an agent", "by", address)
		return nil
	})
}

// logOut ends the role of an agent.
func (d *Daemon) logOut() (*admin.LogOutAgentResponse, error) {
	if !d.joinLock.TryLock() {
		return nil, errJoining
	}
	defer d.joinLock.Unlock()
	if path, err := credential.Path(credential.AgentToken); err != nil || path != "" {
		return nil, status.Errorf(codes.FailedPrecondition,
			"cleatd would log in again with the credential %s: remove it (/etc/credstore/%s%s) and restart cleatd first", credential.AgentToken, credential.Prefix, credential.AgentToken)
	}
	reply := new(admin.LogOutAgentResponse)
	for _, u := range d.agent.Status().Users {
		reply.Users = append(reply.Users, u.Name)
	}
	d.requestRestart(restart{"logging out", func() error {
		if err := d.dir.RemoveAgent(); err != nil {
			return err
		}
		return d.leaveAgent()
	}})
	return reply, nil
}
