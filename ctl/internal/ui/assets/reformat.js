// SPDX-License-Identifier: Apache-2.0

// Formatters that change only the layout. They keep comments, the spelling of numbers and
// strings, and a final newline or its absence. They throw an error for invalid text.

import { parseAllDocuments } from "./codemirror/codemirror.min.js";

// json indents the tokens, because JSON.stringify would round numbers and reorder keys.
function json(text) {
  JSON.parse(text);
  let depth = 0;
  const newline = (step) => "\n" + "  ".repeat((depth += step));
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/gs, (token) => {
    if (token[0] === '"') return token;
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline(0);
    return token === ":" ? ": " : token.replace(/\s/g, "");
  }) + (text.endsWith("\n") ? "\n" : "");
}

// asTyped makes the tag of strings write a scalar of one line as it was read.
const asTyped = (tag) => (tag.collection ? tag : {
  ...tag,
  stringify(scalar, ...rest) {
    const source = scalar.srcToken?.source;
    return source === undefined || source.includes("\n") || scalar.type.startsWith("BLOCK") ? tag.stringify(scalar, ...rest) : source;
  },
});

function parse(text) {
  const documents = parseAllDocuments(text, { schema: "failsafe", keepSourceTokens: true, customTags: (tags) => tags.map(asTyped) });
  const [error] = documents.flatMap((document) => document.errors);
  if (error) throw new Error(error.message.split(":\n")[0]);
  return documents;
}

function yaml(text) {
  const content = (documents) => JSON.stringify(documents.map((document) => document.toJS({ maxAliasCount: 10000 })));
  const documents = parse(text);
  if (!documents.length) return text;
  let result = documents.map((document) => document.toString({ lineWidth: 0, flowCollectionPadding: false })).join("");
  if (!text.endsWith("\n")) result = result.replace(/\n$/, "");
  const hashes = (all) => all.split("#").length;
  if (content(parse(result)) !== content(documents) || hashes(result) < hashes(text)) throw new Error("that would change a value or lose a comment");
  return result;
}

export const reformat = { json, yaml };
