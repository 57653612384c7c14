// SPDX-License-Identifier: Apache-2.0

package members

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
)

// withRunningMember is connect.WithMember for a command that cleatd has too, for a stopped
// member. It names that one if it cannot connect.
func withRunningMember(c *cli.Context, timeout time.Duration, call connect.Func) error {
	connected := false
	err := connect.WithMember(c, timeout, func(ctx context.Context, s *connect.Session) error {
		connected = true
		return call(ctx, s)
	})
	if err == nil || connected || errors.As(err, new(cmdline.Error)) {
		return err
	}
	return fmt.Errorf("%w; %s", err, offlineAdvice(c))
}

func offlineAdvice(c *cli.Context) string {
	return fmt.Sprintf("if the member is stopped or cannot start, run sudo cleatd %s with the same arguments", c.Command.Name)
}
