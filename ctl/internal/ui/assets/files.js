// SPDX-License-Identifier: Apache-2.0

// The pages that edit a prefix as YAML, and compare it with another.

import { call, once, show } from "./api.js";
import { badge, button, card, choice, difference, field, fill, h, keyLink, muted, notice, query, textEditor } from "./dom.js";
import { plural } from "./format.js";

const tones = { added: "ok", changed: "warning", deleted: "fault" };

function changeList({ changes, count }, ...remarks) {
  return card(count ? `${plural(count, "key differs", "keys differ")}` : "No differences",
    count > 0 && remarks,
    count > changes?.length && notice(`Only the first ${changes.length} are shown. cleatctl diff shows all.`, "warning"),
    changes?.map((c) => [h(".row", badge(c.kind, tones[c.kind]), keyLink(c.key)), difference(c.lines)]));
}

export function edit({ prefix }, signal, about) {
  const load = async (message) => {
    const file = await call("export", { prefix }, signal);
    return [notice(message, "ok"), editor(prefix, file, about, (done) => show(content, "Reading…", () => load(done)))];
  };
  const content = prefix === undefined ? muted("Open a prefix to see its keys as one YAML document.") : once("Reading…", load);
  return h(".stack", card("", query("edit", "Open", field("Prefix", "prefix", prefix, { placeholder: "/app/", autofocus: "" }))), content);
}

function editor(prefix, { text, base, leased }, about, reload) {
  const area = textEditor("Keys as YAML", text);
  const review = h(".stack"), problem = h(".stack");
  area.readOnly = !about.write;
  area.addEventListener("input", () => fill(review));

  const apply = (request) => show(problem, "Writing…", async () => {
    if (area.value !== request.text) throw new Error("The text has changed since the review. Review it again.");
    area.readOnly = true;
    const written = await call("apply", request).finally(() => (area.readOnly = false));
    reload(`Wrote ${plural(written, "key")}.`);
  });
  const preview = () => show(review, "Comparing…", async () => {
    const request = { prefix, base, text: area.value };
    const plan = await call("plan", request);
    fill(problem);
    return changeList(plan, h(".row", button("Apply", () => apply(request), "primary"),
      muted(`${plural(plan.deleted, "key")} will be deleted. All changes are made in one transaction.`)), problem);
  });
  return [
    card("", area, leased > 0 && muted(`${plural(leased, "key on a lease is", "keys on leases are")} not shown, and will not be deleted.`),
      about.write ? h(".row", button("Review changes", preview, "primary")) : muted("To edit, start cleatctl ui with --write.")),
    review,
  ];
}

export function compare({ prefix, otherPrefix, at, cluster }, signal, about) {
  const other = cluster === "other";
  const results = async () => {
    const request = { prefix, otherPrefix: otherPrefix || prefix, at, other };
    const from = [request.otherPrefix || "all keys", other && `in ${about.other}`, at && `at ${at}`].filter(Boolean).join(" ");
    return changeList(await call("compare", request, signal), muted(`From ${from} (−) to ${prefix || "all keys"} here and now (+).`));
  };
  return h(".stack",
    card("", query("compare", "Compare",
      field("Prefix", "prefix", prefix, { placeholder: "all keys", autofocus: "" }),
      field("With", "otherPrefix", otherPrefix, { placeholder: "the same prefix" }),
      about.other && choice("In", "cluster", cluster, { other: about.other, same: "this cluster" }),
      field("At", "at", at, { placeholder: "10m, 14:30, a revision" }))),
    otherPrefix || at || other
      ? once("Comparing…", results)
      : muted("Name another prefix, or an earlier time or revision.", !about.other && " To compare two clusters, start cleatctl ui with --compare CONTEXT."));
}
