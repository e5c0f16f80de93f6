// The form for searching a topic. Its fields are stored in the page's address, and the node reads what was typed.

import { choice, field } from "../lib/dialog.js";
import { h } from "../lib/dom.js";

const ORDERS = [["newest", "Newest first"], ["oldest", "Oldest first"], ["live", "Live"]];
const ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** Times in an address are milliseconds, so that they mean the same in every time zone. */
function localTime(text) {
  const date = new Date(Number(text));
  if (!text || Number.isNaN(date.getTime())) return "";
  return new Date(date - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}

const millisecondsOf = (input) => (input.value ? new Date(input.value).getTime() : "");

/** A search from an offset begins with that record. */
const usualOrder = (offset) => (offset ? "oldest" : "newest");

export class RecordForm {
  constructor(topic, params, onsubmit) {
    this.topic = topic;
    const value = (name) => params.get(name) ?? "";
    const spell = { autocomplete: "off", spellcheck: "false", autocapitalize: "none" };
    this.order = choice(ORDERS, { value: value("order") || usualOrder(value("offset")), "aria-label": "Order" });
    this.key = h("input", { type: "search", value: value("key"), "data-key": "/", ...spell });
    this.text = h("input", { type: "search", value: value("text"), ...spell });
    this.partitions = h("input", { value: value("partitions"), placeholder: "all", ...spell });
    this.since = h("input", { type: "datetime-local", step: 1, value: localTime(value("since")) });
    this.until = h("input", { type: "datetime-local", step: 1, value: localTime(value("until")) });
    this.offset = h("input", { type: "number", min: 0, value: value("offset"), placeholder: "first" });
    const isOpen = ["since", "until", "offset", "partitions"].some((name) => params.has(name));
    this.element = h(
      "form",
      { class: "search", role: "search" },
      h("div", { class: "row" }, field("Key", this.key), field("Contains", this.text), field("Order", this.order), h("button", { class: "primary" }, "Search")),
      h("details", { open: isOpen }, h("summary", {}, "Time, partition, offset"), h("div", { class: "row" },
        field(`From (${ZONE})`, this.since), field(`Until (${ZONE})`, this.until), field("Partitions", this.partitions), field("From offset", this.offset))),
    );
    this.element.addEventListener("submit", (event) => {
      event.preventDefault();
      onsubmit();
    });
    this.order.addEventListener("change", () => this.element.requestSubmit());
    this.offset.addEventListener("input", () => {
      if (this.order.value === "newest") this.order.value = usualOrder(this.offset.value);
    });
  }

  get isLive() {
    return this.order.value === "live";
  }

  params() {
    return {
      order: this.order.value === usualOrder(this.offset.value) ? "" : this.order.value,
      key: this.key.value,
      text: this.text.value,
      partitions: this.partitions.value,
      since: millisecondsOf(this.since),
      until: millisecondsOf(this.until),
      offset: this.offset.value,
    };
  }

  /** Return the request for the node. Its filter has only what was filled in. */
  request() {
    const { key, text, partitions, since, until, offset } = this.params();
    const typed = Object.entries({ key, text, since_ms: since, until_ms: until, from_offset: offset });
    const filter = Object.fromEntries(typed.filter(([, value]) => value !== ""));
    return { topic: this.topic.name, newest_first: this.order.value === "newest", partitions, filter };
  }
}
