// SPDX-License-Identifier: Apache-2.0

// Package witness has the clients that judge a break in a cluster's history: a restore, a
// recovery or a take-over. They keep running through it, and know nothing of it, as an
// application would not. Packages fleet and life use them for two rules.
//
// No revision has two meanings. A [Watcher] that resumes gets every later change or is canceled
// as compacted, and the fencing tokens of a [Holder] keep rising.
//
// A cluster that has handed over stops acting for the data. See [Bystander].
package witness

import "errors"

// The errors of broken rules. Any other error of this package may pass when the call is repeated.
var (
	ErrRepeated = errors.New("witness: a revision is used again")
	ErrMissed   = errors.New("witness: a watcher has missed a change")
	ErrLockLost = errors.New("witness: the holder has lost its lock")
	ErrActs     = errors.New("witness: a cluster that has handed over acts for the data")
)

// IsViolation reports whether an error is one of those.
func IsViolation(err error) bool {
	return errors.Is(err, ErrRepeated) || errors.Is(err, ErrMissed) || errors.Is(err, ErrLockLost) ||
		errors.Is(err, ErrActs)
}
