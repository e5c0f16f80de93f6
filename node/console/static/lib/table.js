// A table that people can sort, search and read in parts.

import { h, refill } from "./dom.js";
import { count } from "./format.js";
import { empty } from "./view.js";

const PART = 100; // rows at a time
const PRESSED_MS = 100; // between looks whether the mouse button is still down

const isAbsent = (key) => key === null || key === undefined;

/**
 * `columns`: { name, cell(item), sort(item)?, class? }. Without `sort`, a column cannot be sorted. Items for which it
 * returns null or undefined come last in both directions.
 * `update(items)` shows others; `shown()` returns the items that are visible now.
 */
export class Table {
  constructor(caption, columns, { none = "There is nothing here.", onshow = () => {} } = {}) {
    this.columns = columns;
    this.none = none;
    this.onshow = onshow;
    this.items = [];
    this.query = "";
    this.textOf = () => "";
    this.sortedBy = null;
    this.falling = false;
    this.limit = PART;
    this.body = h("tbody");
    this.heads = columns.map((column) => this.head(column));
    this.more = h("div", { class: "more" });
    this.table = h(
      "table",
      {},
      h("caption", { class: "unseen" }, caption),
      h("thead", {}, h("tr", {}, this.heads)),
      this.body,
    );
    this.element = h("div", {}, h("div", { class: "scrolling" }, this.table), this.more);
  }

  head(column) {
    if (!column.sort) return h("th", { scope: "col", class: column.class }, column.name);
    const button = h("button", { type: "button", onclick: () => this.sort(column) }, column.name);
    return h("th", { scope: "col", class: column.class }, button);
  }

  sort(column) {
    this.falling = this.sortedBy === column && !this.falling;
    this.sortedBy = column;
    this.draw();
  }

  /** Show only items whose text has all words. */
  search(query, textOf) {
    this.query = query.toLowerCase().trim();
    this.textOf = textOf;
    this.limit = PART;
    this.draw();
  }

  update(items) {
    this.items = items;
    // A click is lost if its link is replaced while the button is down.
    if (this.element.matches("div:active")) setTimeout(() => this.update(this.items), PRESSED_MS);
    else this.draw();
  }

  matching() {
    const words = this.query.split(/\s+/).filter(Boolean);
    const found = this.items.filter((item) => {
      const text = words.length ? this.textOf(item).toLowerCase() : "";
      return words.every((word) => text.includes(word));
    });
    if (!this.sortedBy) return found;
    const key = this.sortedBy.sort;
    const sign = this.falling ? -1 : 1;
    return found
      .map((item) => [key(item), item])
      .sort(([a], [b]) => isAbsent(a) - isAbsent(b) || (a < b ? -sign : a > b ? sign : 0))
      .map(([, item]) => item);
  }

  shown() {
    return this.matching().slice(0, this.limit);
  }

  draw() {
    const found = this.matching();
    const shown = found.slice(0, this.limit);
    this.heads.forEach((head, at) => {
      const sorted = this.columns[at] === this.sortedBy;
      head.setAttribute("aria-sort", sorted ? (this.falling ? "descending" : "ascending") : "none");
    });
    refill(this.body, shown.map((item) => this.row(item)));
    this.table.hidden = !shown.length;
    if (!shown.length) refill(this.more, empty(this.query ? `Nothing matches “${this.query}”.` : this.none));
    else if (found.length > shown.length) refill(this.more, this.moreButton(found.length - shown.length));
    else refill(this.more);
    this.onshow(shown);
  }

  row(item) {
    return h("tr", {}, this.columns.map((column) => h("td", { class: column.class }, column.cell(item))));
  }

  moreButton(left) {
    const show = () => {
      this.limit += 5 * PART;
      this.draw();
    };
    return h("button", { type: "button", onclick: show }, `Show more (${count(left)} left)`);
  }
}
