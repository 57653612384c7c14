// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"errors"
	"fmt"

	"github.com/cleatd/cleat/daemon/internal/chain"
)

// prune measures the window by the cluster's uptime, which no clock can advance.
func (a *archiver) prune(id chain.ID) func(context.Context) error {
	return func(ctx context.Context) error {
		c, err := chain.Open(ctx, a.store, id)
		if err == nil {
			_, err = c.Prune(ctx, a.Machine.Uptime()-a.config.ContinuousBackupKeep, a.newPause(ctx))
		}
		if _, broken := errors.AsType[*chain.BrokenError](err); broken {
			return fmt.Errorf("%w; delete that base", err)
		}
		return err
	}
}
