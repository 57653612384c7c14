// SPDX-License-Identifier: Apache-2.0

package jsonapi

import (
	"encoding/json"
	"net/http"

	"go.etcd.io/etcd/api/v3/version"
)

// Clients decide by the reported version which features they may use, so these
// are the versions of the etcd whose API this is.
const (
	ClusterVersion = "3.7.0"
	StorageVersion = "3.7.0"
)

// WriteVersion writes the response of /version. cleat is the version of this program.
func WriteVersion(w http.ResponseWriter, cleat string) {
	text, _ := json.Marshal(struct { // strings always marshal
		Server  string `json:"etcdserver"`
		Cluster string `json:"etcdcluster"`
		Storage string `json:"storage"`
		Cleat   string `json:"cleat,omitempty"`
	}{version.Version, ClusterVersion, StorageVersion, cleat})
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(text) // the client may have disconnected
}
