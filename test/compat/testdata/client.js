// SPDX-License-Identifier: Apache-2.0

// Uses npm's client etcd3 and prints each step with its outcome.
//   node client.js HOST:PORT DIRECTORY
// The directory has alice's certificate and key and the CA's certificate.
'use strict';
const fs = require('fs');
const { Etcd3 } = require('etcd3');

const [host, dir] = process.argv.slice(2);
const open = auth => new Etcd3({
  hosts: `https://${host.replace('127.0.0.1', 'localhost')}`, // Node.js refuses an IP address as the name of a server
  credentials: {
    rootCertificate: fs.readFileSync(`${dir}/ca.crt`),
    privateKey: fs.readFileSync(`${dir}/alice.key`),
    certChain: fs.readFileSync(`${dir}/alice.crt`),
  },
  auth,
});

const hidden = new Set(['cluster_id', 'member_id', 'raft_term', 'lease', 'ID', 'token']);
const plain = (key, value) => {
  if (hidden.has(key)) return value === '0' ? '0' : 'some';
  return value && value.type === 'Buffer' ? Buffer.from(value.data).toString() : value;
};
async function step(name, act) {
  let outcome;
  try {
    outcome = JSON.stringify(await act(), plain);
  } catch (e) {
    outcome = `${e.constructor.name}: ${e.message.replace(/Lease \d+/, 'Lease some')}`;
  }
  console.log(`${name}: ${outcome}`);
}
const once = (emitter, event) => new Promise(resolve => emitter.once(event, (...args) => resolve(args)));

async function keys(c) {
  await step('put', () => c.put('a').value('1'));
  await step('put with the previous value', () => c.put('a').value(2).getPrevious());
  await step('get', () => c.get('a'));
  await step('get a number', () => c.get('a').number());
  await step('get a missing key', () => c.get('none'));
  await step('exists', async () => [await c.get('a').exists(), await c.get('none').exists()]);
  for (const [k, v] of [['p/1', 'x'], ['p/2', '{"j":1}'], ['p/3', ''], ['q', 'y']]) await step(`put ${k}`, () => c.put(k).value(v));
  await step('json', () => c.get('p/2').json());
  await step('all of a prefix', () => c.getAll().prefix('p/').strings());
  await step('keys, the last first', () => c.getAll().prefix('p/').sort('Key', 'Descend').limit(2).keys());
  await step('count', () => c.getAll().count());
  await step('whole response', () => c.getAll().inRange({ start: 'p/1', end: 'p/3' }).exec());
  await step('get an old revision', () => c.get('a').revision(2).exec());
  await step('get a future revision', () => c.get('a').revision(99).exec());
  await step('changed since', () => c.getAll().minModRevision(5).keys());
  await step('touch', () => c.put('q').touch());
  await step('touch a missing key', () => c.put('none').touch());
  await step('delete with the previous value', () => c.delete().key('p/1').getPrevious());
  await step('delete a prefix', () => c.delete().prefix('p/'));
  await step('put an empty key', () => c.put('').value('x'));
  await step('in a namespace', async () => {
    const n = c.namespace('n/');
    await n.put('k').value('v');
    return [await n.getAll().strings(), await c.get('n/k')];
  });
  await step('compact', () => c.kv.compact({ revision: '4', physical: true }));
  await step('get a compacted revision', () => c.get('a').revision(2).exec());
}

async function transactions(c) {
  const t = () => c.if('a', 'Value', '==', '2').and('q', 'Version', '>', 0).then(c.put('t').value('then'), c.get('t')).else(c.get('a'));
  await step('a transaction', () => t().commit());
  await step('change the compared key', () => c.put('a').value('3'));
  await step('the same transaction, other branch', () => t().commit());
  await step('put a key twice', () => c.if('a', 'Mod', '>', 0).then(c.put('t').value('1'), c.put('t').value('2')).commit());
  let tries = 0;
  await step('software transaction', () => c.stm({ retries: 3 }).transact(async tx => {
    const before = await tx.get('a');
    if (++tries === 1) await c.put('a').value('concurrent');
    await tx.put('sum').value(before + tries);
  }));
  await step('attempts and result', async () => [tries, await c.get('sum')]);
}

async function leases(c) {
  const lease = c.lease(1000, { autoKeepAlive: false });
  await step('put with a lease', () => lease.put('l').value('leased'));
  await step('keep it alive', () => lease.keepaliveOnce());
  await step('time to live', async () => {
    const r = await c.leaseClient.leaseTimeToLive({ ID: await lease.grant(), keys: true });
    return [r.grantedTTL, r.keys];
  });
  await step('revoke', () => lease.revoke());
  await step('key of a revoked lease', () => c.get('l'));
  await step('keep alive a revoked lease', () => lease.keepaliveOnce());
  await step('revoke twice', () => lease.revoke());
}

async function watches(c) {
  const watcher = await c.watch().prefix('w/').withPreviousKV().create();
  for (const act of [() => c.put('w/1').value('1'), () => c.put('w/1').value('2')]) {
    const event = once(watcher, 'put');
    await act();
    await step('put event', () => event);
  }
  const event = once(watcher, 'delete');
  await c.delete().prefix('w/');
  await step('delete event', () => event);
  const other = await c.watch().key('other').only('delete').create();
  const deleted = once(other, 'delete');
  await c.put('other').value('1');
  await c.delete().key('other');
  await step('delete event of a filtered watch', () => deleted);
  await other.cancel();
  await step('cancel', () => watcher.cancel());
}

async function locks(c) {
  const held = c.lock('door').ttl(60);
  await step('lock', async () => Boolean(await held.acquire()));
  await step('lock again', () => c.lock('door').ttl(60).acquire());
  await step('release', () => held.release());
  await step('run with a lock', () => c.lock('door').ttl(60).do(() => 'done'));
  const election = c.election('head', 60);
  await step('no leader', () => election.leader());
  const campaign = election.campaign('one');
  await step('elected', () => campaign.wait().then(() => election.leader()));
  const observer = await election.observe();
  await step('observed', () => observer.leader());
  const changed = once(observer, 'change');
  await step('proclaim', () => campaign.proclaim('two'));
  await step('change', () => changed);
  const next = election.campaign('three');
  const elected = next.wait(); // now: it misses an election that is already over
  await step('the second candidate has a key', async () => Boolean(await next.getCampaignKey()));
  await step('resign', () => campaign.resign());
  await step('the second candidate is elected', () => elected.then(() => election.leader()));
  await next.resign();
  await observer.cancel();
}

async function users(c) {
  const role = c.role('writer');
  await step('role', () => role.create().then(r => r.name));
  await step('role again', () => role.create());
  await step('grant', () => role.grant({ permission: 'Readwrite', range: c.range({ prefix: 'a' }) }).then(r => r.name));
  await step('permissions', () => role.permissions());
  for (const name of ['root', 'bob']) await step(`user ${name}`, () => c.user(name).create(name).then(u => u.name));
  await step('user again', () => c.user('bob').create('bob'));
  await step('permissions of an unknown role', () => c.role('none').permissions());
  await step('grant the role', () => c.user('bob').addRole('writer').then(u => u.name));
  await step('enable without a root', () => c.auth.authEnable());
  await step('root', async () => {
    await c.role('root').create();
    return (await c.user('root').addRole('root')).name;
  });
  await step('enable', () => c.auth.authEnable());
  const root = open({ username: 'root', password: 'root' });
  const bob = open({ username: 'bob', password: 'bob' });
  await step('bob writes', () => bob.put('a').value('by bob'));
  await step('bob writes without permission', () => bob.put('z').value('by bob'));
  await step('bob reads', () => bob.get('a'));
  await step('bob reads all', () => bob.getAll().strings());
  await step('bob creates a user', () => bob.user('eve').create('eve'));
  const wrong = open({ username: 'bob', password: 'wrong' });
  await step('wrong password', () => wrong.get('a'));
  await step('without a login', () => c.put('a').value('without login'));
  await step('roles of bob', () => root.user('bob').roles().then(roles => roles.map(r => r.name)));
  await step('revoke the role', () => root.user('bob').removeRole('writer').then(u => u.name));
  await step('bob reads without permission', () => bob.get('a'));
  await step('disable', () => root.auth.authDisable());
  await step('read without authentication', () => c.getAll().strings());
  for (const opened of [root, bob, wrong]) opened.close();
}

(async () => {
  const c = open();
  for (const scenario of [keys, transactions, leases, watches, locks, users]) await scenario(c);
  await step('members', () => c.cluster.memberList({}).then(r => r.members.length));
  c.close();
  await step('get after close', () => c.get('a'));
  process.exit(); // the library sometimes leaves connections open
})();
