// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"errors"

	"github.com/cleatd/cleat/ctl/internal/guarded"
)

// conflictError means that others have changed these keys since the page read them.
type conflictError []string

func (keys conflictError) Error() string {
	return "somebody else has changed " + guarded.Quote(keys) + " in the meantime"
}

// rewordConflict returns other errors as they are. The wording of package guarded is for
// commands that have printed a difference, and names the keys twice.
func rewordConflict(err error) error {
	if conflict, ok := errors.AsType[*guarded.ConflictError](err); ok {
		return conflictError(conflict.Keys)
	}
	return err
}
