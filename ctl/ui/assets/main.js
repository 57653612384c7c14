// SPDX-License-Identifier: Apache-2.0

// Shows the page that the address names. A page is a function of its parameters, a signal
// that aborts when the user leaves it, and the facts about this cleatctl.

import { clients, leases, locks } from "./activity.js";
import { facts, takeToken } from "./api.js";
import { dismiss, hasUnsavedText, mayDiscard } from "./dialog.js";
import { fill, h, notice } from "./dom.js";
import { compare, edit } from "./files.js";
import { identity } from "./header.js";
import { keys } from "./keys.js";
import { overview } from "./overview.js";
import { search } from "./search.js";
import { space } from "./space.js";

const pages = { overview, keys, search, space, edit, compare, clients, locks, leases };
const main = document.querySelector("main");
const title = (name) => name[0].toUpperCase() + name.slice(1);
const links = Object.keys(pages).map((name) => h("a", { href: `#${name}` }, title(name)));
let about, leaving, current, navigations = 0;
const setTitle = () => (document.title = `${links.find((link) => link.ariaCurrent)?.text} · ${about.name} · cleat`);

// parametersOf writes the spaces in typed keys as the server does, so that they are visible.
function parametersOf(query) {
  const parameters = Object.fromEntries(new URLSearchParams(query));
  for (const name of ["key", "prefix", "otherPrefix"]) parameters[name] &&= parameters[name].replace(/(?<=^|\/) | (?=\/|$)/g, "\\x20");
  return parameters;
}

async function route() {
  if (takeToken() || !about) return location.reload();
  dismiss(); // the browser's Back button works despite a dialog
  const target = location.hash, turn = ++navigations;
  const leaves = await mayDiscard(about);
  if (turn !== navigations) return;
  if (!leaves) return history.replaceState(null, "", current);
  current = target;
  const [, wanted, parameters] = current.match(/^#?([^?]*)(.*)/);
  const name = Object.hasOwn(pages, wanted) ? wanted : "overview";
  leaving?.abort();
  leaving = new AbortController();
  for (const link of links) link.ariaCurrent = link.hash === `#${name}` ? "page" : null;
  setTitle();
  const page = pages[name](parametersOf(parameters), leaving.signal, about);
  if (page.isConnected) return; // it has updated itself
  fill(main, page);
  scrollTo(0, 0);
  main.querySelector("[autofocus]")?.focus();
}

addEventListener("hashchange", route);
addEventListener("beforeunload", (event) => hasUnsavedText() && event.preventDefault());
try {
  about = await facts;
  fill(document.querySelector("nav"), links);
  document.getElementById("identity").append(...identity(about, setTitle));
  await route();
} catch (error) {
  fill(main, notice(error.message, "fault"));
}
