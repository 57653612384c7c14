// SPDX-License-Identifier: Apache-2.0

// The page that shows what fills the store.

import { call, once } from "./api.js";
import { address, card, h, muted, table } from "./dom.js";
import { bytes, count, plural } from "./format.js";
import { folders } from "./tree.js";

const width = 320, height = 100; // the treemap's proportions in style.css
const maxTiles = 60, maxSkippedLevels = 3;
const size = (entry) => entry.live + entry.history;
const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);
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
  return [
    card("", h(".row", h("h2.grow", path), muted(`${plural(total.keys, "key")} · ${bytes(total.live)} live · ${bytes(total.history)} history`)),
      entries && [treemap(prefix, total, entries.slice(0, maxTiles)), muted("Sizes are before compression. The gray part of a tile is history, which a compaction removes.")]),
    card("", table(entries, {
      Name: (e) => h("a.key", { href: target(e) }, e.key),
      "#Keys": (e) => count(e.keys),
      "#Live": (e) => bytes(e.live),
      "#History": (e) => bytes(e.history),
      "#Share": (e) => `${count((100 * size(e)) / size(total))} %`,
    }, "No keys."), omitted > 0 && muted(`${plural(omitted, "smaller entry is", "smaller entries are")} not listed.`)),
  ];
}

function treemap(prefix, total, entries) {
  const rest = (name) => total[name] - sum(entries.map((entry) => entry[name]));
  const tiles = [...entries, { live: rest("live"), history: rest("history") }].filter(size).sort((a, b) => size(b) - size(a));
  const boxes = [...squarify(tiles.map((tile) => (size(tile) / size(total)) * width * height))];
  const percent = (part, whole) => `${(100 * part) / whole}%`;
  return h(".treemap", tiles.map((tile, i) => {
    const [x, y, wide, high] = boxes[i];
    const name = tile.key ? tile.key.slice(prefix.length) || tile.key : "others";
    return h("a", {
      href: tile.key && target(tile), title: `${name}: ${bytes(size(tile))}`, tabindex: -1, // the table has the same links
      style: {
        left: percent(x, width), top: percent(y, height), width: percent(wide, width), height: percent(high, height),
        "--hue": 215 + 47 * i, "--history": percent(tile.history, size(tile)),
      },
    }, wide > 16 && high > 12 && [h("b", name), h("span", bytes(size(tile)))]);
  }));
}

// squarify lays areas out in strips along the shorter side of the free space. A strip grows
// while that brings its worst tile nearer to a square.
function* squarify(areas) {
  for (let x = 0, y = 0; areas.length; ) {
    const upright = width - x > height - y;
    const side = upright ? height - y : width - x;
    const worst = (n) => {
      const square = (sum(areas.slice(0, n)) / side) ** 2;
      return Math.max(areas[0] / square, square / areas[n - 1]);
    };
    let n = 1;
    while (n < areas.length && worst(n + 1) <= worst(n)) n++;
    const strip = areas.splice(0, n), thickness = sum(strip) / side;
    let offset = 0;
    for (const length of strip.map((area) => area / thickness)) {
      yield upright ? [x, y + offset, thickness, length] : [x + offset, y, length, thickness];
      offset += length;
    }
    if (upright) x += thickness;
    else y += thickness;
  }
}
