// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"net/http"

	"github.com/go-chi/chi/v5"
	"github.com/smallstep/certificates/acme"
	acmeapi "github.com/smallstep/certificates/acme/api"
)

// routeACME routes smallstep's ACME handlers, with a directory of its own. smallstep's
// directory offers keyChange, which its handlers do not implement. RFC 8555, section 7.1,
// does not require that resource.
func routeACME(r chi.Router) {
	acmeapi.Route(r)
	path := acme.GetUnescapedPathSuffix(acme.DirectoryLinkType, "{provisionerID}")
	handler := func(w http.ResponseWriter, r *http.Request) {
		acme.MustLinkerFromContext(r.Context()).Middleware(http.HandlerFunc(writeDirectory)).ServeHTTP(w, r)
	}
	r.Get(path, handler)
	r.Head(path, handler)
}

func writeDirectory(w http.ResponseWriter, r *http.Request) {
	link := func(to acme.LinkType) string { return acme.MustLinkerFromContext(r.Context()).GetLink(r.Context(), to) }
	writeJSON(w, http.StatusOK, map[string]string{
		"newNonce":   link(acme.NewNonceLinkType),
		"newAccount": link(acme.NewAccountLinkType),
		"newOrder":   link(acme.NewOrderLinkType),
		"revokeCert": link(acme.RevokeCertLinkType),
	})
}
