// One record, whole.

import { fill, h, notify } from "../lib/dom.js";
import { count, time, timeTitle } from "../lib/format.js";
import { exported, load } from "../lib/records.js";
import { copy, save } from "../lib/taking.js";
import { failure } from "../lib/view.js";
import { isAbort } from "../lib/api.js";
import { publish } from "./publish.js";

export class RecordPanel {
  constructor(topic, rights, onclose) {
    this.topic = topic;
    this.rights = rights;
    this.onclose = onclose;
    this.element = h("aside", { class: "panel", "aria-label": "Record", hidden: true });
    this.wanted = "";
  }

  hide() {
    this.wanted = "";
    this.element.hidden = true;
  }

  /** Show a record of the list, and then what the list lacks of it. */
  async show(entry, signal) {
    this.draw(entry);
    if (entry.isCut) await this.load(entry.partition, entry.offset, signal, entry.topicId);
  }

  async load(partition, offset, signal, topicId = "") {
    const place = `${partition}:${offset}`;
    this.wanted = place;
    this.element.hidden = false;
    try {
      const entry = await load({ topic: this.topic.name, topicId, partition, offset }, signal);
      if (this.wanted !== place) return;
      if (entry) this.draw(entry);
      else this.say(h("p", { class: "empty" }, `There is no record at offset ${count(offset)} of partition ${partition}. It may have been deleted.`));
    } catch (error) {
      if (!isAbort(error) && this.wanted === place) this.say(failure(error, () => this.load(partition, offset, signal, topicId)));
    }
  }

  say(...content) {
    fill(this.element, this.close(), content);
  }

  close() {
    return h("button", { type: "button", class: "close", "aria-label": "Close", "data-key": "Escape", onclick: this.onclose }, "×");
  }

  draw(entry) {
    this.wanted = entry.place;
    this.element.hidden = false;
    const facts = [
      ["Partition", entry.partition],
      ["Offset", count(entry.offset)],
      ["Time", h("span", { title: timeTitle(entry.timestampMs) }, time(entry.timestampMs))],
    ];
    const button = (text, onclick) => h("button", { type: "button", onclick }, text);
    this.say(
      h("dl", { class: "facts" }, facts.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value)))),
      h(
        "div",
        { class: "buttons" },
        button("Copy as JSON", () => copyRecord(entry)),
        button("Copy link", () => copy(location.href, "The link")),
        this.rights.has("WRITE") ? button("Publish again…", () => publish(this.topic, entry)) : null,
      ),
      part("Key", entry.key, "This record has no key.", entry, "key"),
      part("Value", entry.value, "This record has no value: it deletes its key.", entry, "value"),
      entry.headerCount ? headers(entry) : null,
    );
  }
}

async function copyRecord(entry) {
  try {
    const { lines } = await exported([entry], "JSONL");
    if (lines.length) await copy(lines[0].trimEnd(), "The record");
    else notify("This record has been deleted.", true);
  } catch (error) {
    notify(error.message, true);
  }
}

/** Return a key or a value, in the form that the reader chooses. */
function part(name, value, none, entry, file) {
  const forms = value.forms();
  const content = h("div", { class: "content" });
  const choose = (at) => {
    fill(content, forms[at][1]());
    for (const tab of tabs) tab.setAttribute("aria-pressed", String(tab === tabs[at]));
  };
  const tabs = forms.map(([form], at) => h("button", { type: "button", onclick: () => choose(at) }, form));
  const download = () => save(`${entry.topic}-${entry.partition}-${entry.offset}.${file}`, "application/octet-stream", [value.bytes]);
  const head = h(
    "div",
    { class: "part-head" },
    h("h2", {}, name),
    h("span", { class: "muted" }, value.bytes === null ? "" : value.note),
    entry.isCut && value.bytes !== null ? h("span", { class: "muted" }, "loading the rest…") : null,
    h("span", { class: "forms" }, tabs),
    value.bytes === null || entry.isCut ? null : h("button", { type: "button", onclick: () => copy(value.copied, name) }, "Copy"),
    value.bytes === null || entry.isCut ? null : h("button", { type: "button", onclick: download }, "Save"),
  );
  if (forms.length) choose(0);
  else fill(content, h("p", { class: "muted" }, none));
  return h("section", { class: "part", "aria-label": name }, head, content);
}

function headers(entry) {
  const rows = entry.headers.map(({ key, value }) =>
    h("tr", {}, h("th", { scope: "row" }, h("bdi", {}, key)), h("td", { class: "data" }, h("bdi", {}, value.preview("no value")))),
  );
  return h(
    "section",
    { class: "part", "aria-label": "Headers" },
    h("div", { class: "part-head" }, h("h2", {}, "Headers"), h("span", { class: "muted" }, count(entry.headerCount))),
    h("div", { class: "scrolling" }, h("table", { class: "headers" }, h("tbody", {}, rows))),
  );
}
