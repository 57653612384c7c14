// SPDX-License-Identifier: Apache-2.0

package tlsconn

import (
	"cmp"
	"strings"
)

// The listeners, as the log names them.
const (
	ClientListener = "client"
	PeerListener   = "peer"
	CAListener     = "ca"
)

// Diagnosis explains a failed handshake.
type Diagnosis struct {
	Cause  string // a clause about the client
	Advice string // the setting or step that helps

	// Routine is set if healthy systems cause this failure too: TCP health checks, and
	// clients that dial several members and keep the first that responds.
	Routine bool
}

// DiagnoseHandshake explains a handshake that a listener has refused for a reason, which is a result
// of [Reason] or of pki.RefusalReason. There are few distinct results.
func DiagnoseHandshake(listener, reason string, err error) Diagnosis {
	if reason == "handshake" { // the peer listener names only the reasons that concern certificates
		reason = Reason(err)
	}
	if reason == "protocol" {
		reason = protocolMismatch(err)
	}
	r, known := remedies[reason]
	if !known {
		r = remedies["bad_certificate"] // only checks of certificates name reasons of their own
	}
	d := Diagnosis{Cause: r.cause, Advice: r.client, Routine: r.routine}
	switch listener {
	case PeerListener:
		d.Advice = cmp.Or(r.peer, onlyMembers)
	case CAListener:
		d.Advice = cmp.Or(r.ca, r.client)
	}
	return d
}

// protocolMismatch tells apart the failures that share the metric label "protocol".
// crypto/tls has no types for them; a test checks their texts.
func protocolMismatch(err error) string {
	switch text := err.Error(); {
	case strings.Contains(text, "unsupported versions"):
		return "version"
	case strings.Contains(text, "no cipher suite"):
		return "cipher_suite"
	case strings.Contains(text, "application protocols"):
		return "alpn"
	case strings.Contains(text, "client certificate"), strings.Contains(text, "client sent certificate"):
		return "bad_certificate"
	}
	return "protocol"
}

// remedy has the advice for each listener. Without one of its own, the peer listener gives
// onlyMembers, and the CA listener that of the client listener.
type remedy struct {
	cause            string
	client, peer, ca string
	routine          bool
}

const (
	onlyMembers = "only members connect to listen-peer: point applications at the port of listen-client, and cleatctl login at that of listen-ca"
	reissue     = "cleatctl cert issue NAME --force, cleatctl login or its outside CA"
	logInAgain  = "such a certificate cannot be renewed: get a new one with cleatctl login and a token from cleatctl token create, or with step or ACME"
	rejoin      = "run cleatctl invite here, and its command on that machine"
	checkClocks = "synchronize the clocks of this member and of the machine that issued the certificate"
	healthCheck = "ignore this if it is a TCP health check; otherwise see the log of the other side, which may have refused this member's certificate"
	slowNetwork = "check the network between the two machines, including its MTU, and their CPU load"
)

var remedies = map[string]remedy{
	"no_certificate": {
		cause:  "the client presents no certificate",
		client: "give it the files of cleatctl cert issue NAME, or an agent if it cannot use any; send health checks to listen-metrics",
	},
	"unknown_authority": {
		cause:  "no trusted CA has signed the client's certificate",
		client: "give it a new one with cleatctl cert issue NAME --force or cleatctl login, and restart it; for an outside CA, add that to trusted-ca-file, and let the client send its intermediates",
		peer:   "the other side belongs to another cluster, or has missed a CA rotation: stop it, or " + rejoin,
		ca:     logInAgain,
	},
	"expired": {
		cause:  "the client's certificate has expired",
		client: "restart the client if its files were renewed; otherwise get it a new certificate from " + reissue,
		peer:   "check the clocks of both machines, and run cleatctl doctor on the other one",
		ca:     logInAgain,
	},
	"not_yet_valid": {cause: "the client's certificate is not valid yet", client: checkClocks, peer: checkClocks},
	"revoked": {
		cause:  "the client's certificate was revoked",
		client: "stop the client, or get it a new certificate from " + reissue + ", and restart it",
		peer:   "a member replaces a revoked certificate by itself; if it was removed, stop it, or " + rejoin,
		ca:     logInAgain,
	},
	"wrong_usage": {
		cause:  "the client's certificate is not for clients",
		client: "give it one with the extended key usage clientAuth, such as that of cleatctl cert issue NAME",
	},
	"name_not_allowed": {
		cause:  "the outside CA may not name that user",
		client: "add a pattern for the name to trusted-ca-users, or give the client a certificate with an allowed name",
	},
	"bad_certificate": {
		cause:  "the client's certificate is invalid",
		client: "run cleatctl doctor FILE on a member, which says what is wrong with that certificate",
		peer:   "the other side is not a member of this cluster: stop it, or " + rejoin,
		ca:     logInAgain,
	},
	"client_refused": {
		cause: "the client refuses this member's certificate",
		client: "give it the current ca.crt, which cleatctl renew --force and cleatctl cert issue write, or the CA of cert-file, and restart it; " +
			"it must also connect to a host that the certificate names: see cert-names",
		peer: "see the log of the other side, and run cleatctl doctor on both machines; a machine that joins needs a new token from cleatctl invite",
	},
	"plaintext": {
		cause:  "the client does not use TLS",
		client: "give it an https:// endpoint and the files of cleatctl cert issue NAME, or an agent if it cannot use TLS; send health checks to listen-metrics",
	},
	"version": {
		cause:  "the client offers only TLS versions that are too old",
		client: `enable TLS 1.3 in the client, or set tls-min-version = "TLS1.2" and reload; older versions are never accepted`,
	},
	"cipher_suite": {
		cause:  "the client offers no acceptable cipher suite",
		client: "enable TLS 1.3 in the client, or ECDHE with AES-GCM or ChaCha20; a client that lacks ECDSA needs an RSA certificate in cert-file",
	},
	"alpn": {
		cause:  "the client asks for another protocol than HTTP",
		client: "point cleatctl join and other members at the port of listen-peer; a client must offer h2 or http/1.1 in ALPN",
	},
	"protocol": {
		cause:  "the client's TLS is incompatible",
		client: "enable TLS 1.3 with X25519 or P-256 in the client, and let proxies pass TLS through unchanged",
	},
	"closed":  {cause: "the client closes the connection", client: healthCheck, peer: healthCheck, routine: true},
	"timeout": {cause: "the client does not finish the handshake", client: slowNetwork, peer: slowNetwork, routine: true},
}
