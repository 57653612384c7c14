// SPDX-License-Identifier: Apache-2.0

// Package kube has what cleatctl knows about Kubernetes: a [Client] for its API server, and
// [Decode], which makes the values that kube-apiserver stores readable.
package kube
