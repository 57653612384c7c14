// SPDX-License-Identifier: Apache-2.0

// The modal dialog in which the page asks for consent. It always says which cluster is meant.

import { button, h, refocus } from "./dom.js";

// clusterName never uses the name of a member, which would suggest that only that one changes.
export function clusterName({ context, cluster, address }) {
  return context || cluster ? `cluster ${context || cluster}` : `the cluster at ${address}`;
}

function clusterFacts({ context, cluster, members, address }) {
  const facts = { Context: context, "Cluster ID": cluster, Members: members?.join(", "), "Connected to": address };
  return h("dl", Object.entries(facts).map(([name, text]) => text && [h("dt", name), h("dd", text)]));
}

// ask resolves to whether the user has chosen the verb. The focus begins on the other button,
// so that a repeated Enter changes nothing.
export function ask(about, { question, details, verb, refusal = "Cancel" }) {
  const opener = document.activeElement;
  const refuse = Object.assign(button(refusal, () => dialog.close()), { autofocus: true });
  // The dialog can open under the pointer between the two clicks of a double click.
  const accept = button(verb, (click) => click.detail < 2 && dialog.close("yes"), "danger");
  const dialog = h("dialog.card", { role: "alertdialog", "aria-labelledby": "question", "aria-describedby": "consequences" },
    h("h2", { id: "question" }, question),
    h(".stack", { id: "consequences" }, details, clusterFacts(about)),
    h(".row", refuse, accept));
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => {
    dialog.remove();
    if (!opener.isConnected) refocus(document.body, opener); // an update has replaced it meanwhile
    resolve(dialog.returnValue === "yes");
  }));
}

// dismiss refuses the open question, if there is one.
export const dismiss = () => document.querySelector("dialog[open]")?.close();

export const hasUnsavedText = () => [...document.querySelectorAll(".editor")].some((area) => area.value !== area.defaultValue);

// mayDiscard resolves to whether the editor may be closed. During a write it may not.
export async function mayDiscard(about) {
  if (document.body.inert) return false;
  if (!hasUnsavedText()) return true;
  return ask(about, {
    question: "Discard your changes?", details: h("p", `They have not been saved in ${clusterName(about)}.`),
    verb: "Discard", refusal: "Keep editing",
  });
}
