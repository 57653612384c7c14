// SPDX-License-Identifier: Apache-2.0

package api

import "github.com/cleatd/cleat/admin"

// Limits returns the use of each limit at this member. It neither waits nor reads the store.
func (s *Server) Limits() []*admin.LimitUse {
	return nil
}
