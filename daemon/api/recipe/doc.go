// SPDX-License-Identifier: Apache-2.0

// Package recipe is the protocol of etcd's lock and election services, with the
// code generated from it. Names and field numbers are etcd's and never change.
//
// Package api implements the services.
package recipe

//go:generate ./generate.sh
