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

const fingerRadius = 24; // pixels
let pressedAt; // the distance of the last tap or click from the top of the window
addEventListener("pointerdown", ({ clientY }) => (pressedAt = clientY), { capture: true });

// avoidPointer moves a dialog whose buttons lie where the user has last pressed. They are in the
// lower half of the window, so there is room above.
function avoidPointer(dialog, buttons) {
  const { top, bottom } = buttons.getBoundingClientRect();
  if (!(top - fingerRadius < pressedAt && pressedAt < bottom + fingerRadius)) return;
  const room = pressedAt - fingerRadius;
  Object.assign(dialog.style, { bottom: `calc(100% - ${room}px)`, maxHeight: `${room}px` });
}

// ask resolves to whether the user has chosen the verb. Repeating the input that has opened the
// dialog never does that: the focus begins on the other button, and neither is under the pointer.
export function ask(about, { question, details, verb, refusal = "Cancel" }) {
  const opener = document.activeElement;
  const refuse = Object.assign(button(refusal, () => dialog.close()), { autofocus: true });
  const buttons = h(".row", refuse, button(verb, () => dialog.close("yes"), "danger"));
  const dialog = h("dialog.card", { role: "alertdialog", "aria-labelledby": "question", "aria-describedby": "consequences" },
    h("h2", { id: "question" }, question),
    h(".stack", { id: "consequences" }, details, clusterFacts(about)),
    buttons);
  document.body.append(dialog);
  dialog.showModal();
  avoidPointer(dialog, buttons);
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
