// SPDX-License-Identifier: Apache-2.0

// The elements that pages are made of. A string always becomes a text node.

// h creates an element from "tag.class.class", optional attributes and children.
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag || "div");
  element.classList.add(...classes);
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "style") Object.entries(value).forEach((pair) => element.style.setProperty(...pair));
    else if (value !== undefined) element.setAttribute(name, value);
  }
  element.append(...nodes(children));
  return element;
}

const nodes = (children) => children.flat(Infinity).filter((child) => child || child === 0);

// fill replaces the children, and moves the focus to the successor of the element that had it.
export function fill(parent, ...children) {
  const focused = parent.contains(document.activeElement) && document.activeElement;
  parent.replaceChildren(...nodes(children));
  if (focused) refocus(parent, focused);
}

// refocus gives the focus to the element that equals a replaced one.
export function refocus(parent, replaced) {
  [...parent.querySelectorAll(replaced.tagName)].find((e) => e.isEqualNode(replaced))?.focus({ preventScroll: true });
}

export const address = (page, parameters) => `#${page}?${new URLSearchParams(parameters)}`;
export const keyLink = (key) => h("a.key", { href: address("keys", { key }) }, key);
export const folderLink = (prefix) => h("a.key", { href: address("keys", { prefix }) }, prefix || "all keys");
export const leaseLink = (id, text) => h(text ? "a" : "a.key", { href: address("leases", { id }) }, text ?? id);
export const card = (title, ...children) => h("section.card", title && h("h2", title), children);
export const badge = (text, tone = "plain") => h(`span.badge.${tone}`, text);
export const notice = (text, tone = "plain") => h(`p.notice.${tone}`, { role: tone === "fault" ? "alert" : "status" }, text);
export const muted = (...text) => h("p.muted", text);
export const readOnlyHint = () => muted("To change keys, start cleatctl ui with --write.");
export const user = (who) => [who.user, who.issuer && h("span.muted", ` (issued by ${who.issuer})`)];
export const button = (text, onclick, kind = "plain") => h(`button.${kind}`, { type: "button", onclick }, text);
export const field = (label, name, value, attributes) =>
  h("label.grow", label, h("input", { name, value, spellcheck: false, autocomplete: "off", autocapitalize: "none", ...attributes }));
export const choice = (label, name, value, options) =>
  h("label", label, h("select", { name }, Object.entries(options).map(([id, text]) => h("option", { value: id, selected: id === value ? "" : undefined }, text))));

// go shows an address, also if it is the current one.
export function go(hash) {
  if (hash === location.hash) dispatchEvent(new Event("hashchange"));
  else location.hash = hash;
}

// query is a form whose fields become the parameters of a page.
export function query(page, verb, ...fields) {
  const onsubmit = (event) => {
    event.preventDefault();
    go(address(page, new FormData(event.target)));
  };
  return h("form.row", { onsubmit }, fields, h("button.primary", verb));
}

// table maps headings to the functions that make their cells. "#" marks a column of numbers.
export function table(rows, columns, empty) {
  if (!rows?.length) return muted(empty);
  const headings = Object.keys(columns), label = (heading) => heading.replace(/^#/, "");
  const cells = (tag, content) =>
    h("tr", headings.map((heading) => h(heading.startsWith("#") ? `${tag}.number` : tag, { "data-label": label(heading) }, content(heading))));
  return h(headings.length > 3 ? ".table.wide" : ".table", h("table",
    h("thead", cells("th", label)),
    h("tbody", rows.map((row, i) => cells("td", (heading) => columns[heading](row, i))))));
}

// marked makes tabs, unusual spaces and spaces at the end of a line visible.
export const marked = (text, start = 0) =>
  [text.slice(0, start), text.slice(start).split(/((?<! ) +$|[^\S \n]+)/m).map((part, i) => (i % 2 ? h(part[0] === "\t" ? "span.tab" : "span.blank", part) : part))];

// difference shows the lines of a unified diff.
export function difference(lines) {
  const kinds = { "+": ".added", "-": ".removed", " ": "div" };
  return h("pre", { tabindex: 0 }, lines.map((line) => h(kinds[line[0]] ?? ".muted", marked(line, 2))));
}
