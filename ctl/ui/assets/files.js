// SPDX-License-Identifier: Apache-2.0

// The pages that edit a prefix as YAML, and compare it with another.

import { call, callInTime, once, show, write } from "./api.js";
import { badge, button, card, choice, difference, field, fill, h, keyLink, muted, notice, query, readOnlyHint } from "./dom.js";
import { asOf, moment, plural, zone } from "./format.js";
import { undoOffer } from "./undo.js";

const tones = { added: "ok", changed: "warning", deleted: "fault" };

function changeList({ changes, count }, ...remarks) {
  return card(count ? `${plural(count, "key differs", "keys differ")}` : "No differences",
    count > 0 && remarks,
    count > changes?.length && notice(`Only the first ${changes.length} are shown. cleatctl diff shows all.`, "warning"),
    changes?.map((c) => [h(".row", badge(c.kind, tones[c.kind]), keyLink(c.key)), difference(c.lines)]));
}

export function edit({ prefix }, signal, about) {
  const content = h(".stack", muted("Open a prefix to see its keys as one YAML document."));
  const load = (message) => fill(content, notice(message, "ok"),
    once("Reading…", async () => editor(prefix, await call("export", { prefix }, signal), about, signal, load)));
  if (prefix !== undefined) load();
  return h(".stack", card("", query("edit", "Open", field("Prefix", "prefix", prefix, { placeholder: "/app/", autofocus: "" }))), content);
}

async function editor(prefix, { cluster, text, base, leased }, about, signal, reload) {
  const { textEditor } = await import("./editor.js");
  signal.throwIfAborted();
  const review = h(".stack"), problem = h(".stack");
  const area = textEditor("Keys as YAML", text, { syntax: "yaml", readOnly: !about.write, onchange: () => fill(review) });

  const apply = (request) => show(problem, "Writing…", async () => {
    if (area.value !== request.text) throw new Error("The text has changed since the review. Review it again.");
    try {
      reload(`Wrote ${plural(await write("apply", request), "key")}.`);
    } catch (error) {
      throw error.conflict ? new Error(`${error.message}. Review again to see the new values.`) : error;
    }
  });
  const preview = () => show(review, "Comparing…", async () => {
    const request = { cluster, prefix, base, text: area.value };
    const plan = await callInTime("plan", request).catch((error) => {
      area.showLine(error.message);
      throw error;
    });
    fill(problem);
    return changeList(plan,
      plan.overwritten && notice(`Others have changed ${plan.overwritten.join(", ")} since you opened the prefix. The differences show their values.`, "warning"),
      plan.warnings?.map((w) => notice(`${w.key}: ${w.text}`, "warning")),
      h(".row", button(plan.overwritten ? "Overwrite their changes" : plan.warnings ? "Apply anyway" : "Apply", () => apply({ ...request, base: plan.base }), "primary"),
        muted(`${plural(plan.deleted, "key")} will be deleted. All changes are made in one transaction.`)), problem);
  });
  return [
    card("", muted(`The keys ${asOf()}.`), area, leased > 0 && muted(`${plural(leased, "key on a lease is", "keys on leases are")} not shown, and will not be deleted.`),
      about.write ? h(".row", button("Review changes", preview, "primary"), area.format) : readOnlyHint(), area.problem),
    review,
  ];
}

export function compare({ prefix, otherPrefix, at, cluster }, signal, about) {
  const other = cluster === "other";
  const results = async () => {
    const request = { prefix, otherPrefix: otherPrefix || prefix, at, zone, other };
    const comparison = await call("compare", request, signal);
    const from = [request.otherPrefix || "all keys", other && `in ${about.other}`, at && `at ${moment(comparison.at)}`].filter(Boolean).join(" ");
    const element = h(".stack");
    fill(element, muted(`From ${from} (−) to ${prefix || "all keys"} here, ${asOf()} (+).`),
      changeList(comparison, undoOffer(comparison, signal, about, (report) => fill(element, report))));
    return element;
  };
  return h(".stack",
    card("", query("compare", "Compare",
      field("Prefix", "prefix", prefix, { placeholder: "all keys", autofocus: "" }),
      field("With", "otherPrefix", otherPrefix, { placeholder: "the same prefix" }),
      about.other && choice("In", "cluster", cluster, { other: about.other, same: "this cluster" }),
      field("At", "at", at, { placeholder: "10m, 14:30, a revision" }))),
    otherPrefix || at || other
      ? once("Comparing…", results)
      : muted(`Name another prefix, or an earlier time or revision. Times are in your browser's zone, ${zone}.`, !about.other && " To compare two clusters, start cleatctl ui with --compare CONTEXT."));
}
