// SPDX-License-Identifier: Apache-2.0

package admin

// An agent adds these trailers to its response to etcd's AuthStatus, also to an error. Its
// clients have no certificate, and so cannot know otherwise as whom they act.
const (
	// AgentUserTrailer is the user of the cluster, for requests without a token.
	AgentUserTrailer = "cleat-agent-user-bin"
	// AgentNamespaceTrailer is the prefix that the agent adds to the client's keys.
	AgentNamespaceTrailer = "cleat-agent-namespace-bin"
)

// LinearizableKey in the metadata of etcd's Snapshot request, with any value, makes the snapshot a
// linearizable read: it has every write that was acknowledged before the request. etcd and cleat 0.1.0
// ignore it.
const LinearizableKey = "cleat-linearizable"
