// SPDX-License-Identifier: Apache-2.0

// The undo of the differences between a prefix and its past.

import { call, show, write } from "./api.js";
import { ask, clusterName } from "./dialog.js";
import { address, badge, button, h, muted, notice } from "./dom.js";
import { moment, plural } from "./format.js";

const tones = { restore: "ok", revert: "warning", delete: "fault" };

// undoOffer returns the button that undoes a comparison, or says what to use instead. After the
// undo it calls done with the elements that report it.
export function undoOffer({ undo, at, changes, count }, signal, about, done) {
  if (!undo || !count) return;
  if (count > changes.length) return muted(`To undo this many changes, use cleatctl undo with this prefix and --to ${undo.to}.`);
  if (!about.write) return muted("To undo these changes, start cleatctl ui with --write.");
  const problem = h(".stack");
  const run = () => show(problem, "Checking…", async () => {
    try {
      const review = await call("reviewUndo", undo, signal);
      if (!review.steps) {
        return notice(review.leased ? `Nothing to undo. ${leftAlone(review.leased)}` : "Nothing to undo.", "warning");
      }
      if (!(await ask(about, question(at, review, about)))) return;
      const result = await write("undo", undo, call);
      done(report(undo, result));
    } catch (error) {
      throw error.conflict ? new Error(`${error.message}. Compare again to see the new differences.`) : error;
    }
  });
  return [
    h(".row", button("Undo these changes", run, "primary"), muted(`Puts the keys back as they were at ${moment(at)}.`)),
    problem,
  ];
}

function leftAlone(leased) {
  return `The undo leaves alone ${plural(leased, "key that has", "keys that have")} or had a lease.`;
}

function question(at, { steps, leased, atomic, kubernetes }, about) {
  const keys = plural(steps.length, "key");
  return {
    question: `Put ${keys} back to ${moment(at)} in ${clusterName(about)}?`,
    details: [
      kubernetes && notice("If these are Kubernetes' keys, stop every kube-controller-manager before the undo and start them " +
        "afterwards, or the garbage collector deletes restored objects again.", "warning"),
      !atomic && notice("The undo takes several transactions. Applications see the states between them.", "warning"),
      leased > 0 && h("p", leftAlone(leased)),
      h("ul.steps", { tabindex: 0, "aria-label": "Changes" }, steps.map((step) =>
        h("li", badge(step.action, tones[step.action]), h("div", h("span.key", step.key))))),
    ],
    verb: `Put back ${keys}`,
  };
}

function report({ prefix, from }, { keys, transactions }) {
  const back = h("a", { href: address("compare", { prefix, at: from, cluster: "same" }) }, `compare with revision ${from}`);
  const done = `Put back ${plural(keys, "key")} in ${plural(transactions, "transaction")}.`;
  return notice([`${done} To take that back, `, back, "."], "ok");
}
