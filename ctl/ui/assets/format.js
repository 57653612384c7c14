// SPDX-License-Identifier: Apache-2.0

// Numbers and times as text.

export const count = (n = 0) => n.toLocaleString("en", { maximumFractionDigits: n < 10 ? 1 : 0 });
export const plural = (n, noun, nouns = `${noun}s`) => `${count(n)} ${n === 1 ? noun : nouns}`;
export const time = (text) => (text ? new Date(text).toLocaleString("sv") : "unknown"); // Swedish has ISO's order
export const asOf = () => `as of ${time(Date.now())}`; // for a result that is not refreshed
export const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;

// exactTime is the time of a revision, to be copied. Without its milliseconds it would mean an
// earlier revision, and without its offset another hour in a shell on the server.
export function exactTime(text) {
  if (!text) return "unknown";
  const at = new Date(text), offset = -60000 * at.getTimezoneOffset(), iso = (ms) => new Date(ms).toISOString();
  return `${iso(+at + offset).slice(0, -1).replace("T", " ")} ${offset < 0 ? "-" : "+"}${iso(Math.abs(offset)).slice(11, 16)}`;
}

export const moment = (at) => `revision ${at.revision}${at.time ? ` of ${exactTime(at.time)}` : ""}`;

function scaled(n, units) {
  const [unit, size] = Object.entries(units).findLast(([, size], i) => i === 0 || n >= size);
  return `${count(n / size)} ${unit}`;
}

export const bytes = (n = 0) => scaled(n, { B: 1, kB: 1e3, MB: 1e6, GB: 1e9, TB: 1e12 });
export const seconds = (n) => (n ? scaled(n, { µs: 1e-6, ms: 1e-3, s: 1, min: 60, h: 3600, d: 86400, y: 31557600 }) : "0 s");

export function relative(text) {
  const ahead = Math.round((new Date(text) - Date.now()) / 1000);
  return ahead > 0 ? `in ${seconds(ahead)}` : `${seconds(-ahead)} ago`;
}
