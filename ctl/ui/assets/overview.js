// SPDX-License-Identifier: Apache-2.0

// The page about the cluster's health.

import { call, live, show } from "./api.js";
import { chart } from "./chart.js";
import { badge, button, card, h, muted, notice, table } from "./dom.js";
import { bytes, count, plural, relative, seconds, time } from "./format.js";

// The charts keep their points while another page is shown.
const requests = chart("Requests per second", ["reads", "writes"], count);
const latency = chart("Latency, 99th percentile", ["reads", "writes"], seconds);
const size = chart("Database size", ["on disk", "in use"], bytes);

export function overview(_, signal, about) {
  const { element, follow } = doctor(signal);
  function render(o) {
    follow(JSON.stringify([o.advice?.map((f) => [f.check, f.grade]), o.members.map((m) => [m.id, m.role, m.unreached])]));
    return o.agent ? agent(o) : cluster(o);
  }
  return h(".stack", live("overview", {}, signal, render, () => follow("no status")), about.doctor && element);
}

// doctor returns the card of this machine, and a function that takes a summary of the cluster's
// health. Doctor probes the disk and the ports, so it is not polled: once the user has run it,
// it runs again whenever that summary changes.
function doctor(signal) {
  const checks = h(".stack");
  let health;
  const examine = () => show(checks, "Checking…", async () => {
    let before, all;
    do {
      before = health;
      all = await call("doctor", {}, signal);
    } while (before !== health);
    return [muted(`Checked at ${time(Date.now())}. Run doctor again after you have fixed something.`), findings(all)];
  });
  return {
    element: card("", h(".row", h("h2.grow", "This machine"), button("Run doctor", examine)), checks),
    follow(now) {
      const changed = now !== health;
      health = now;
      if (changed && checks.hasChildNodes()) examine();
    },
  };
}

const agent = (o) => [
  problems(o),
  notice("This machine is an agent. To see the members, start cleatctl ui with --context, or on a member."),
];

function cluster(o) {
  const sum = (name) => o.members.reduce((total, m) => total + m[name], 0);
  const most = (name) => Math.max(0, ...o.members.map((m) => m[name]));
  if (o.rated) {
    requests.add(sum("reads_per_second"), sum("writes_per_second"));
    latency.add(most("read_p99_seconds") || null, most("write_p99_seconds") || null);
  }
  size.add(most("size"), most("inUse"));
  const reached = o.members.filter((m) => !m.unreached).length;
  const leader = o.members.find((m) => m.role === "leader" && !m.unreached);
  return [
    problems(o),
    h(".columns.verdict",
      figure("Members reachable", `${reached} of ${o.members.length}`, reached < o.members.length ? "fault" : "ok"),
      figure("Leader", leader?.name ?? "no leader", leader ? "plain" : "fault"),
      figure("Revision", count(most("revision"))),
      figure("Database", bytes(most("size"))),
      figure("Alarms", o.alarms ? plural(o.alarms.length, "alarm") : "none", o.alarms ? "fault" : "plain")),
    o.alarms?.map((alarm) => notice(alarm, "fault")),
    card("Members", members(o.members)),
    o.limits && card("Limits", limits(o.limits)),
    h(".columns", requests.element, latency.element, size.element),
    h(".columns",
      card("Certificates", table(o.certificates, {
        Kind: (c) => [c.kind, " ", c.member], "Valid until": (c) => time(c.until), "#Expires": (c) => relative(c.until),
      }, "None reported.")),
      card("Backups", table(o.backups, {
        Member: (b) => b.member, To: (b) => h("span.key", b.to), "#Every": (b) => seconds(b.every), "#Newest": newest,
      }, "No reachable member makes backups. Set backup-to or continuous-backup-to."))),
  ];
}

function newest(b) {
  if (b.restorable) return `continuous, ${b.exposure} s behind`;
  if (b.newest) return relative(b.newest);
  return b.failing ? "unknown" : "none yet";
}

const figure = (label, text, tone = "plain") => h(`.card.figure.${tone}`, muted(label), h("strong", text));
const grades = ["fault", "warning", "skipped", "ok"];
const gravestFirst = (all) => all.toSorted((a, b) => grades.indexOf(a.grade) - grades.indexOf(b.grade));
const findings = (all) => gravestFirst(all).map((f) => h(".finding", badge(f.grade, f.grade), h("div", f.what, muted(f.mend))));

// problems shows the advice, which includes an outage.
function problems({ advice }) {
  if (!advice) return h(".verdict", notice("No problems found.", "ok"));
  return h(`section.card.verdict.problems.${gravestFirst(advice)[0].grade}`, h("h2", "Problems"), findings(advice));
}

function members(all) {
  const known = (name, format) => (m) => (m.unreached ? "–" : format(m[name]));
  return table(all, {
    Name: (m) => m.name || m.id,
    Role: (m) => (m.unreached ? badge("unreachable", "fault") : badge(m.role, m.role)),
    Address: (m) => m.address,
    Version: (m) => m.version,
    "#Lag": known("behind", count),
    "#Reads/s": known("reads_per_second", count),
    "#Writes/s": known("writes_per_second", count),
    "#Watches": known("watchers", count),
    "#Memory": known("memory_bytes", bytes),
    "#Disk free": known("free", bytes),
  }, "This member has not joined a cluster yet.");
}

const maxLimits = 200;

// Those that are reached or near come first.
const limits = (all) => [
  table(all.slice(0, maxLimits), {
    Subject: (l) => h("span.key", l.subject),
    Kind: (l) => l.kind.replace("_", " "),
    Member: (l) => l.member || "all",
    State: (l) => badge(l.state, l.state === "ok" ? "ok" : "warning"),
    "#Used": (l) => l.used,
    "#Limit": (l) => l.limit,
    "#Use": (l) => l.percent,
  }),
  all.length > maxLimits && muted(`${count(maxLimits)} of ${count(all.length)} are shown. cleatctl top --once lists all.`),
];
