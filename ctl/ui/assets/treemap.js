// SPDX-License-Identifier: Apache-2.0

// A treemap in which every tile has a label. The entries that are too small for one share a tile.

import { fill, h } from "./dom.js";
import { bytes, plural } from "./format.js";

const maxTiles = 60;
const stacked = { wide: 64, high: 44 }, line = { long: 120, high: 24 }; // the pixels that a label needs in style.css
const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);
export const size = (entry) => entry.live + entry.history;

// treemap draws entries that have a name and an href, and are sorted by falling size. The total
// also includes a number of omitted ones.
export function treemap(entries, total, omitted) {
  const element = h(".treemap");
  new ResizeObserver(() => {
    const { clientWidth: width, clientHeight: height } = element;
    if (!width || !height) return;
    for (let n = Math.min(entries.length, maxTiles); n >= 0; n--) {
      const tiles = arrange(entries.slice(0, n), remainder(entries, n, total, omitted), width, height);
      if (n === 0 || tiles?.every((tile) => labelShape(tile.box))) return fill(element, tiles.map(draw));
    }
  }).observe(element);
  return element;
}

// remainder returns one entry for all but the first n.
function remainder(entries, n, total, omitted) {
  const merged = entries.length - n + omitted;
  if (merged === 1 && !omitted) return entries[n];
  const rest = (name) => total[name] - sum(entries.slice(0, n).map((entry) => entry[name]));
  const name = n ? plural(merged, "other") : plural(merged, "entry", "entries");
  return { name, live: rest("live"), history: rest("history") };
}

// arrange gives each entry a box. The remainder gets at least the area of one line of text
// along the shorter side, or a tiny one would never have room for its label. The result is
// undefined if that makes the remainder look larger than an entry that is larger.
function arrange(entries, rest, width, height) {
  const whole = width * height, listed = sum(entries.map(size));
  const least = (line.high + 1) * Math.min(width, height);
  const restArea = size(rest) && Math.max(least, (whole * size(rest)) / (listed + size(rest)));
  const tiles = entries.map((entry) => ({ entry, area: ((whole - restArea) * size(entry)) / listed }));
  const misleads = restArea > tiles.at(-1)?.area && size(rest) < size(entries.at(-1));
  if (misleads) return;
  if (restArea) tiles.push({ entry: rest, area: restArea });
  tiles.sort((a, b) => b.area - a.area);
  const boxes = [...squarify(tiles.map((tile) => tile.area), width, height)];
  return tiles.map(({ entry }, i) => ({ entry, box: boxes[i] }));
}

// labelShape returns the class of the label that fits into a box, if any does.
function labelShape([, , wide, high]) {
  if (wide >= stacked.wide && high >= stacked.high) return "stacked";
  if (wide >= line.long && high >= line.high) return "flat";
  if (high >= line.long && wide >= line.high) return "upright";
}

function draw({ entry, box }, i) {
  const [left, top, width, height] = box.map((pixels) => `${pixels}px`);
  return h(`a.${labelShape(box) ?? "flat"}`, {
    href: entry.href, title: `${entry.name}: ${bytes(size(entry))}`, tabindex: -1, // the table has the same links
    style: { left, top, width, height, "--hue": 215 + 47 * i, "--history": `${(100 * entry.history) / size(entry)}%` },
  }, h("b", entry.name), h("span", bytes(size(entry))));
}

// squarify lays areas out in strips along the shorter side of the free space. A strip grows
// while that brings its worst tile nearer to a square.
function* squarify(areas, width, height) {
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
