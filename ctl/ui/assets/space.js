// SPDX-License-Identifier: Apache-2.0

// The page that shows what fills the store.

import { call, once } from "./api.js";
import { address, card, h, muted, table } from "./dom.js";
import { asOf, bytes, count, plural } from "./format.js";
import { folders } from "./tree.js";
import { size, treemap } from "./treemap.js";

const maxSkippedLevels = 3;
const target = (entry) => (entry.folder ? address("space", { prefix: entry.key }) : address("keys", { key: entry.key }));

export function space(parameters, signal) {
  return once("Measuring…", async () => {
    let prefix = parameters.prefix ?? "";
    let usage = await call("usage", { prefix }, signal);
    // Without a prefix, skip folders that hold nearly everything, such as /registry/.
    for (let i = 0; i < maxSkippedLevels && !("prefix" in parameters); i++) {
      const largest = usage.entries?.[0];
      if (!largest?.folder || size(largest) < 0.99 * size(usage.total)) break;
      prefix = largest.key;
      usage = await call("usage", { prefix }, signal);
    }
    return render(prefix, usage);
  });
}

function render(prefix, { total, entries, omitted }) {
  const path = folders(prefix).map((folder, i, all) =>
    [i > 0 && " › ", h("a", { href: address("space", { prefix: folder }) }, i ? folder.slice(all[i - 1].length) : "All keys")]);
  const tiles = entries?.map((e) => ({ ...e, name: e.key.slice(prefix.length) || e.key, href: target(e) }));
  return [
    card("", h(".row", h("h2.grow", path), muted(`${plural(total.keys, "key")} · ${bytes(total.live)} live · ${bytes(total.history)} history · ${asOf()}`)),
      tiles && [
        treemap(tiles, total, omitted),
        muted("Sizes are before compression. The gray part of a tile is history, which a compaction removes. ",
          "The smallest entries share a tile, which may be enlarged to fit its label."),
      ]),
    card("", table(entries, {
      Name: (e) => h("a.key", { href: target(e) }, e.key),
      "#Keys": (e) => count(e.keys),
      "#Live": (e) => bytes(e.live),
      "#History": (e) => bytes(e.history),
      "#Share": (e) => `${count((100 * size(e)) / size(total))} %`,
    }, "No keys."), omitted > 0 && muted(`${plural(omitted, "smaller entry is", "smaller entries are")} not listed.`)),
  ];
}
