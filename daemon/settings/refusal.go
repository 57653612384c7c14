// SPDX-License-Identifier: Apache-2.0

package settings

import "fmt"

// Refusef returns an error that counts as [ErrConfig], because only the administrator can fix
// its cause. That cause is no setting, so its text does not begin with "configuration".
func Refusef(format string, args ...any) error { return refusal{fmt.Errorf(format, args...)} }

type refusal struct{ error }

func (r refusal) Unwrap() []error { return []error{ErrConfig, r.error} }
