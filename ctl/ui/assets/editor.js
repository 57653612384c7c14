// SPDX-License-Identifier: Apache-2.0

// The text editor, made of CodeMirror. Pages import it on demand, because it is large.

import * as cm from "./codemirror/codemirror.min.js";
import { button, fill, h, notice } from "./dom.js";
import { reformat } from "./reformat.js";

const languages = { json: cm.json(), yaml: cm.yaml(), "": [] };
const tint = (name, percent) => `color-mix(in srgb, var(${name}) ${percent}%, transparent)`;
const appearance = [
  cm.syntaxHighlighting(cm.HighlightStyle.define([
    { tag: cm.tags.propertyName, color: "var(--accent)" },
    { tag: cm.tags.string, color: "var(--ok)" },
    { tag: [cm.tags.number, cm.tags.bool, cm.tags.null, cm.tags.labelName, cm.tags.typeName], color: "var(--second)" },
    { tag: [cm.tags.comment, cm.tags.meta], color: "var(--muted)" },
  ])),
  cm.EditorView.theme({
    "&": { height: "100%" },
    "&.cm-focused": { outline: "none" },
    ".cm-scroller": { font: "inherit" },
    "& .cm-content": { caretColor: "var(--text)" },
    "& .cm-gutters, & .cm-panels": { background: "var(--page)", color: "var(--muted)", borderColor: "var(--line)" },
    "& .cm-activeLineGutter": { background: tint("--accent", 15), color: "var(--text)" },
    "& .cm-button, & .cm-textfield": { background: "var(--card)", color: "var(--text)", fontSize: "inherit" },
    "& .cm-trailingSpace": { background: tint("--warning", 30) },
  }),
  cm.lineNumbers(), cm.highlightActiveLineGutter(), cm.highlightTrailingWhitespace(), cm.bracketMatching(), cm.EditorView.lineWrapping,
  cm.highlightSpecialChars({ addSpecialChars: /[^\S \t\n]/ }),
];

// replaceSelection types over a selection. Chromium would copy its color into a style
// attribute, which the page's policy forbids.
function replaceSelection({ inputType, data }, view) {
  if (inputType !== "insertText" || !data || view.state.selection.main.empty || view.state.readOnly) return false;
  view.dispatch(view.state.replaceSelection(data), { userEvent: "input.type", scrollIntoView: true });
  return true;
}

// CodeMirror's own bindings of Enter indent the new line, and strip spaces around the cursor.
// Its Backspace removes a whole level of indentation.
const keys = [
  { key: "Enter", run: cm.insertNewline, shift: cm.insertNewline },
  { key: "Backspace", run: cm.deleteCharBackwardStrict, shift: cm.deleteCharBackwardStrict },
  ...cm.defaultKeymap.filter(({ key }) => !key?.endsWith("Enter")), ...cm.historyKeymap, ...cm.searchKeymap,
];

// A view listens to the window until it is destroyed. The page has one editor at a time.
let latest;

// textEditor returns an element whose value is the text, which must have no carriage returns.
// It counts as unsaved while that differs from its defaultValue. Without a syntax, it takes a
// text that begins with a bracket for JSON.
export function textEditor(label, text, { syntax, readOnly = false, onchange }) {
  const element = h(".editor"), problem = notice("", "fault"), language = new cm.Compartment();
  const syntaxOf = (doc) => syntax || (/^\s*[{[]/.test(doc.sliceString(0, 100)) ? "json" : "");
  // In a shadow root, CodeMirror needs no style element, which the page's policy forbids.
  const root = element.attachShadow({ mode: "open", delegatesFocus: true });
  latest?.destroy();
  const view = latest = new cm.EditorView({
    doc: text, root, parent: root,
    extensions: [
      appearance, cm.history(), cm.keymap.of(keys),
      cm.EditorState.readOnly.of(readOnly), cm.EditorView.contentAttributes.of({ "aria-label": label }), language.of([]),
      cm.EditorState.transactionExtender.of(({ startState, newDoc }) => {
        const wanted = languages[syntaxOf(newDoc)];
        format.hidden = !syntaxOf(newDoc);
        return language.get(startState) === wanted ? null : { effects: language.reconfigure(wanted) };
      }),
      cm.EditorView.domEventHandlers({ beforeinput: replaceSelection }),
      cm.EditorView.updateListener.of(({ docChanged }) => docChanged && (fill(problem), onchange())),
    ],
  });
  // showLine puts the cursor on the line that a message cites.
  function showLine(message) {
    const [, number] = message.match(/(?:\bline |^text:)(\d+)/) ?? [];
    if (!number) return;
    view.dispatch({ selection: { anchor: view.state.doc.line(Math.min(Math.max(number, 1), view.state.doc.lines)).from }, scrollIntoView: true });
  }
  const format = button("Format", () => {
    try {
      const insert = reformat[syntaxOf(view.state.doc)](element.value);
      if (insert !== element.value) view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert } });
    } catch (error) {
      fill(problem, `Not formatted: ${error.message}`);
      showLine(error.message);
    }
  });
  view.dispatch({}); // chooses the language
  Object.defineProperty(element, "value", { get: () => view.state.doc.toString() });
  return Object.assign(element, { defaultValue: element.value, format, problem, showLine, focus: () => view.focus() });
}
