// SPDX-License-Identifier: Apache-2.0

package api

import "github.com/cleatd/cleat/api/internal/admission"

const browseService = "cleat.admin.v1.Browse"

type browseServer struct {
	*replica
	admission  *admission.Controller
	authorizer *authorizer
}

func (s *browseServer) describe(d *description) {}
