// SPDX-License-Identifier: Apache-2.0

// What assets/editor.js uses of its libraries. Run build.sh after a change.

export { defaultKeymap, deleteCharBackwardStrict, history, historyKeymap, insertNewline } from "@codemirror/commands";
export { json } from "@codemirror/lang-json";
export { yaml } from "@codemirror/lang-yaml";
export { HighlightStyle, bracketMatching, syntaxHighlighting } from "@codemirror/language";
export { searchKeymap } from "@codemirror/search";
export { Compartment, EditorState } from "@codemirror/state";
export { EditorView, highlightActiveLineGutter, highlightSpecialChars, highlightTrailingWhitespace, keymap, lineNumbers } from "@codemirror/view";
export { tags } from "@lezer/highlight";
export { parseAllDocuments } from "yaml";
