// SPDX-License-Identifier: Apache-2.0

// The page with the tree, and the selected key or folder beside it.

import { callInTime, live, poll } from "./api.js";
import { address, card, field, fill, folderLink, go, h, keyLink, muted, query, readOnlyHint, table } from "./dom.js";
import { bytes } from "./format.js";
import { keyDetails } from "./key.js";
import { Tree } from "./tree.js";

const tree = new Tree();
const details = h(".stack");
const page = h(".browser",
  card("", h("form", { onsubmit: jump }, field("", "target", "", { placeholder: "Go to a key or folder", "aria-label": "Go to a key or folder" })), tree.element),
  details);

// jump prefers a key to a folder of the same name.
async function jump(event) {
  event.preventDefault();
  const target = new FormData(event.target).get("target"), from = location.hash;
  if (!target || target.endsWith("/")) return go(address("keys", { prefix: target }));
  const prefix = `${target}/`, unknown = () => ({}); // the page that follows reports the error
  const { children } = await callInTime("list", { prefix }).catch(unknown);
  const isFolder = children && !(await callInTime("key", { key: target }).catch(unknown)).revision;
  if (location.hash === from) go(address("keys", isFolder ? { prefix } : { key: target }));
}

export function keys({ key, prefix = "" }, signal, about) {
  fill(details, key ? keyDetails(key, signal, about) : folderDetails(prefix, signal, about));
  tree.reveal({ key: key || prefix, folder: !key }, signal).then(() => poll(signal, () => tree.refresh(signal)));
  return page;
}

function folderDetails(prefix, signal, about) {
  const tools = { search: "Search", space: "Space", edit: about.write ? "Edit as YAML" : "Show as YAML", compare: "Compare" };
  return card("",
    h(".row", h("h2.key.grow", prefix || "All keys"),
      Object.entries(tools).map(([name, text]) => h("a.badge.leader", { href: address(name, { prefix }) }, text))),
    about.write ? query("keys", "Open", field("New key", "key", prefix, { required: "" })) : readOnlyHint(),
    live("list", { prefix }, signal, ({ children, next }) => [
      table(children, {
        Name: (c) => (c.folder ? folderLink(c.key) : keyLink(c.key)),
        "#Size": (c) => !c.folder && bytes(c.bytes),
        "#Revision": (c) => !c.folder && c.revision,
      }, "No keys."),
      next && muted(`These are the first ${children.length}. The tree has the others.`),
    ]));
}
