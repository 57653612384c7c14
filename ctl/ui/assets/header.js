// SPDX-License-Identifier: Apache-2.0

// The part of the header that names the cluster and the user, and follows the health.

import { callInTime, poll } from "./api.js";
import { badge, fill, h } from "./dom.js";
import { plural } from "./format.js";

const pause = 3000;

// identity keeps about.cluster and about.members current for the dialogs. It calls renamed when
// it has set about.name, which the title uses.
export function identity(about, renamed) {
  const name = h("strong"), detail = h("span.muted"), health = h("a", { href: "#overview", role: "status" });
  function describe({ cluster, name: member }) {
    about.name = about.context || member || about.address;
    fill(name, about.name);
    detail.title = [cluster && `cluster ${cluster}`, about.address].filter(Boolean).join(" · ");
    fill(detail, detail.title);
    const n = parseInt(cluster?.slice(-6), 16); // the color avoids those of health: red, yellow and green
    if (cluster) document.body.style.setProperty("--cluster", `hsl(${180 + (n % 145)} 70% ${30 + (n % 4) * 13}%)`);
    renamed();
  }
  function report(text, tone, reason) {
    health.title = reason;
    if (health.textContent !== text) fill(health, badge(text, tone));
  }
  describe({});
  report("checking…", "plain", "");
  let described;
  poll(new AbortController().signal, async () => {
    try {
      const o = await callInTime("overview", {});
      about.cluster = o.cluster;
      about.members = o.members.map((m) => m.name || m.id);
      if (described !== (described = `${o.cluster} ${o.name}`)) describe(o); // which would end a selection
      report(...verdict(o), o.outage || (o.advice ?? []).map((f) => f.what).join("\n"));
    } catch (error) {
      report("no status", "fault", error.message);
    }
  }, pause);
  return [
    h(".cluster", name, detail),
    h("span.user", h("span.muted", "as "), about.user),
    h(".state", health, about.write ? badge("writable", "warning") : badge("read-only")),
  ];
}

function verdict({ outage, advice = [] }) {
  if (outage) return ["outage", "fault"];
  for (const grade of ["fault", "warning"]) {
    const n = advice.filter((f) => f.grade === grade).length;
    if (n) return [plural(n, grade), grade];
  }
  return ["healthy", "ok"];
}
