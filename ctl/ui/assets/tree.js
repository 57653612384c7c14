// SPDX-License-Identifier: Apache-2.0

// The tree of keys. It holds one page of each open folder, so its cost does not follow the
// number of keys.

import { callInTime } from "./api.js";
import { address, fill, go, h } from "./dom.js";
import { bytes } from "./format.js";

// folders returns the prefixes of the folders that contain a key, from the root on.
export const folders = (key) => ["", ...[...key.matchAll(/\//g)].map((slash) => key.slice(0, slash.index + 1))];

const maxRevealedDepth = 64;
const idOf = (child) => (child.folder ? "folder " : "key ") + child.key;

export class Tree {
  element = h("div", { role: "tree", "aria-label": "Keys", onkeydown: (event) => this.#press(event) });
  #open = new Map([["", { starts: [""] }]]); // by prefix; starts leads to the shown page
  #rows = [];
  #selected;
  #cursor;
  #drawn;
  #signal; // of the current selection

  // reveal opens the folders above a key or a folder, and selects it.
  async reveal(target, signal) {
    this.#signal = signal;
    this.#selected = this.#cursor = idOf(target);
    const path = folders(target.key).slice(0, maxRevealedDepth);
    for (const [i, prefix] of path.entries()) {
      if (this.#rows.some((row) => row.id === this.#selected) || signal.aborted) break;
      const folder = await this.#load(prefix);
      const wanted = path[i + 1] ?? target.key;
      if ((folder.next || folder.starts.length > 1) && !folder.children?.some((child) => child.key === wanted)) {
        await this.#load(prefix, wanted === prefix ? [""] : ["", wanted]);
      }
    }
    if (target.folder && !signal.aborted && (!target.key || target.key.endsWith("/"))) await this.#expand(target.key);
    this.#draw();
    this.element.querySelector("[aria-selected=true]")?.scrollIntoView({ block: "nearest" });
  }

  // refresh reads the visible folders again.
  async refresh(signal) {
    for (const prefix of ["", ...this.#rows.filter((row) => row.expanded).map((row) => row.key)]) {
      if (this.#open.has(prefix) && !signal.aborted) await this.#load(prefix);
    }
  }

  // expand also opens a chain of only children, such as /registry/.
  async #expand(prefix) {
    const { children } = await this.#load(prefix);
    if (children?.length === 1 && children[0].folder && folders(prefix).length < maxRevealedDepth) await this.#expand(children[0].key);
  }

  async #load(prefix, starts) {
    const folder = this.#open.get(prefix) ?? { starts: [""] };
    this.#open.set(prefix, folder);
    starts = folder.starts = starts ?? folder.starts;
    const signal = this.#signal;
    const page = await callInTime("list", { prefix, start: starts.at(-1) }, signal).catch((error) => ({ error: error.message }));
    if (folder.starts === starts && !signal.aborted) Object.assign(folder, { error: "" }, page);
    this.#draw();
    return folder;
  }

  *#rowsOf(prefix, level) {
    const { starts, children, next, error } = this.#open.get(prefix);
    const stale = Boolean(error || this.#open.get("").error); // the folders time out one after the other
    const remark = (text, act) => ({ id: `${text} ${prefix}`, remark: true, text, level, act });
    if (error && (!prefix || error !== this.#open.get("").error)) yield remark(error);
    if (starts.length > 1) yield remark("Earlier keys…", () => this.#turn(prefix, starts.slice(0, -1)));
    if (children === null) yield remark("No keys");
    for (const child of children ?? []) {
      const expanded = child.folder ? this.#open.has(child.key) : undefined;
      const act = () => (expanded && this.#selected === idOf(child) ? this.#collapse(child.key) : go(address("keys", { [child.folder ? "prefix" : "key"]: child.key })));
      yield { ...child, id: idOf(child), text: child.key.slice(prefix.length) || "(this key)", level, expanded, act, stale };
      if (expanded) yield* this.#rowsOf(child.key, level + 1);
    }
    if (next) yield remark("More keys…", () => this.#turn(prefix, [...starts, next]));
  }

  async #turn(prefix, starts) {
    const { children } = await this.#load(prefix, starts);
    if (children) this.#focus(this.#rows.findIndex((row) => row.id === idOf(children[0])));
  }

  #collapse(prefix) {
    this.#open.delete(prefix);
    this.#draw();
  }

  #draw() {
    if (this.element.matches(":active")) return setTimeout(() => this.#draw(), 50); // new elements would miss the click
    this.#rows = [...this.#rowsOf("", 1)];
    const state = JSON.stringify([this.#rows, this.#selected]);
    if (state === this.#drawn) return;
    this.#drawn = state;
    const focused = this.element.contains(document.activeElement);
    fill(this.element, this.#rows.map((row, i) => h("div", {
      class: row.stale ? "stale" : undefined, role: "treeitem", tabindex: -1, title: row.key ?? row.text,
      "aria-level": row.level, "aria-expanded": row.expanded, "aria-selected": row.id === this.#selected,
      style: { "padding-left": `${row.level * 14 - 6}px` },
      onclick: (event) => this.#click(event, i),
    }, h(row.remark ? "span.muted.remark" : "span.key.grow", row.text), row.folder === false && h("span.muted", bytes(row.bytes)))));
    const item = this.element.children[this.#position()];
    if (item) item.tabIndex = 0;
    if (focused) item?.focus({ preventScroll: true });
  }

  #position() {
    return Math.max(0, this.#rows.findIndex((row) => row.id === this.#cursor));
  }

  #focus(i) {
    if (!this.#rows[i]) return;
    this.element.children[this.#position()].tabIndex = -1;
    this.#cursor = this.#rows[i].id;
    this.element.children[i].tabIndex = 0;
    this.element.children[i].focus();
  }

  #click(event, i) {
    const row = this.#rows[i], onArrow = event.target === event.currentTarget;
    this.#focus(i);
    if (row.expanded && onArrow) this.#collapse(row.key);
    else row.act?.();
  }

  #press(event) {
    const i = this.#position(), row = this.#rows[i];
    const act = {
      ArrowDown: () => this.#focus(i + 1),
      ArrowUp: () => this.#focus(i - 1),
      Home: () => this.#focus(0),
      End: () => this.#focus(this.#rows.length - 1),
      ArrowRight: () => (row.expanded ? this.#focus(i + 1) : row.folder && this.#expand(row.key)),
      ArrowLeft: () => (row.expanded ? this.#collapse(row.key) : this.#focus(this.#rows.findLastIndex((above, j) => j < i && above.level < row.level))),
      Enter: row?.act,
      " ": row?.act,
    }[event.key];
    if (!row || !act || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    act();
  }
}
