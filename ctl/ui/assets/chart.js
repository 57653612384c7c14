// SPDX-License-Identifier: Apache-2.0

// A line chart of the last minutes, drawn by uPlot.

import { card, h } from "./dom.js";

const longest = 300, shortest = 60, longestGap = 15; // seconds
const height = 150;
const color = (name) => () => getComputedStyle(document.body).getPropertyValue(name);

export function chart(title, labels, format) {
  const area = h("div", { role: "img", "aria-label": title });
  const data = [[], ...labels.map(() => [])];
  const axis = { stroke: color("--muted"), font: "11px Inter, system-ui, sans-serif", ticks: { show: false }, grid: { stroke: color("--line"), width: 1 } };
  const value = (_, hovered, series, index) => {
    const n = index === null ? data[series].at(-1) : hovered;
    return n == null ? "–" : format(n);
  };
  const plot = new uPlot({
    width: 250, height,
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_, first, last) => [Math.min(first, data[0].at(-1) - shortest), data[0].at(-1) ?? last] },
      y: { range: (_, least, most) => [0, 1.15 * most || 1] },
    },
    axes: [
      { ...axis, size: 24, space: 80, grid: { show: false }, values: "{HH}:{mm}:{ss}" },
      { ...axis, size: 56, values: (_, ticks) => ticks.map((n) => format(n)) },
    ],
    series: [{}, ...labels.map((label, i) => ({ label, value, width: 2, points: { show: false }, stroke: color(i ? "--second" : "--accent") }))],
  }, data, area);
  new ResizeObserver(() => area.clientWidth && plot.setSize({ width: area.clientWidth, height })).observe(area);

  const push = (...point) => data.forEach((column, i) => column.push(point[i] ?? null));
  function add(...values) {
    const now = Date.now() / 1000;
    if (now - data[0].at(-1) > longestGap) push(now - 1);
    push(now, ...values);
    while (data[0][0] < now - longest) data.forEach((column) => column.shift());
    plot.setData(data);
    plot.setLegend({ idx: plot.cursor.idx });
  }
  return { element: card(title, area), add };
}
