// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cleatd/cleat/daemon/settings"
)

// presets are the defaults, independent of the machine on which this runs.
func presets() settings.Config {
	c := settings.Default()
	c.Name, c.DataDir = "", "/var/lib/cleat"
	return c
}

// configFile is /etc/cleat/cleatd.toml, with every setting commented out.
func configFile() string {
	var b strings.Builder
	b.WriteString(`# Settings of cleatd, described in "man cleatd.toml". Settings that are
# commented out show their default. "systemctl reload cleatd" applies changes;
# the log lists those that need "systemctl restart cleatd".
#
# The files conf.d/*.toml override this one. If your settings are there, an
# upgrade of the package never asks about this file.
#
# To build a cluster, set advertise to the host name or address under which
# other machines reach this one. Run "cleatctl init" on the first machine. Then
# "cleatctl invite" prints the command to run on the next one.
`)
	c := presets()
	for _, s := range settings.All() {
		b.WriteString("\n")
		for _, line := range wrapped(sentence(s.Usage), 78) {
			b.WriteString("# " + line + "\n")
		}
		b.WriteString("#" + s.Name + " = " + s.TOML(&c) + "\n")
	}
	return b.String()
}

// values are descriptions that begin with a value, which keeps its case.
var values = []string{"wal or ", "debug, ", "simple, ", "periodic or ", "refuse or "}

func sentence(usage string) string {
	if !slices.ContainsFunc(values, func(v string) bool { return strings.HasPrefix(usage, v) }) {
		usage = strings.ToUpper(usage[:1]) + usage[1:]
	}
	return usage + "."
}

func wrapped(text string, width int) []string {
	var lines []string
	line := ""
	for word := range strings.FieldsSeq(text) {
		if line != "" && len(line)+1+len(word) > width {
			lines = append(lines, line)
			line = ""
		}
		if line != "" {
			line += " "
		}
		line += word
	}
	return append(lines, line)
}

// settingsPage is cleatd.toml(5).
func settingsPage() page {
	p := page{name: "cleatd.toml", section: 5, what: "configuration file of cleatd"}
	p.heading("synopsis")
	fmt.Fprintf(&p.body, "%s\n.br\n%s\n", italic("/etc/cleat/cleatd.toml"), italic("/etc/cleat/conf.d/*.toml"))
	p.heading("description")
	p.words(settingsWords)
	p.heading("settings")
	c := presets()
	for _, s := range settings.All() {
		p.item(bold(s.Name)+" = "+literal(s.TOML(&c)), sentence(s.Usage))
		for paragraph := range strings.SplitSeq(notes[s.Name], "\n\n") {
			p.body.WriteString(".IP\n" + beginning(prose(strings.Join(strings.Fields(paragraph), " "))) + "\n")
		}
	}
	p.heading("examples")
	p.words(settingsExamples)
	p.seeAlso("cleatd(8)", "cleatctl-join(1)", "cleatctl-invite(1)")
	return p
}

const (
	settingsWords = `The file is in TOML: one NAME = VALUE per line, with text in quotes, and # before a
comment. An unknown name is an error.

After the file, cleatd reads its drop-ins: the files in the directory conf.d beside it whose
names end in .toml and do not begin with a dot, in the byte order of their names. A later file
overrides an earlier one, and replaces a list as a whole. The directory may be missing, but the
file must exist. A file or directory that cleatd cannot read is an error. All settings files
in one directory share the drop-ins, so a second cleatd needs a directory of its own.

An environment variable, CLEATD_ and the name in capitals with underscores instead
of hyphens, overrides the files, and a flag, --NAME, overrides both. Durations are
written as 500ms, 10s, 5m, 24h or 90d, and sizes as a number of bytes, 8GB or 512MiB.

Below, each setting is shown with its default value.`

	settingsExamples = `The first machine of a cluster:

  advertise = "10.0.0.1"

A machine that joins automatically, with the token in the systemd
credential join-token (see cleatd(8)):

  advertise = "10.0.0.2"
  join = "10.0.0.1:2380"`
)

// notes explain when to change a setting and what it costs. cleatd.toml(5) prints
// them after the daemon's own description.
var notes = map[string]string{
	"name": `The names of all members must differ. The name is part of the member's certificate and of member lists; change it
before the machine joins a cluster. A host name that a certificate cannot contain is changed to one that it can.`,
	"data-dir": `Use a directory of its own on a local disk that keeps synced data after a power failure. Only cleatd's user may have
access to it, since it contains private keys. Do not replace its folders by symbolic links or mounts: a join moves them.
Under systemd, the unit must permit writing to another directory: see cleatd(8).`,
	"socket": `Under systemd, cleatd.socket defines the path (systemctl edit cleatd.socket). This setting applies when cleatd opens the
socket itself.`,
	"advertise": `A host name or address without a port, not 0.0.0.0 or ::. Other members connect to it, and
certificates contain it. A machine with join and a cluster token, and without listen-peer, derives it: its own address among those in
join, or else the one from which it reaches them. Set it on every other machine of a cluster. When it changes, the member issues itself a new certificate. Without it, a member that listens on all
addresses (as with cleatd-net.socket) advertises the address from which it connects to others.`,
	"advertise-client": `The member list, logins and agents give this address to clients, and the member's certificate contains its host.
Logins also use that host if the CA listens on all addresses or on that of the client listener. Without this setting, a member whose
advertise and listen-client are different IP addresses advertises the latter to clients, unless that is a loopback address or
listen-peer is not at advertise.`,
	"cert-names": `For example ["etcd.example.internal", "10.0.0.100"]. Members may share a name, and ACME clients get no certificate for
it. When the list changes, the member issues itself a new certificate. An imported CA's name constraints must allow the names.`,
	"grpc-keepalive-min-time": `A client that pings more often gets GOAWAY with too_many_pings. The keepalive settings apply to the client
listener, not to the Unix socket or to other members. Agents ping every 10s.`,
	"grpc-keepalive-interval": `At least 1s. Lower it if a firewall or load balancer drops idle connections.`,
	"grpc-keepalive-timeout":  `Allow for the longest pause of a client.`,
	"grpc-keepalive-idle-pings": `Allow them for clients that set PermitWithoutStream or keepalive_permit_without_calls, and are disconnected
with too_many_pings. grpc-keepalive-min-time still applies.`,
	"listen-client": `Clients need a certificate from the cluster's CA. Applications on this machine can use the Unix socket without one. With
cleatd-net.socket, systemd defines this address.`,
	"listen-peer": `Only members can connect, and machines that join with a token. A member that is not part of a larger cluster needs no
peer listener. With cleatd-net.socket, systemd defines this address.`,
	"listen-ca": `cleatctl login, step and ACME clients connect here to get and renew certificates. They need no certificate for that. The
number and rate of connections are limited. With cleatd-net.socket, systemd defines this address.`,
	"listen-metrics": `For example "127.0.0.1:2382". For kubelet's HTTP and gRPC probes, load balancers and scrapers, which present no
certificate. Serves only /health, /livez, /readyz, /metrics and the gRPC health service. Without a firewall, choose a loopback
address: everybody who can connect reads them, and nothing is encrypted.`,
	"metrics-users": `The users are those who send a request first after the start; all later ones share the label "(other)".
Everybody who can read the metrics sees their names, also on listen-metrics, which has no authentication.`,
	"listen-agent": `For example "web@127.0.0.1:2379". An agent must have logged in as that user
(cleatctl login --agent). A member listens there only while one of its rules names that user (cleatctl agent add), and
cleatctl status says if it does not. If the client listener has the address too, it serves both. Prefer the Unix
socket, which identifies each caller.`,
	"acme-names": `For example ["*.example.internal", "10.0.0.0/8"]; as a flag or variable, separate the names with commas. Anyone who
controls port 80 of a matching name can get a server certificate for it, which gives no access to the cluster. Names and addresses
of members are always refused. Use the same value on all members: each applies its own.`,
	"acme-allow": `For example ["127.0.0.0/8"]. To validate a name, the member fetches a page from it. By default it does not connect to
such addresses, because an ACME client could then reach services that only listen locally.`,
	"acme-deny": `For example ["10.9.0.0/16"]. Takes precedence over acme-allow.`,
	"join": `List all members, or at least three. If voters is set, one DNS name with the addresses of all machines will do. With a
cluster token, the machines also create the cluster if there is none: see cluster-token-file. To join by hand, use cleatctl join instead.

A member stays in its cluster whatever this setting is. It uses the addresses to find members that have moved, and reports
a fault if another cluster responds there.`,
	"cluster-token-file": `The cluster token lets a machine become a member. It is not the cluster key, which encrypts the CA's private keys.
Make it with "openssl rand -base64 32". A machine without a cluster asks those in join for theirs; the token proves to
each side that the other belongs to it, and is never sent. The first in join founds the cluster when all others, and at least one, have
responded that they have none and have found no backup. With a DNS name that is the lowest address, once there are as many as voters says.
A machine that lost its data replaces the member of its name. The file is
read whenever a machine asks, and must be readable by the user cleat and by nobody else.`,
	"on-removal": `With rejoin, a machine is a member for as long as cleatd runs on it, as containers expect: one that "cleatctl member
leave" or "member remove" has removed joins again at its next start.`,
	"voters": `Set it to 3 or 5 where automation replaces machines. A voter is silent after 30 election timeouts without a response,
or after 1,200 if it has the turn for maintenance. An exchange needs a quorum, so with 2 a silent voter is never replaced.
The leader's value applies. Members of "cleatctl invite --learner" never vote.`,
	"repairs-per-day": `A repair needs three voters, and a healthy majority among the others. The member keeps its name and address, and gets
a new ID. Its old data is moved to kept/, and deleted only if the cluster is known to have all of it. A member that exceeds the limit
exits, because its disk is probably failing. One that keeps twice as many directories waits for "cleatctl kept delete".`,
	"token-file": `The file contains the token that cleatctl invite printed after --token, and is read only while the machine has no cluster. It must be
readable by the user cleat and by nobody else.`,
	"log-level": `The level debug logs every request, without keys and values. A reload applies a new level.`,
	"max-request-bytes": `As in etcd. Every member keeps a request in memory and writes it to the log as one entry, so that large requests delay
others. Store large data elsewhere, and a reference to it here.`,
	"max-txn-ops": `As in etcd. No other request is applied while a transaction is.`,
	"watch-progress-interval": `A shorter interval tells these watchers earlier up to which revision they are complete, at the cost of more
messages.`,
	"election-timeout": `Increase it if members on slow disks or networks start unnecessary elections; decrease it to replace a failed leader
sooner. Use the same value on all members. The minimum TTL of leases is 1.5 times this value, and at least 2 s.`,
	"hash-interval": `If the data of the members differs, the CORRUPT alarm is raised, as in etcd. A comparison of a large
store takes longer than the interval, and continues across compactions. Data that has not changed is compared at most every
4 hours. The metric cleat_hash_comparison_age_seconds is the time since the last complete comparison.

0 also turns off the scrub, which verifies this member's files once a day. Below 10s, the scrub runs continuously.`,
	"trusted-ca-file": `Each file may contain several CAs and have up to 2 MiB. They count on the client port only. Give all members the same ones;
cleatctl status reports a difference. A member starts although a file is missing, and refuses that file's clients until it appears.
A path may contain commas and spaces.`,
	"trusted-ca-users": `A * matches any text, but in the trust domain or host of a URI it does not reach into the path, unless the pattern ends there.
A pattern with :// or urn: matches URI names, which are tried first, and any other the common name.
A user gets the role root only from a pattern that spells its name out.
A certificate that matches no pattern is refused, unless {} is listed. A user may have up to 512 bytes.
If FILE contains a comma or a space, write the setting as a list in the configuration file.`,
	"client-crl-file": `A list applies to the certificates and intermediates of the CA whose name, key ID or signature it has, and closes their connections.
It never applies to a root. Its signature need not be valid. The file may have up to 2 MiB.
While the file has not been loaded since the start, all outside certificates are refused.`,
	"cert-file": `The chain may be in any order. A pair that is incomplete, expired or not for servers is reported, and the previous one stays in use.
Contexts and agents get the member's own certificate, and so do clients that dial a host name which only that one has.`,
	"key-file":        `In PKCS #8, PKCS #1 or SEC 1, without a passphrase. The user cleat must be able to read it.`,
	"tls-min-version": `TLS 1.2 is offered only with ECDHE, and AES-GCM or ChaCha20-Poly1305. All other listeners keep TLS 1.3.`,
	"cert-ttl": `At most 366d. A shorter lifetime limits how long a stolen private key of a member can be used. A member that was down for longer issues
itself a new certificate when it starts.`,
	"raft-log": `wal needs one disk write where boltdb needs two. boltdb is a single file that bbolt's tools can read.`,
	"auth-token": `Simple tokens are known to all members and expire. JSON Web Tokens need key files on every member: ed25519, ECDSA, RSA or
HMAC, according to sign-method. Tokens are only issued while authentication is enabled.`,
	"auth-token-ttl": `As in etcd. Clients log in again automatically when a token has expired.`,
	"bcrypt-cost": `As in etcd. Applies to passwords that are set from now on. At 10, checking a password takes about 60 ms on one core; at
most half of the cores check passwords at the same time.`,
	"reserve-bytes": `Below this limit the member refuses writes and raises the NOSPACE alarm, so that the log and deletes still have space.
Reads continue. All members refuse writes once the voters above their reserve are no majority. The file raft/ballast holds half of the
reserve, at most 128 MiB, so that the member can start on a disk that another program has filled.`,
	"quota-backend-bytes": `As in etcd, but without a limit by default, because the disk is the only limit. Above the quota all members refuse
writes until 5 % of it is free again.`,
	"memory-bytes": `Set it if other programs on the machine need the remaining memory. Under systemd, MemoryMax= or MemoryHigh= in the unit is enough.
docs/reference/memory.md shows how it is divided.`,
	"distributed-tracing-address": `Spans contain no keys, values or users. An http URL, or an address without a scheme, is not encrypted; for an https URL,
the collector's certificate is verified with the system's certificate authorities.`,
	"distributed-tracing-sampling-rate": `Requests whose caller traces them are always traced and do not count.`,
	"auto-compaction-mode":              `As in etcd: periodic keeps the history of a duration, revision keeps a number of revisions.`,
	"access-log": `For example "/var/log/cleat/access.log". Each line is a call with its user, keys and outcome, never with values. If the log
falls behind, requests continue, and it reports how many entries are lost.`,
	"access-log-rules": `For example ["none@prom", "writes", "reads:secret/"].`,
	"administrators": `Administration is everything that needs the role root when authentication is on: members, alarms, users, roles,
snapshots and hashes. Every client may compact the history while authentication is off. With authentication on, this
setting has no effect. Each member applies its own.`,
	"backup-to": `For example "/srv/cleat-backups", on another disk or a network file system. Each file is a snapshot in etcd's format,
which is read back for verification; "cleatctl backup list" shows them. The directory is made if only it is missing. The unit must
permit writing to it: ReadWritePaths=/srv/cleat-backups, below [Service] in "systemctl edit cleatd".

Or a bucket, such as "s3://backups/cleat". Its keys are two lines, AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=..., in
/etc/credstore/cleatd.s3-keys (mode 0600), which systemd reads when cleatd starts; without that file, variables with these names.
AWS_SESSION_TOKEN is optional. For a bucket without static keys, see backup-s3-credentials.`,
	"backup-every": `The newest scheduled backup in the directory decides, whoever has saved it. A failed one is retried after five minutes.`,
	"backup-keep": `Others are deleted after the next backup has succeeded. That one always stays, and so does every
backup with a higher revision. Backups of "cleatctl backup now" are neither counted nor deleted.`,
	"continuous-backup-to": `A directory or a bucket as for backup-to, and it may be the same one. Set it on all members: one writes,
and another takes over when that one fails. "cleatctl status" shows how many seconds would be lost now.`,
	"continuous-backup-every": `About this much is lost if all members are destroyed. An idle cluster writes nothing.`,
	"continuous-backup-keep":  `Older bases and pieces are deleted once no moment in this window needs them.`,
	"backup-recipients": `"age-keygen -o FILE" creates an identity and prints its recipient. Keep the identity off the members: any one
of the identities decrypts a backup, and without one nobody can restore it.

The cluster has one value, which all members use, and saves no backups until it has one. The value changes when all voters that have
this setting agree on another. Encryption ends only if every voter has "none". "cleatctl snapshot save" does not encrypt.`,
	"backup-s3-credentials": `keys are static: see backup-to. web-identity exchanges the token in AWS_WEB_IDENTITY_TOKEN_FILE for temporary keys
of AWS_ROLE_ARN, at AWS_ENDPOINT_URL_STS (default: Amazon's for a bucket there, otherwise backup-s3-endpoint). instance-role gets them
from the metadata service of EC2, or from the agent of ECS or EKS Pod Identity. No other value contacts a metadata service, and none
falls back to another.`,
	"backup-s3-endpoint": `With an http URL, others on the network can read and alter the requests. If backup-recipients is "none", that reveals
all keys, values and password hashes. It always reveals a token of web-identity that is sent there.
Behind a private endpoint of Amazon, give the region's name, such as https://s3.eu-west-1.amazonaws.com, because the
default resolves to dual-stack names.`,
	"backup-s3-region":     `Set it if the keys are not permitted to query the region of the bucket.`,
	"backup-s3-addressing": `auto uses the host name for the providers that are known to need it, such as Amazon, and the path for all others.`,
	"backup-s3-ca-file":    `For a private server whose certificate is from a CA of your own. Only this file is trusted then.`,
	"auto-compaction-retention": `As in etcd, except for the default: etcd keeps the whole history. Watchers that were disconnected for longer must
read the keys again.`,
}
