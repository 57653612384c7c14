// SPDX-License-Identifier: Apache-2.0

package health

// This file has the problems that Judge finds in the members' statuses.

const (
	keepOneCluster = "choose the cluster to keep and run cleatctl invite there; on the machines of the other, " +
		"run the printed command with --discard, which moves their data aside " +
		"(while that cluster has several members and a leader, stop the others first)"
	joinAgain    = "run cleatd join there with the arguments that cleatctl invite prints"
	endFence     = "run cleatctl follow --take-over there again, or cleatctl unfence here"
	checkFollow  = "check cleatctl follow on the machine that runs it: systemctl status cleatctl-follow"
	checkRenewal = "on its machine, journalctl -u cleatd shows why the renewal fails"
	checkClock   = "check this machine's clock; if it is right, {replace the ca}; then issue new certificates"
	retryBackup  = "remove the cause; it retries by itself, and cleatctl status shows when it has caught up"
	logInAgain   = "log in again: cleatctl login --agent, " +
		"with a new token from cleatctl token create --client NAME on a member"

	// removeFiles excludes the data directory, where the raft log is larger than a small store.
	removeFiles = "remove files outside the data directory, or enlarge the disk"
)

// Other clusters.
var (
	superseded = fault("superseded", "cluster", "{the recovered cluster and how to join it}", "", "CleatNoLeader")

	secondCluster = fault("second-cluster", "cluster",
		"a second cluster, {cluster}, runs at {address}{relation}", keepOneCluster, "CleatSecondCluster")
	secondClusterInJoin = fault("second-cluster-in-join", "cluster",
		"a second cluster, {cluster}, runs at {address}, which the setting join of {member} names",
		keepOneCluster+"; if the clusters are meant to be separate, correct join", "CleatSecondCluster")
	secondClusterOnCopies = fault("second-cluster-on-copies", "cluster",
		"a second cluster runs at {address} on copies of this one's disks",
		"stop one of the two: their data may differ; to reuse its machines, "+joinAgain, "CleatSecondCluster")
	formerMemberReturned = warning("former-member-returned", "cluster",
		"member {id} of cluster {cluster} from before the recovery returned at {address} within the last day, "+
			"and was told to refuse writes",
		"it may have writes that this cluster lacks; "+
			"unless it has joined since, cleatctl status on its machine says how to go on")
	formerMemberCorrupt = warning("former-member-corrupt", "cluster",
		"member {id} of the former cluster {cluster} is corrupt, "+
			"and waits at {address} for a repair that cannot happen",
		"if it has writes that this cluster lacks, stop it and run cleatd salvage there; "+
			"to add its machine, run cleatctl invite, and the printed command there with --discard")

	fenced = fault("fenced", "fence",
		"this cluster refuses writes, because cluster {cluster} has begun to take over from it",
		"wait for that; if its command has exited and it still follows this one, "+endFence, "CleatFenced")
	handedOver = fault("handed-over", "fence",
		"this cluster has handed over to cluster {cluster}, and serves only serializable reads",
		"use that cluster; only if it still follows this one or is lost, "+endFence, "CleatFenced")
	followLag = fault("follow-lag", "follow",
		"this cluster may lack the changes that cluster {cluster} has made in the last {lag}",
		checkFollow, "CleatFollowLag")
	followLagUnknown = warning("follow-lag-unknown", "follow",
		"this cluster follows cluster {cluster}, and its lag is unknown",
		checkFollow+"; if it has loaded its snapshot and runs, upgrade it and the members", "CleatFollowLag")
)

// Members and replication.
var (
	tooManyVoters = warning("voters-too-many", "voters",
		"the cluster has {count} voters, but the setting voters is {setting}",
		"remove one with cleatctl member remove, or raise the setting")
	tooFewVoters = warning("voters-too-few", "voters",
		"the cluster has only {count} of the {setting} voters that the setting voters names",
		"add a machine; a member that has joined gets a seat once it has caught up")
	evenVoters = warning("voters-even", "voters",
		"the cluster has an even number of voters: with {half} of the {count} down it has no quorum, "+
			"whereas {one more} voters would still have one",
		"{add a member}")
	startedTwice = warning("started-twice", "member",
		"{member} was started a second time, at {address}, and that process exited on {time}",
		joinAgain+", or delete that machine", "CleatRefusedStart")
	startedOutdated = warning("started-outdated", "member",
		"{member} was started with an outdated data directory, at {address}, and that process exited on {time}",
		joinAgain+"{remove the member}", "CleatRefusedStart")

	lagLosing = fault("lag-growing", "lag", "{member} does not gain on the leader{progress}",
		"its link or its disk is too slow for the writes, or the leader cannot connect to it: "+
			"see the leader's log, and run cleatctl doctor on its machine",
		"CleatMemberFault", "CleatNoLeader")
	lagShrinking = warning("lag-shrinking", "lag", "{member} is catching up{progress}",
		"wait for it before you stop another member")
	lagUnapplied = warning("lag-unapplied", "lag", "{member} is {count} log entries behind",
		"if it does not catch up, its disk or network is too slow: run cleatctl doctor on its machine")
	joinedWithoutData = warning("joined-without-data", "replay",
		"{member} has joined and has not caught up yet, and refuses reads, watches and backups",
		"it gets the data from the leader; the cluster cannot be recovered from it")
	joinedWithoutReplay = warning("joined-without-replay", "replay",
		"{member} has joined and has not caught up yet, and refuses reads, watches and backups",
		"it catches up once there is a leader")
	replaying = warning("replaying", "replay",
		"{member} has not replayed its log since a crash, and refuses reads, watches and backups",
		"it catches up once there is a leader; to choose a member to recover, compare logs, not revisions")

	reloadFailed = warning("reload-failed", "reload",
		"{member} failed to reload its settings, and runs with the previous ones: {cause}",
		"correct that and run systemctl reload cleatd there, or its next start may fail")
	keptData = warning("kept-data", "kept", "{member} keeps {size} of a former member's data in {path}",
		"it may be the last copy; if nothing in it is needed, run cleatctl kept delete {name} there")
)

// Disks and alarms.
var (
	disksStopWrites = fault("disks-stop-writes", "disk",
		"all members refuse writes: {count} of {all} voters are up to date and have disk space, "+
			"and space is short on {members}",
		"{free disk space}; writes then resume by themselves", "CleatNoSpace", "CleatMemberFault")
	diskFull = fault("disk-full", "disk", "{member} refuses writes: {size} of its disk is free, {need}",
		"{free disk space}", "CleatNoSpace", "CleatDiskLow")
	diskFilledByOthers = fault("disk-filled-by-others", "disk",
		"{member} refuses writes: {size} of its disk is free, {need}",
		"{free disk space}", "CleatNoSpace", "CleatDiskLow")
	diskStalled = fault("disk-stalled", "disk",
		"{member} has no disk space for the data that it lacks: "+
			"it does not replicate, and linearizable reads and watches wait there",
		"{free disk space}; it then catches up by itself", "CleatNoSpace", "CleatMemberFault")
	diskLow = warning("disk-low", "disk",
		"{member} is running out of disk space: {size} is free, writes stop below {reserve}",
		"{free disk space}", "CleatDiskLow")
	diskUnknown = warning("disk-unknown", "disk", "the free disk space of {member} is unknown",
		"see the log of that member")
	quotaLow = warning("quota-low", "quota", "{member} uses {size} of its {quota} quota",
		"delete keys and compact, or raise quota-backend-bytes", "CleatQuotaLow")

	alarmNoSpace = fault("alarm-nospace", "alarm", "{member} raised the NOSPACE alarm",
		"delete keys and compact, enlarge the disk, or raise quota-backend-bytes; "+
			"the alarm clears itself once there is space, unless it was raised by hand",
		"CleatNoSpace")
	alarmCorrupt = fault("alarm-corrupt", "alarm", "{member} raised the CORRUPT alarm",
		"the member's data differs from the others': run cleatctl member remove and cleatctl invite, "+
			"and on its machine cleatd join with the printed arguments; "+
			"run cleatctl alarm disarm once cleat_hash_comparisons_total has risen on the leader "+
			"and cleat_divergent_members is 0 there",
		"CleatCorrupt")
	alarmCorruptInDoubt = fault("alarm-corrupt-in-doubt", "alarm", "{member} raised the CORRUPT alarm",
		"find out which data is right before you remove a member: the majority may be wrong", "CleatCorrupt")
	alarmCorruptCluster = fault("alarm-corrupt-cluster", "alarm",
		"a take-over has fenced this cluster with the CORRUPT alarm, or the members' data differs",
		`use the cluster that has taken over; if none has, search the members' logs for "data corruption", `+
			"and find out which data is right before you run cleatctl alarm disarm",
		"CleatCorrupt")
	alarmOther = fault("alarm-other", "alarm", "{member} raised the {type} alarm",
		"remove the cause, then run cleatctl alarm disarm", "CleatMemberFault")
	formatTooOld = fault("format-too-old", "data format",
		"the cluster has data format {format}, in which this version accepts no writes",
		"start all members with this version, and remove those that are lost", "CleatMemberFault")
)

const (
	// freeQuota advises no compaction, which would erase the history of all teams.
	freeQuota = "delete keys there and wait until their history expires, " +
		"or raise the quota in the access file and run cleatctl access apply"
	lowerRate = "cleatctl top clients shows who writes; " +
		"write less, or raise the rate in the access file and run cleatctl access apply"
	revokeLeases = "if its application leaks them, fix that, and run cleatctl lease revoke --owner USER, " +
		"which also deletes their keys"
)

// The limits of teams. They are warnings, because a limit that holds protects the cluster.
var (
	prefixNearQuota = warning("limit-quota-near", "limit", "prefix {prefix} uses {size} of its {quota} quota",
		freeQuota, "CleatTeamNearLimit")
	prefixAtQuota = warning("limit-quota-reached", "limit",
		"prefix {prefix} has reached its quota of {quota}, and puts there are refused",
		freeQuota, "CleatTeamAtLimit", "CleatTeamNearLimit")
	roleNearRate = warning("limit-rate-near", "limit", "role {role} is near its rate of {rate} on {members}",
		lowerRate, "CleatTeamNearLimit")
	roleAtRate = warning("limit-rate-reached", "limit",
		"role {role} has reached its rate of {rate} on {members}, and its writes are delayed or refused",
		lowerRate, "CleatTeamAtLimit", "CleatTeamNearLimit")
	userNearLeases = warning("limit-leases-near", "limit",
		"user {user} has {count} of the {limit} leases that it may have on {members}",
		revokeLeases, "CleatTeamNearLimit")
	userAtLeases = warning("limit-leases-reached", "limit",
		"user {user} has {count} leases, and is refused more on {members}",
		revokeLeases, "CleatTeamAtLimit", "CleatTeamNearLimit")
)

// Backups.
var (
	snapshotsFail = warning("snapshots-failing", "backup", "{member} cannot make its backups: {cause}",
		"remove the cause, then run cleatctl backup now on its machine", "CleatBackupFailing")
	backupFails = warning("backup-failing", "backup", "the continuous backup fails on {members}: {cause}",
		retryBackup, "CleatBackupFailing")
	backupFailsAndLags = warning("backup-failing-and-behind", "backup",
		"the continuous backup fails on {members}: {cause}",
		retryBackup, "CleatBackupFailing", "CleatBackupExposure")
	backupLags = warning("backup-behind", "backup", "the continuous backup lacks the writes of the last {duration}",
		"it is writing a base, or its target is too slow: see journalctl -u cleatd", "CleatBackupExposure")
	backupGap = warning("backup-gap", "backup", "{member} reports: {gap}",
		"cleatctl backup list shows what can be restored", "CleatBackupGap")
	identityUntested = warning("backup-identity-untested", "backup",
		"the backups are encrypted, and no identity was tested for the present backup-recipients; "+
			"without one, nothing can be restored",
		"run cleatctl backup verify --identity FILE on {member}")
	foreignWriter = warning("backup-foreign-writer", "backup",
		"{another cluster} has written to {target} while this one was in use, last seen at {time}",
		"stop it, or give it a target of its own; this warning clears a day after its last write, "+
			"or when you move its backups away: cleatctl backup list names them")
)

// Certificates and the cluster key.
var (
	certificateNotYetValid = fault("certificate-not-yet-valid", "certificate",
		"the certificate of {member} is valid only from {time}",
		"correct the clock of its machine, or of this one; the member then replaces the certificate within a minute",
		"CleatCertificateNotYetValid")
	certificateExpired = fault("certificate-expired", "certificate", "the certificate of {member} expired on {time}",
		checkRenewal, "CleatCertificateExpires")
	certificateNotRenewed = fault("certificate-not-renewed", "certificate",
		"the certificate of {member} was not renewed in time and expires on {time}",
		checkRenewal, "CleatCertificateExpires")

	caNotYetValid = fault("ca-not-yet-valid", "certificate",
		"the CA's {kind} certificate is valid only from {time}, so TLS connections fail",
		checkClock, "CleatCertificateNotYetValid")
	caExpired = fault("ca-expired", "certificate",
		"the CA's {kind} certificate expired on {time}, so TLS connections fail",
		checkClock+"{recover first}", "CleatCertificateExpires")
	caExpires = warning("ca-expires", "certificate",
		"the CA's {kind} certificate expires on {time}, and all certificates with it",
		"before then, {replace the ca}", "CleatCertificateExpires")
	otherCAExpires = warning("ca-of-rotation-expires", "certificate",
		"the {kind} certificate of the rotation's other CA is valid only until {time}, "+
			"and so are the certificates below it",
		"give new certificates and a new ca.crt to the clients that cleatctl ca status lists")
	// A rotation may wait for a person, and invalidates old certificates and tokens.
	caRotates = warning("ca-rotation", "ca", "a CA rotation is in progress ({step})",
		"cleatctl ca status shows what it waits for")
	caLocked = warning("ca-locked", "authority",
		"the CA is locked on {member}, which cannot issue or renew certificates: {cause}",
		"on its machine, run cleatctl ca unlock, with the exported key if its own is gone")

	keyStale = warning("cluster-key-stale", "authority",
		"the systemd credential of {member} contains an old cluster key",
		"on its machine, run cleatctl ca key seal, after cleatctl ca key export FILE")
	keyUnsealed = warning("cluster-key-unsealed", "authority",
		"{member} has the cluster key as a systemd credential, and also unencrypted on disk",
		"on its machine, run cleatctl ca key seal")
	keyUnexported = warning("cluster-key-unexported", "cluster key",
		"cluster key {id} was never exported: if all members are lost, a backup is restored with a new CA, "+
			"and every client needs a new certificate",
		"cleatctl ca key export FILE; keep FILE and its passphrase apart from the backups")
)

// Agents.
var (
	agentExpired = fault("agent-certificate-expired", "agent", "the certificate of user {user} expired on {time}",
		logInAgain, "CleatAgentFault")
	agentNeedsLogin   = fault("agent-needs-login", "agent", "{the cause and how to log in}", "", "CleatAgentFault")
	agentDisconnected = fault("agent-disconnected", "agent", "user {user} is not connected: {cause}",
		"run cleatctl status on a member; if the cluster is healthy, check the network to it", "CleatAgentFault")
	agentRequestsFail = fault("agent-requests-fail", "agent", "the requests of user {user} fail: {cause}",
		"run cleatctl status on a member", "CleatAgentFault")
	agentNotRenewed = warning("agent-certificate-not-renewed", "agent",
		"the certificate of user {user}, valid until {time}, cannot be renewed: {cause}",
		"cleatd tries again; if the certificate was revoked, "+logInAgain)
)
