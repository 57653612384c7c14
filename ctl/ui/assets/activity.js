// SPDX-License-Identifier: Apache-2.0

// The pages about who uses the cluster.

import { live } from "./api.js";
import { badge, card, field, folderLink, h, keyLink, leaseLink, muted, notice, query, table, user } from "./dom.js";
import { bytes, count, plural, seconds, time } from "./format.js";

const maxRows = 20;
const client = (c) => (c.user || c.address ? [user(c), " ", h("span.muted", c.machine ? `${c.address} on ${c.machine}` : c.address)] : "unknown");
const known = (n) => (n < 0 ? "unknown" : seconds(n));
const missing = (list) => list.missing.map((m) => notice(`The clients of ${m.member} are missing: ${m.reason}`, "warning"));
const rest = (shown, all, command) => all > shown.length && muted(`${count(shown.length)} of ${count(all)} are shown. ${command} lists more.`);

// These keys arrive as the commands print them: in quotes unless they are plain text.
const printed = (key, link) => (/^"|\\x|…$/.test(key) ? h("span.key", key) : link(key));

export function clients(_, signal) {
  const prefixes = (title, rows = [], traffic) => card(title, table(rows.slice(0, maxRows / 2), {
    Prefix: (p) => (p.prefix === "(all keys)" ? "all keys" : p.prefix ? printed(p.prefix, folderLink) : "other keys"),
    "#Requests/s": (p) => count(p.requests_per_second),
    "#Bytes/s": (p) => bytes(p[traffic]),
  }, "None yet."));
  return h(".stack",
    live("clients", {}, signal, (report) => [
      missing(report),
      card("Busiest clients", table(report.clients?.slice(0, maxRows), {
        Client: client,
        Members: (c) => c.members.join(", "),
        "#Requests/s": (c) => count(c.requests_per_second),
        "#In/s": (c) => bytes(c.received_bytes_per_second),
        "#Out/s": (c) => bytes(c.sent_bytes_per_second),
        "#Requests": (c) => count(c.requests),
        "#Watches": (c) => count(c.watchers),
        "#Leases": (c) => count(c.leases),
      }, "None yet.")),
      h(".columns", prefixes("Most written", report.writes, "received_bytes_per_second"), prefixes("Most read", report.reads, "sent_bytes_per_second")),
      card("Recent slow requests", table(report.slow?.slice(0, maxRows), {
        Time: (r) => time(r.time), Client: client, Call: (r) => r.call, Key: (r) => h("span.key", r.key), Result: (r) => r.result, "#Took": (r) => seconds(r.seconds),
      }, "None took 100 ms or more.")),
    ]),
    card("Watches, by lag", live("watchers", {}, signal, (list) => [
      table(list.watchers, {
        Keys: (w) => [printed(w.key, w.prefix ? folderLink : keyLink), w.range_end && [" to ", h("span.key", w.range_end)]],
        Client: client, Member: (w) => w.member, "#Revisions behind": (w) => count(w.lag),
      }, "No watches."),
      rest(list.watchers, list.count, "cleatctl watchers"),
    ])));
}

export function locks({ prefix = "" }, signal) {
  const first = (l) => l.blocker ?? l.holder;
  const age = (c) => `${c.older ? "> " : ""}${known(c.age_seconds)}`;
  const value = (c) => c.value && h(".key", c.value);
  const waiter = (w) => h("li", client(w), value(w), muted("lease ", leaseLink(w.lease), ` · waiting ${age(w)}`));
  return card("Locks and elections",
    query("locks", "Filter", field("Prefix", "prefix", prefix, { placeholder: "all names" })),
    live("locks", { prefix }, signal, (list) => [
      missing(list),
      table(list.locks, {
        Name: (l) => printed(`${l.name}/`, folderLink),
        Kind: (l) => badge(l.kind),
        Holder: (l) => [l.blocker && h("div", "None: blocked by ", printed(l.blocker.key, keyLink)), h("div", client(first(l))), value(first(l))],
        Lease: (l) => first(l).lease && leaseLink(first(l).lease),
        "#Held for": (l) => age(first(l)),
        "#Expires in": (l) => known(first(l).remaining_seconds),
        Waiters: (l) => [
          l.waiters.length > 0 && h("ol.waiters", l.waiters.map(waiter)),
          l.waiter_count > l.waiters.length && muted(`${count(l.waiter_count)} in all`),
        ],
      }, "No lock is held."),
      rest(list.locks, list.count, "cleatctl locks"),
    ]));
}

export function leases({ id }, signal) {
  if (id) return lease(id, signal);
  return card("Leases", live("leases", {}, signal, (list) => [
    missing(list),
    table(list.leases, {
      ID: (l) => leaseLink(l.id),
      Owner: (l) => client(l.owner),
      Keys: (l) => [l.keys.map((key) => h("div", printed(key, keyLink))), l.key_count > l.keys.length && leaseLink(l.id, `all ${plural(l.key_count, "key")}`)],
      "#TTL": (l) => seconds(l.ttl_seconds),
      "#Expires in": (l) => known(l.remaining_seconds),
    }, "No leases."),
    rest(list.leases, list.count, "cleatctl lease list --long"),
  ]));
}

function lease(id, signal) {
  return card(["Lease ", h("span.key", id)], live("lease", { id }, signal, (l) => (l.remaining < 0 ? muted("This lease has expired or was revoked.") : [
    muted(`${plural(l.count, "key")} · TTL ${seconds(l.ttl)} · expires in ${seconds(l.remaining)}`),
    table(l.keys, { Key: keyLink }, "No keys."),
    rest(l.keys ?? [], l.count, `cleatctl lease timetolive ${id} --keys`),
  ])));
}
