// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"errors"
	"net/http"

	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/reason"
)

// LoginError gives an error of a login a code, and keeps its reason. Unavailable means that the
// same login may work later.
func LoginError(err error) error {
	refused := new(client.Refused)
	switch {
	case errors.Is(err, client.ErrToken), errors.Is(err, agent.ErrWho):
		return reason.Status(codes.InvalidArgument, err)
	case errors.Is(err, agent.ErrNoLogin):
		return reason.Status(codes.FailedPrecondition, err)
	case errors.Is(err, client.ErrCluster), errors.Is(err, agent.ErrCluster):
		return outsiderError{err}
	case errors.As(err, &refused) && refused.Code < 500 && refused.Code != http.StatusTooManyRequests:
		return reason.Status(codes.PermissionDenied, err)
	}
	return reason.Status(codes.Unavailable, err)
}

func (j *Joiner) logInAtOneOf(ctx context.Context, token string, addresses []string) error {
	return askOneOf(addresses, func(address string) error {
		attempt, cancel := context.WithTimeout(ctx, admissionTimeout)
		defer cancel()
		switch err := agent.Create(attempt, j.dir.AgentPath(), address, token); {
		case datadir.IsDiskFailure(err):
			return err
		case err != nil:
			return LoginError(err)
		}
		j.log.Info("logged in as an agent", "by", address)
		return nil
	})
}
