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

// asTyped makes the tag of strings write a plain or quoted scalar as it was read, but for its indentation.
const asTyped = (tag) => (tag.collection ? tag : {
  ...tag,
  stringify(scalar, context, ...rest) {
    const source = scalar.srcToken?.source;
    if (source === undefined || scalar.type.startsWith("BLOCK")) return tag.stringify(scalar, context, ...rest);
    return source.replace(/\n[ \t]*(?=[^ \t\n])/g, `\n${context.indent}`);
  },
});

function parse(text) {
  const documents = parseAllDocuments(text, { schema: "failsafe", resolveKnownTags: false, keepSourceTokens: true, customTags: (tags) => tags.map(asTyped) });
  const [error] = documents.flatMap((document) => document.errors);
  if (error) throw new Error(error.message.split(":\n")[0]);
  return documents;
}

// skeleton is a text without its layout. The space in {a: } is none: libyaml reads {a:} as the key "a:".
const skeleton = (text) => text.replace(/:\s+(?=[,\]}])/g, ":_").replace(/[ \t\n,]/g, "");

function yaml(text) {
  const content = (documents) => JSON.stringify(documents.map((document) => document.toJS({ maxAliasCount: 10000 })));
  const documents = parse(text);
  if (!documents.length) return text;
  let result = documents.map((document) => document.toString({ lineWidth: 0, flowCollectionPadding: false })).join("");
  if (!text.endsWith("\n")) result = result.replace(/\n$/, "");
  if (skeleton(result) !== skeleton(text) || content(parse(result)) !== content(documents)) throw new Error("that would change more than the layout");
  return result;
}

export const reformat = { json, yaml };
