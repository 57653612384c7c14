// SPDX-License-Identifier: Apache-2.0

// One key: its value, its editor and its history. Every write names the cluster and the
// revision that the user saw, and fails if either has changed since.

import { callInTime, live, show, write } from "./api.js";
import { ask, clusterName, hasUnsavedText, mayDiscard } from "./dialog.js";
import { badge, button, card, difference, fill, h, leaseLink, marked, muted, notice, readOnlyHint, table, user } from "./dom.js";
import { bytes, exactTime } from "./format.js";

export function keyDetails(key, signal, about) {
  const outcome = h(".stack"), opening = h(".stack");
  const view = h(".stack.view", { tabindex: -1 }); // the value or its editor
  let format; // that the user chose
  let following; // aborts the updates of the value

  // showValue reads the value anew, so that the one from before a write never reappears.
  function showValue() {
    following?.abort();
    following = new AbortController();
    const hadFocus = view.contains(document.activeElement);
    view.replaceChildren(live("key", { key }, AbortSignal.any([signal, following.signal]), value));
    if (hadFocus) view.focus({ preventScroll: true });
  }

  async function change(dialog, method, request) {
    if (!(await ask(about, dialog))) return;
    await show(outcome, "Writing…", async () => notice(`Done, at revision ${await write(method, { key, ...request })}.`, "ok"));
    if (!hasUnsavedText()) showValue();
    scrollTo(0, 0);
  }

  const remove = ({ cluster, revision, lease }) => change({
    question: ["Delete ", h("span.key", key), ` from ${clusterName(about)}?`],
    details: h("p", "The key is deleted on all members. ",
      lease ? "It has a lease, so this version cannot be restored." : "You can restore it from its history until that is compacted."),
    verb: "Delete key",
  }, "delete", { cluster, seen: revision });

  const restore = (cluster, revision, seen) => change({
    question: [`Restore revision ${revision} of `, h("span.key", key), ` in ${clusterName(about)}?`],
    details: h("p", "The key gets the value of that revision on all members."),
    verb: "Restore",
  }, "restore", { cluster, revision, seen });

  function closeEditor(message) {
    showValue();
    fill(outcome, notice(message, "ok"));
  }

  const edit = (shown) => show(opening, "Reading…", async () => {
    // A key that has gone meanwhile is edited as it was shown, which ends in a conflict.
    const now = await callInTime("key", { key }, signal);
    const form = await editor(key, now.revision ? now : shown, signal, about, closeEditor);
    following.abort();
    fill(outcome);
    fill(view, form);
    view.scrollIntoView({ block: "nearest" });
    view.querySelector(".editor").focus();
  });

  function value(current) {
    const actions = about.write && [
      button(current.revision ? "Edit" : "Create", () => edit(current)),
      current.revision > 0 && button("Delete", () => remove(current)),
    ];
    const heading = h(".row", h("h2.key.grow", key), current.kind && badge(current.kind, "leader"), actions);
    if (!current.revision) return card("", heading, muted("This key does not exist."));
    return card("", heading,
      muted(`${bytes(current.bytes)} · revision ${current.revision} · version ${current.version}`, current.lease && [" · lease ", leaseLink(current.lease)],
        current.editable.endsWith("\n") && " · ends with a newline"),
      notice(current.note, "warning"),
      formats(current.formats, format, (name) => (format = name)));
  }

  showValue();
  return [outcome, view, opening, !about.write && readOnlyHint(), history(key, signal, about.write && restore)];
}

// history lists the versions. It offers to restore them if it is given that function.
function history(key, signal, restore) {
  const changes = h(".stack");
  function render({ cluster, versions, more, oldest }) {
    const seen = versions?.[0].deleted ? 0 : versions?.[0].revision;
    const earlier = restore ? (versions ?? []).slice(1).filter((v) => !v.deleted) : [];
    const restorable = earlier.filter((v) => !v.leased && !(seen && versions[0].leased));
    const compare = (v, older) => show(changes, "Comparing…", async () => card(
      older ? `Revision ${older.revision} → ${v.revision}` : `Revision ${v.revision}`,
      difference(await callInTime("versions", { key, from: older?.revision, to: v.revision }, signal)),
    )).then(() => changes.scrollIntoView({ block: "nearest" }));
    // The title tells the rows' buttons apart, also for fill.
    const action = (v, text, act) => Object.assign(button(text, act), { title: `Revision ${v.revision}` });
    return [
      table(versions, {
        Revision: (v) => v.revision,
        Time: (v) => exactTime(v.time),
        User: user,
        "#Size": (v) => (v.deleted ? badge(v.expired ? "expired" : "deleted", "fault") : bytes(v.bytes)),
        "#": (v, i) => [
          restorable.includes(v) && action(v, "Restore this version", () => restore(cluster, v.revision, seen)),
          " ", action(v, versions[i + 1] ? "Changes" : "Value", () => compare(v, versions[i + 1])),
        ],
      }, "No versions are kept."),
      restorable.length < earlier.length &&
        muted("A version cannot be restored if it or the key has a lease, because it belongs to a client. To set its value anyway, edit or create the key."),
      more ? muted("cleatctl history lists the older versions.") : oldest > 1 && muted(`The history before revision ${oldest} was compacted.`),
    ];
  }
  return [card("History", live("history", { key }, signal, render)), changes];
}

// formats shows a value in the format of a name, or else in the first.
function formats(all, name, remember) {
  const text = h("pre", { tabindex: 0 });
  const buttons = all.map((format, i) => button(format.name, () => {
    remember(format.name);
    select(i);
  }));
  function select(chosen) {
    buttons.forEach((each, i) => (each.ariaPressed = i === chosen));
    fill(text, all[chosen].name === "Text" && all[chosen].text.length < 50000 ? marked(all[chosen].text) : all[chosen].text);
  }
  select(Math.max(0, all.findIndex((format) => format.name === name)));
  return [h(".row", buttons), text];
}

// unwrap takes a byte order mark and uniform CRLF out of an escaped text. wrap puts them back
// as characters, so that its result is right with and without escapes.
function unwrap(escaped) {
  const [mark] = escaped.match(/^(\\xef\\xbb\\xbf)?/);
  const crlf = escaped.includes("\n") && !/(?<!\\x0d)\n/.test(escaped);
  return {
    text: escaped.slice(mark.length).replaceAll(crlf ? "\\x0d\n" : "\n", "\n"),
    kept: [mark && "byte order mark", crlf && "CRLF line ends"].filter(Boolean).join(" and "),
    wrap: (text) => (mark && "\ufeff") + text.replaceAll("\n", crlf ? "\r\n" : "\n"),
  };
}

async function editor(key, { cluster, revision, editable, escaped, lease, syntax }, signal, about, close) {
  const { textEditor } = await import("./editor.js");
  signal.throwIfAborted();
  const { text, kept, wrap } = escaped ? unwrap(editable) : { text: editable, wrap: (same) => same };
  const problem = h(".stack");
  syntax ||= /\.json$/.test(key) ? "json" : /\.ya?ml$/.test(key) ? "yaml" : "";
  const area = textEditor("Value", text, { syntax, onchange: () => fill(problem) });
  const hasEscapes = escaped && /\\x[0-9a-f]{2}/.test(text);
  // A text may contain \xNN literally, as a script does, so only the user can say that it is a byte.
  const escapes = Object.assign(h("input", { type: "checkbox", onchange: () => fill(problem) }), { checked: hasEscapes, disabled: hasEscapes });

  // put returns the reason if it has not written. It overrides a warning or a conflict only
  // through a dialog: a button in the page could scroll under a second tap on Save.
  async function put(seen, force) {
    const value = { text: wrap(area.value), escaped: escapes.checked };
    let result;
    try {
      result = await write("put", { cluster, key, value, original: { text: editable, escaped }, seen, force });
    } catch (error) {
      if (!error.conflict) throw error;
      return resolveConflict(force);
    }
    if (!result.warning) return close(`Saved, at revision ${result.revision}.`);
    area.showLine(result.warning);
    const reason = () => notice(`Not saved: ${result.warning}`, "warning");
    return (await agrees("Save", reason, "Save anyway")) ? put(seen, true) : reason();
  }

  async function resolveConflict(force) {
    const theirs = await callInTime("key", { key });
    // Without its lease, the recreated key of a lock would hold the lock forever.
    if (lease && !theirs.revision) throw new Error("Not saved: the key was on a lease and is gone. To create it without a lease, cancel and choose Create.");
    const lines = await callInTime("versions", { key, from: revision, to: theirs.revision }).catch(() => callInTime("versions", { key, to: theirs.revision }));
    const reason = () => [notice(`Not saved: the key was ${theirs.revision ? "changed" : "deleted"} while you edited it.`, "fault"), difference(lines)];
    return (await agrees("Overwrite", reason, "Overwrite that change")) ? put(theirs.revision, force) : reason();
  }

  // The user may have left the editor while the conflict was read.
  const agrees = (action, reason, verb) => area.isConnected && ask(about, {
    question: [`${action} `, h("span.key", key), ` in ${clusterName(about)}?`], details: reason(), verb, refusal: "Keep editing",
  });
  const save = () => show(problem, "Saving…", () => put(revision)).then(() => problem.scrollIntoView({ block: "nearest" }));
  const cancel = async () => (await mayDiscard(about)) && close();
  return card("", h(".row", h("h2.key.grow", key), badge(revision ? `editing revision ${revision}` : "new key", "warning")),
    kept && muted(`The value keeps its ${kept}.`),
    area, h("label.switch", escapes, "\\xNN stands for a byte"),
    h(".row", button("Save", save, "primary"), !hasEscapes && area.format, button("Cancel", cancel)),
    area.problem, problem);
}
