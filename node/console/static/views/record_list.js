// The table of records, and saving it as a file.

import { isAbort } from "../lib/api.js";
import { fill, h, notify } from "../lib/dom.js";
import { plural, time, timeTitle } from "../lib/format.js";
import { exported } from "../lib/records.js";
import { save } from "../lib/taking.js";

export const MAX_FOLLOWED = 500;
const FILES = {
  // Without a byte order mark, spreadsheets read a file in the encoding of their system.
  CSV: { label: "CSV", ending: "csv", type: "text/csv;charset=utf-8", mark: "\ufeff" },
  JSONL: { label: "JSON lines", ending: "jsonl", type: "application/x-ndjson", mark: "" },
};

export class RecordList {
  /** `onchoose(entry)` follows a click on a row. */
  constructor(place, onchoose, signal) {
    this.entries = [];
    this.place = place; // of the chosen record
    this.onchoose = onchoose;
    this.signal = signal;
    this.body = h("tbody");
    const heads = ["Time", "Partition", "Offset", "Key", "Value"].map((name) => h("th", { scope: "col" }, name));
    const table = h("table", { class: "records" }, h("caption", { class: "unseen" }, "Records"), h("thead", {}, h("tr", {}, heads)), this.body);
    this.element = h("div", { class: "scrolling" }, table);
    const buttons = Object.entries(FILES).map(([format, { label }]) => h("button", { type: "button", onclick: () => this.download(format) }, label));
    this.downloads = h("span", { class: "downloads", hidden: true }, buttons);
  }

  clear() {
    this.entries = [];
    this.downloads.hidden = true;
    fill(this.body);
  }

  append(entries) {
    this.entries.push(...entries);
    this.body.append(...entries.map((entry) => this.row(entry)));
    this.downloads.hidden = !this.entries.length;
  }

  /** Put records at the top, and keep only the latest ones. */
  prepend(entries) {
    this.entries.unshift(...entries);
    this.body.prepend(...entries.map((entry) => this.row(entry)));
    while (this.entries.length > MAX_FOLLOWED) {
      this.entries.pop();
      this.body.lastChild.remove();
    }
    this.downloads.hidden = !this.entries.length;
  }

  row(entry) {
    const open = h("button", { type: "button", class: "link", "aria-label": `Offset ${entry.offset} of partition ${entry.partition}` }, String(entry.offset));
    const row = h(
      "tr",
      { "data-place": entry.place, "aria-current": entry.place === this.place ? "true" : null },
      h("td", { class: "time", title: timeTitle(entry.timestampMs) }, time(entry.timestampMs)),
      h("td", { class: "number" }, entry.partition),
      h("td", { class: "number" }, open),
      h("td", { class: "data key" }, h("bdi", {}, entry.key.preview("no key"))),
      h("td", { class: "data" }, h("bdi", {}, entry.value.preview("deleted"))),
    );
    row.addEventListener("click", () => {
      if (!getSelection().toString()) this.onchoose(entry);
    });
    return row;
  }

  /** Mark the record at a place as the chosen one, or none. */
  mark(place) {
    this.place = place;
    for (const row of this.body.children) {
      if (row.dataset.place === place) {
        row.setAttribute("aria-current", "true");
        row.scrollIntoView({ block: "nearest" });
      } else row.removeAttribute("aria-current");
    }
  }

  /** Return the record so many rows below the chosen one. */
  beside(rows) {
    const at = this.entries.findIndex((entry) => entry.place === this.place);
    return this.entries[Math.min(Math.max(at + rows, 0), this.entries.length - 1)];
  }

  async download(format) {
    const { ending, type, mark } = FILES[format];
    const entries = this.entries.filter((entry) => entry.topicId === this.entries[0].topicId);
    const listed = this.entries.length;
    try {
      const { head, lines } = await exported(entries, format, this.signal);
      save(`${entries[0].topic}.${ending}`, type, [mark, head, ...lines]);
      if (lines.length < listed) notify(`The file lacks ${plural(listed - lines.length, "record")} that the topic no longer has.`, true);
    } catch (error) {
      if (!isAbort(error)) notify(error.message, true);
    }
  }
}
