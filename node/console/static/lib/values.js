// What a key or a value is: text, JSON, something with a schema, or other bytes.

import { fromBase64, hex, hexDump, textOf } from "./bytes.js";
import { h } from "./dom.js";
import { bytes as size } from "./format.js";
import { colored, isJson } from "./json.js";

const MAX_SHOWN = 1_000_000; // characters, before a button shows the rest

/** A key or a value, of which the node may have sent only the beginning. `shown` is undefined if there is none. */
export class Value {
  constructor(shown) {
    this.bytes = shown ? fromBase64(shown.data) : null;
    this.size = Number(shown?.size ?? 0);
    this.decoded = shown?.decoded ?? null; // what its schema makes of it
    this.schema = [shown?.schema, shown?.problem].filter(Boolean).join(": ");
  }

  get isCut() {
    return this.bytes !== null && this.bytes.length < this.size;
  }

  get text() {
    return this.bytes === null ? null : textOf(this.bytes, this.isCut);
  }

  /** Return a line for a table. */
  preview(none) {
    if (this.bytes === null) return h("span", { class: "muted" }, none);
    if (this.size === 0) return h("span", { class: "muted" }, "empty");
    if (this.decoded !== null) return this.decoded.slice(0, 500);
    if (this.schema || this.text === null) {
      const digits = hex(this.bytes.subarray(0, 48));
      return [h("span", { class: "muted" }, this.schema ? `${this.schema} · hex:` : "hex:"), digits, this.size > 48 ? "…" : ""];
    }
    return this.text.slice(0, 500).replace(/\s+/g, " ");
  }

  /** Return the forms in which it can be shown: [name, function that returns an element]. The best is the first. */
  forms() {
    if (this.bytes === null) return [];
    const found = [];
    const text = this.decoded ?? this.text;
    if (text !== null && text.length <= MAX_SHOWN && isJson(text)) found.push(["JSON", () => block(colored(text))]);
    if (text !== null) found.push(["Text", () => long(text)]);
    found.push(["Hex", () => long(hexDump(this.bytes.subarray(0, 1_000_000)))]);
    return found;
  }

  /** Return what is copied: JSON or text as it is, other bytes as digits. */
  get copied() {
    return this.decoded ?? this.text ?? `hex:${hex(this.bytes)}`;
  }

  get note() {
    return [size(this.size), this.schema].filter(Boolean).join(" · ");
  }
}

const block = (nodes) => h("pre", { tabindex: 0 }, nodes);

/** Show the beginning of a long text, and the rest when somebody asks for it. */
function long(text, limit = 100_000) {
  if (text.length <= limit) return block(text);
  const element = h("div", {}, block(text.slice(0, limit)));
  const more = () => element.replaceWith(long(text, limit * 10));
  element.append(h("button", { type: "button", onclick: more }, "Show more of it"));
  return element;
}
