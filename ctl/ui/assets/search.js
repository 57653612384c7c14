// SPDX-License-Identifier: Apache-2.0

// The page that searches names and values.

import { call, once } from "./api.js";
import { card, choice, field, h, keyLink, muted, query, table } from "./dom.js";
import { asOf, plural } from "./format.js";

export function search({ pattern = "", prefix = "", where = "both", as = "text" }, signal) {
  const results = async () => {
    const found = await call("search", { pattern, regexp: as === "regexp", prefix, keys: where !== "values", values: where !== "keys" }, signal);
    return card(`${plural(found.matches?.length, "match", "matches")} in ${plural(found.scanned, "key")}, ${asOf()}`,
      found.more && muted("There are more. Narrow the search, or use cleatctl grep."),
      table(found.matches, { Key: (m) => keyLink(m.key), Value: (m) => h("span.key.excerpt", m.excerpt) }, "To ignore case, search for a regular expression that begins with (?i)."));
  };
  return h(".stack",
    card("", query("search", "Search",
      field("Find", "pattern", pattern, { required: "", autofocus: "" }),
      choice("As", "as", as, { text: "text", regexp: "regular expression" }),
      field("Prefix", "prefix", prefix, { placeholder: "all keys" }),
      choice("In", "where", where, { both: "keys and values", keys: "keys", values: "values" }))),
    pattern && once("Searching…", results));
}
