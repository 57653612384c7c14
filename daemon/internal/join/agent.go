// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/usertext"
)

// LoginError gives an error of a login a code, and keeps its reason. Unavailable means that the
// same login may work later.
func LoginError(err error) error {
	refused := new(client.Refused)
	switch {
	case errors.Is(err, client.ErrToken), errors.Is(err, agent.ErrWho):
		return reason.Status(codes.InvalidArgument, err)
	case errors.Is(err, client.ErrCluster), errors.Is(err, agent.ErrCluster):
		return outsiderError{err}
	case errors.As(err, &refused) && refused.Code < 500 && refused.Code != http.StatusTooManyRequests:
		return reason.Status(codes.PermissionDenied, err)
	}
	return reason.Status(codes.Unavailable, err)
}

// HasAgentToken reports whether systemd passes a token for LogInFromCredential.
func HasAgentToken() bool {
	path, _ := credential.Path(credential.AgentToken) // LogInFromCredential has reported an error
	return path != ""
}

// LogInFromCredential makes a new, unused or logged-out machine an agent if systemd passes a
// token for that. It retries until a member responds.
func (j *Joiner) LogInFromCredential(ctx context.Context) error {
	path, err := credential.Path(credential.AgentToken)
	if err != nil || path == "" {
		return err
	}
	if f, err := j.dir.ReadFacts(); err != nil || !f.Blank && !j.dir.Unused() && f.State() != lifecycle.LoggedOut {
		return err
	}
	token, err := os.ReadFile(path)
	if err != nil {
		return datadir.SettingError("credential "+credential.AgentToken, err)
	}
	addresses, err := credential.JoinAddresses(j.settings.Config())
	if err == nil && len(addresses) == 0 {
		err = fmt.Errorf("%w: %s needs the setting join, or the credential join, with HOST:2381 of a member",
			settings.ErrConfig, path)
	}
	if err != nil {
		return err
	}
	return j.repeatJoin(ctx, addresses, func(ctx context.Context) error {
		return j.logInAtOneOf(ctx, string(usertext.Decode(token)), addresses)
	})
}

func (j *Joiner) logInAtOneOf(ctx context.Context, token string, addresses []string) error {
	return askOneOf(addresses, func(address string) error {
		attempt, cancel := context.WithTimeout(ctx, admissionTimeout)
		defer cancel()
		switch err := agent.Create(attempt, j.dir.AgentPath(), address, strings.TrimSpace(token)); {
		case datadir.IsDiskFailure(err):
			return err
		case err != nil:
			return LoginError(err)
		}
		j.log.Info("logged in as an agent", "by", address)
		return nil
	})
}
