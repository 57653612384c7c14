// SPDX-License-Identifier: Apache-2.0

package main

import (
	clientv3 "go.etcd.io/etcd/client/v3"
)

// fixtures is the table of the wide run. Its sizes are deliberately not round, and
// not those of the other workloads or of any constant in cleat.
func fixtures() []fixture {
	return []fixture{smallValues(), largeValues(), history(), openWatches(), leases(), users(), logins(), certificates(), emptyStore()}
}

var (
	keysOnly   = clientv3.WithKeysOnly()
	countOnly  = clientv3.WithCountOnly()
	firstPage  = clientv3.WithLimit(pageKeys)
	descending = clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend)
	newest     = clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend)
	byValue    = clientv3.WithSort(clientv3.SortByValue, clientv3.SortAscend)
)

// withoutProxy is everyAPI without a comparison of the agent with etcd's grpc-proxy.
var withoutProxy = []route{viaTLS, viaSocket, viaJSON, {viaAgent.name, viaAgent.cleat, nil}, viaTrial}

// smallValues has size keys of 340 bytes, of which a seventh have changed since the old revision.
func smallValues() fixture {
	const bytes = 340
	return fixture{"small values", 5_300, loadFleet(bytes), []feature{
		reading("get", constant, everyAPI, getOne(bytes, now)),
		reading("get, serializable", constant, everyAPI, getOne(bytes, now, clientv3.WithSerializable())),
		reading("get at an old revision", constant, everyAPI, getOne(bytes, then)),
		reading("list", linear, everyAPI, list(all, now)),
		reading("list as a stream", linear, directGRPC, listAsStream),
		reading("list in 9 pages at an old revision", linear, everyAPI, listInPages),
		reading("list keys only", linear, everyAPI, list(all, now, keysOnly)),
		reading("count", linear, everyAPI, list(none, now, countOnly)),
		reading("count at an old revision", linear, everyAPI, list(none, then, countOnly)),
		reading("first page", linear, everyAPI, list(page, now, firstPage)), // the response counts all keys
		reading("last page, descending", linear, everyAPI, list(page, now, firstPage, descending)),
		reading("page sorted by revision", linear, everyAPI, list(page, now, firstPage, newest)),
		reading("page sorted by value", linear, everyAPI, list(page, now, firstPage, byValue)),
		reading("list changed since a revision", linear, everyAPI, list(changed, since)),
		reading("txn that compares a range", linear, everyAPI, compareRange),
		reading("HashKV", linear, everyAPI, hashKV),
		reading("member status", constant, everyAPI, memberStatus),
		reading("member list", constant, withoutProxy, memberList), // the proxy lists itself, without asking a member
		reading("snapshot", linear, everyGRPC, snapshot),

		reading("get", constant, bothCtls, ctl(one, "host-", "get "+fleetKey(0))),
		reading("get --prefix", linear, bothCtls, ctl(all, "host-", "get --prefix /fleet/")),
		reading("get --prefix -w json", linear, bothCtls, ctl(all, `"key"`, "get --prefix /fleet/ -w json")),
		reading("endpoint status", constant, bothCtls, ctl(one, "127.0.0.1", "endpoint status")),
		reading("snapshot save", linear, bothCtls, saveSnapshot),
		reading("snapshot status", linear, bothCtls, utl(one, "totalKey", "snapshot status $DIR/snapshot.db -w json")).withSetup(saveSnapshot),
		reading("snapshot restore", linear, bothCtls, restoreSnapshot).withSetup(saveSnapshot),
		reading("ls of the folders", constant, cleatctl, ctl(exactly(zones), "zone-", "ls /fleet/")),
		reading("ls -l of a folder", linear, cleatctl, ctl(oneIn(zones*10), "host-", "ls -l /fleet/zone-00/rack-0/")),
		reading("du", linear, cleatctl, ctl(exactly(zones), "zone-", "du /fleet/ --depth 1")),
		reading("grep", linear, cleatctl, ctl(oneIn(10), "host-", "grep host-[0-9]*0$ /fleet/")),
		reading("export", linear, cleatctl, ctl(all, "host-", "export /fleet/")),
		reading("diff with a file", linear, cleatctl, ctl(changed, "host-", "diff $DIR/then.yaml")).withSetup(exportFleet),
		reading("diff --at", linear, cleatctl, ctl(changed, "host-", "diff /fleet/ --at $OLD")),
		reading("exec", linear, cleatctl, ctl(oneIn(zones*10), "=", "exec --prefix /fleet/zone-00/rack-0/ --env-prefix FLEET_ -- env")),
		reading("render", linear, cleatctl, ctl(oneIn(zones*10), "host-", "render $DIR/template -")).withSetup(writeTemplate),
		reading("status", constant, cleatctl, ctl(one, "bench0", "status")),
		reading("doctor", constant, cleatctl, ctl(one, "disk", "doctor")),
		reading("follow and take over", linear, cleatctl, takeOver),
		reading("backup now", linear, cleatctl, backUp).withSetup(enableBackups),
		reading("backup verify", linear, cleatctl, ctl(one, "revision", "backup verify")).withSetup(steps(enableBackups, backUp)),

		writing("put", constant, everyAPI, putOne(bytes, false)),
		writing("put with prev_kv", constant, everyAPI, putOne(bytes, true)),
		writing("txn that compares and puts", constant, everyAPI, compareAndPut),
		writing("nested txn of 21 puts", constant, everyAPI, nestedTxn),
		writing("put and delete", constant, everyAPI, putAndDelete),
		writing("put", constant, bothCtls, ctl(one, "OK", "put /other value")),
		writing("apply", linear, cleatctl, steps(apply("then"), apply("now"))).withSetup(exportFleet),
		writing("undo", linear, cleatctl, ctl(one, "Put back", "undo --prefix /fleet/ --to $OLD --yes")).eachAfter(changeFleet(bytes)),
		writing("delete a prefix", linear, everyAPI, deleteScratch).eachAfter(loadScratch(changed, bytes, 0)),
		compaction(bytes, everyAPI),
	}}
}

// compaction removes the old versions of a seventh of the keys. Its setup removes the history of other features.
func compaction(bytes int, routes []route) feature {
	change := steps(changeFleet(bytes), markOld)
	return writing("compaction", linear, routes, compactToOld).withSetup(steps(change, compactToOld)).eachAfter(change)
}

// largeValues is like smallValues, with values of 141 KB. At ten times the size they outgrow the caches.
func largeValues() fixture {
	const bytes = 141_000
	return fixture{"large values", 110, loadFleet(bytes), []feature{
		reading("get", constant, everyAPI, getOne(bytes, now)),
		reading("list keys only", linear, everyAPI, list(all, now, keysOnly)),
		reading("count at an old revision", linear, everyAPI, list(none, then, countOnly)),
		reading("last page, descending", linear, everyAPI, list(page, now, firstPage, descending)),
		reading("page sorted by revision", linear, everyAPI, list(page, now, firstPage, newest)),
		reading("list changed since a revision", linear, everyAPI, list(changed, since)),
		reading("txn that compares a range", linear, everyAPI, compareRange),
		reading("HashKV", linear, everyAPI, hashKV),
		reading("snapshot save", linear, bothCtls, saveSnapshot),
		reading("snapshot restore", linear, bothCtls, restoreSnapshot).withSetup(saveSnapshot),
		reading("du", linear, cleatctl, ctl(one, "zone-", "du /fleet/ --depth 1")),
		writing("put with prev_kv", constant, everyAPI, putOne(bytes, true)),
		writing("delete a prefix", linear, everyAPI, deleteScratch).eachAfter(loadScratch(changed, bytes, 0)),
		compaction(bytes, []route{viaTLS}),
	}}
}

// history has size revisions, each a put of one of the keys of 190 services.
func history() fixture {
	return fixture{"history", 2_300, loadHistory, []feature{
		reading("get at an old revision", constant, everyAPI, getFirstVersion),
		reading("resume a watch of all", linear, everyAPI, resume(wholeHistory(false))),
		reading("resume a watch of all with prev_kv", linear, everyAPI, resume(wholeHistory(true))),
		reading("resume 190 watches of keys", linear, everyAPI, resume(eachService(false))),
		reading("resume 190 watches of prefixes", linear, everyAPI, resume(eachService(true))),
		reading("history of a key", linear, cleatctl, ctl(oneIn(services), "/services/", "history "+serviceKey(0))),
		reading("history of a prefix", linear, cleatctl, ctl(all, "/services/", "history --prefix /services/")),
		reading("history --limit", constant, cleatctl, ctl(page, "/services/", "history --prefix /services/ --limit 11")),
	}}
}

// openWatches opens size watches on one stream for each feature.
func openWatches() fixture {
	return fixture{"watches", 170, steps(), []feature{
		reading("create and close all", linear, everyAPI, createWatches),
		writing("event for all", linear, everyAPI, deliver(all)).withSetup(watchOneKey),
		writing("event for one", constant, everyAPI, deliver(one)).withSetup(watchPrefixes),
		reading("watchers", linear, cleatctl, ctl(all, "/watched/", "watchers --limit 10000")).withSetup(watchPrefixes),
	}}
}

// leases has size leases, which wait in the queue of one lock, and one lease with size keys.
func leases() fixture {
	return fixture{"leases", 730, loadLeases, []feature{
		reading("renew 40", constant, withoutProxy, renew), // the proxy sometimes never responds
		reading("time to live with keys", linear, everyAPI, timeToLive),
		reading("list", linear, everyAPI, listLeases),
		reading("leader of an election", linear, everyAPI, leader),
		reading("lease list", linear, bothCtls, ctl(all, "\n", "lease list")),
		reading("locks", linear, cleatctl, ctl(one, queueName, "locks")),
		reading("follow and take over", linear, cleatctl, takeOver),
		writing("grant and revoke", constant, everyAPI, steps(grantScratch, revokeScratch)),
		writing("lock and unlock", constant, everyAPI, lockAndUnlock),
		writing("campaign, proclaim and resign", constant, everyAPI, campaign),
		writing("revoke with keys", linear, everyAPI, revokeScratch).eachAfter(steps(grantScratch, loadScratch(all, 90, scratchLease))),
	}}
}

// users has size users, each with a role of its own.
func users() fixture {
	return fixture{"users", 83, loadUsers, []feature{
		reading("get a user and its role", constant, everyAPI, getUser),
		reading("list users and roles", linear, everyAPI, listUsers),
		reading("access export", linear, cleatctl, ctl(all, "allow: ", "access export")),
		writing("access apply", linear, cleatctl, steps(applyAccess("read"), applyAccess("readwrite"))).withSetup(writeAccess),
		writing("add and delete a user", constant, everyAPI, addAndDeleteUser),
		writing("grant and revoke a permission", constant, everyAPI, grantAndRevokePermission),
	}}
}

// logins has authentication enabled, and a user whose role has size permissions.
func logins() fixture {
	return fixture{"logins", 83, loadLogins, []feature{
		reading("get with a token", constant, everyAPI, withToken(getOne(90, now))),
		writing("put with a token", constant, everyAPI, withToken(putOne(90, false))),
		writing("authenticate", constant, everyAPI, authenticate),
	}}
}

// certificates has size client certificates.
func certificates() fixture {
	return fixture{"certificates", 17, loadCertificates, []feature{
		reading("cert list", linear, cleatctl, ctl(all, "app-", "cert list")),
		reading("audit", linear, cleatctl, ctl(all, "app-", "audit")),
		writing("cert issue", constant, cleatctl, issueCertificate),
		writing("cert issue and revoke", constant, cleatctl, steps(issueCertificate, ctl(one, "extra", "cert revoke extra"))),
		writing("token create", constant, cleatctl, ctl(one, "login", "token create --client extra")),
	}}
}

func emptyStore() fixture {
	return fixture{"empty", 0, steps(), []feature{
		reading("start", constant, []route{viaTLS}, startEmpty(cleatTLS, etcdTLS)),
		reading("start", constant, []route{viaTrial}, startEmpty(cleatTrial, etcdPlain)),
	}}
}

// An amount is how many results an operation has, given the size of its fixture.
type amount func(size int) int

var none, one, page, all, changed = exactly(0), exactly(1), exactly(pageKeys), oneIn(1), oneIn(changedEvery)

func exactly(n int) amount { return func(int) int { return n } }

// oneIn counts the multiples of n below the size.
func oneIn(n int) amount { return func(size int) int { return (size + n - 1) / n } }
