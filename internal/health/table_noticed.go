// SPDX-License-Identifier: Apache-2.0

package health

// This file has the problems that a part of a member finds in its own files, connections or state,
// and adds to the notices in the member's status. cleatctl prints them after "MEMBER reports: ".

// A machine that serves no data. It reports one of these instead of a member's status.
var (
	WaitsForCluster = fault("waiting-for-cluster", "cluster", "{why the machine has no cluster}", "{how to get one}",
		"CleatMemberFault", "CleatAgentFault")
	WaitsForRepair = fault("waiting-for-repair", "repair", "{what the repair waits for}", "{how to continue it}",
		"CleatMemberCorrupt", "CleatRepairUnfinished", "CleatMemberFault")
)

// Corruption, repairs and maintenance.
var (
	Corrupt = fault("corrupt", "repair", "it has a corrupt file ({cause})",
		"nothing is to be done: the repair continues by itself", "CleatMemberCorrupt", "CleatMemberFault")
	RepairWaits = fault("repair-waits", "repair", "it has a corrupt file ({cause}), and is not repaired yet: {reason}",
		"{how to continue the repair}", "CleatMemberCorrupt", "CleatMemberFault")
	RepairLacksSpace = fault("repair-lacks-space", "repair",
		"its disk has no room for the data of both the corrupt member and the new one, "+
			"and the old data stays: {reason}",
		"{how to continue the repair}", "CleatRepairUnfinished", "CleatMemberFault")
	RepairCatchesUp = fault("repair-catching-up", "repair",
		"the repair of {member} began at {time} ({cause}), and the new member is catching up",
		"the repair continues by itself, unless cleatctl status on its machine reports a full disk",
		"CleatRepairUnfinished", "CleatMemberFault")
	RepairNotJoined = fault("repair-not-joined", "repair",
		"{member} was removed for its repair at {time} ({cause}), and has not joined again",
		"start cleatd on its machine; if it cannot join, as after a rotation of the root, "+
			"run cleatctl invite, and the printed command there with --discard; "+
			"if it is lost for good, run cleatctl member remove {id}",
		"CleatRepairUnfinished", "CleatMemberFault")
	Repaired = warning("repaired", "repair", "{member} was repaired at {time} ({cause})",
		"nothing is to be done; if it happens again, replace that disk", "CleatMemberRepaired")
	ScrubFails = warning("scrub-failing", "repair", "its scrub cannot verify all files: {cause}",
		"remove the cause: until then corruption may go unnoticed, and the repair of another member may wait",
		"CleatScrubFailing")
	Salvaging = fault("salvaging", "salvage", "it is being salvaged, so it is read-only and takes part in no election",
		"stop cleatd, and save what is readable with cleatd salvage DIRECTORY FILE",
		"CleatNoLeader", "CleatMemberFault")
	TurnTooLong = warning("maintenance-too-long", "maintenance",
		"{member} has had the turn for maintenance for {duration}, and no other member can take it",
		"finish the maintenance of {member}; if it is over or called off, run cleatctl maintain --release {member}",
		"CleatMaintenanceTurnTooLong")
)

// A second site.
var (
	FollowNotStarted = warning("follow-not-started", "follow",
		"this cluster is a second site, and serves no clients until it has loaded its source", "start cleatctl follow")
	FollowLoads = warning("follow-loading", "follow",
		"this cluster serves no clients, because a load from its source is not complete",
		"wait for cleatctl follow, or start it again")
	FollowPaused = fault("follow-paused", "follow", "following has paused at revision {revision}: {cause}",
		"free disk space, enlarge the disk, or raise the quota; cleatctl follow then continues by itself",
		"CleatMemberFault")
)

const setSameRecipients = "set the same backup-recipients on every member, and run systemctl reload cleatd there"

// The recipients of backups.
var (
	RecipientsMissing = fault("backup-recipients-missing", "backup",
		"it saves no backups to {targets}, because backup-recipients is not set",
		"set backup-recipients on every member to the public key from age-keygen, "+
			`or to ["none"] for plaintext, and run systemctl reload cleatd there`,
		"CleatMemberFault")
	RecipientsDiffer = warning("backup-recipients-differ", "backup",
		"its backup-recipients are not the cluster's, {reason}", setSameRecipients)
	RecipientsStopBackups = fault("backup-recipients-not-in-effect", "backup",
		"its backup-recipients are not the cluster's, {reason}; it saves no backups, which would be in plaintext",
		setSameRecipients, "CleatMemberFault")
)

// Addresses and settings.
var (
	NameIsLoopback = warning("name-is-loopback", "{setting}",
		"the name {name} (setting {setting}) resolves to the loopback address {address}, "+
			"which other machines cannot reach",
		"give the name the machine's real address in /etc/hosts, or set {setting} to that address, and restart cleatd")
	NameHasMoved = warning("name-has-moved", "advertise",
		"the name {name} now resolves to {address}, but the member still listens at {old address}",
		"make sure that this machine has the new address, and run systemctl reload cleatd")
	NothingListens = warning("nothing-listens", "{setting}",
		"{who sends whom} to {address}, where nothing listens: the {kind} listener is at {actual address}",
		"{correct the listener or the setting}")
	AddressIsForeign = warning("address-is-foreign", "advertise",
		"this machine does not have the address {address} (setting advertise), so nothing may listen there",
		"correct advertise, or if NAT forwards that address, confirm it by setting advertise-client too")
	ListenAgentIgnored = warning("listen-agent-ignored", "listen-agent",
		`listen-agent = "{address}" is ignored, because no rule of this member names the user {user}`,
		"remove the setting, or add such a rule with cleatctl agent add")
	ListenAgentFailed = warning("listen-agent-failed", "listen-agent",
		"the member does not listen at listen-agent: {cause}",
		"correct the setting or stop the program that has the port, and run systemctl reload cleatd")
	RulesSuspended = warning("rules-suspended", "authentication",
		"the rules of this member give no access, because authentication is off",
		"run cleatctl auth enable, or remove the rules that cleatctl agent list shows")
	AgentTokenIgnored = warning("agent-token-ignored", "agent-token",
		"the credential agent-token is ignored, because this is a member",
		"remove /etc/credstore/cleatd.agent-token and restart cleatd, "+
			"or make this machine an agent with cleatctl login --agent --discard")
)

// Clients.
var (
	ClientNeedsCertificate = warning("client-certificate-expires", "clients' certificates",
		"{who} needs a new certificate: {clients}",
		"run cleatctl cert issue {name} --out DIR --force, give the application the new files, and restart it; "+
			"if it has logged in, run cleatctl renew on its machine, "+
			"or after the expiry cleatctl login (for an agent with --agent), and restart it",
		"CleatClientCertificateExpires")
	ClientNeedsRestart = warning("client-needs-restart", "clients' certificates",
		"{who} still uses its old certificate although a new one was issued: {clients}",
		"make sure that the application has the new files, and restart it; "+
			"unless it reloads them, it cannot reconnect after the expiry",
		"CleatClientCertificateExpires")
	ClientNeedsOutsideCertificate = warning("client-outside-certificate-expires", "clients' certificates",
		"{who} needs a new certificate or intermediate from its outside CA: {clients}",
		"renew it there, and restart the application; "+
			"if its files were renewed already, it still uses the old certificate and only needs the restart",
		"CleatClientCertificateExpires")
	HandshakesFail = warning("handshakes-failing", "clients' handshakes",
		"handshakes from {hosts} keep failing because {cause} ({host}: {count} times since {time}, last with: {error})",
		"{how to fix that cause}", "CleatHandshakesFail")
	HostNotInCertificate = warning("host-not-in-certificate", "advertise-client",
		"clients cannot verify it at its advertised client address, because its certificate is not valid for {host}",
		"add {host} to cert-names, or set advertise-client to a host that the certificate has, and reload cleatd")
)

const correctFile = "correct the file, or remove it from the setting; until then {effect}"

// Outside certificates.
var (
	FileNotLoaded = fault("outside-file-not-loaded", "{setting}", "{why the file cannot be loaded}", correctFile,
		"CleatOutsideCertificates", "CleatMemberFault")
	FileNotReloaded = warning("outside-file-not-reloaded", "{setting}", "{why the file cannot be loaded}", correctFile,
		"CleatOutsideCertificates")
	ServedCertificateExpired = fault("cert-file-expired", "cert-file",
		"the certificate {name} in {path} expired on {time}", "replace it in that file",
		"CleatOutsideCertificates", "CleatMemberFault")
	OutsideCertificateExpires = warning("outside-certificate-expires", "{setting}",
		"the certificate {name} in {path} {expires or expired} on {time}", "replace it in that file",
		"CleatOutsideCertificates")
	CRLExpired = warning("crl-expired", "{setting}", "the revocation list of {issuer} in {path} expired on {time}",
		"replace it; it still applies, but lacks newer revocations", "CleatOutsideCertificates")
	CRLUnused = warning("crl-unused", "{setting}",
		"the revocation list of {issuer} in {path} belongs to no CA in trusted-ca-file, "+
			"and to no intermediate that a client has sent",
		"replace it with the list of a trusted CA; "+
			"if it is an intermediate's, this warning clears when a client of that intermediate connects")
	BlocksSkipped = warning("pem-blocks-skipped", "{setting}", "the PEM blocks {types} in {path} are skipped",
		"{convert or remove them}")
	WildcardWithholdsRoot = warning("wildcard-withholds-root", "trusted-ca-users",
		"certificates of the CAs in {path} match only a wildcard, "+
			"which does not give these users their role root: {users}",
		"if they need it, add {entries} to the patterns in trusted-ca-users ({patterns}) on every member, "+
			"with the actual text in place of any *")
	HostNotInCertFile = warning("host-not-in-cert-file", "cert-file",
		"the certificate {name} in cert-file has no subject alternative name "+
			"for the advertised client address {host}, so {which clients} cannot verify the member there",
		"put a certificate that is valid for {host} into cert-file, "+
			"or set advertise-client to a host that it has and reload cleatd")
)
