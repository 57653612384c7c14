// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"errors"

	"github.com/cleatd/cleat/ctl/plan"
)

// conflictError means that others have changed these keys since the page read them.
type conflictError []string

func (keys conflictError) Error() string {
	return "somebody else has changed " + plan.QuoteKeys(keys) + " in the meantime"
}

// rewordConflict returns other errors as they are. The wording of package plan is for
// commands that have printed a difference, and names the keys twice.
func rewordConflict(err error) error {
	if conflict, ok := errors.AsType[*plan.ConflictError](err); ok {
		return conflictError(conflict.Keys)
	}
	return err
}
