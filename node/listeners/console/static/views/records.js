// The records of a topic: searching, following, and reading one.

import { fill, h, notify } from "../lib/dom.js";
import { count, plural, rate, time, timeTitle } from "../lib/format.js";
import { csvHead, csvLine } from "../lib/csv.js";
import { jsonLine } from "../lib/records.js";
import { remember } from "../lib/route.js";
import { Search, tail } from "../lib/search.js";
import { save } from "../lib/taking.js";
import { empty, failure, pause } from "../lib/view.js";
import { isAbort } from "../lib/api.js";
import { RecordForm } from "./record_form.js";
import { RecordPanel } from "./record_panel.js";

const PAGE = 50;
const MAX_FOLLOWED = 500;
const FOLLOW_MS = 1_000;

export async function showRecords(main, state) {
  await new Records(main, state).start();
}

class Records {
  constructor(main, { topic, rights, params, signal }) {
    this.topic = topic;
    this.signal = signal;
    this.entries = [];
    this.form = new RecordForm(topic, params, () => this.run());
    this.place = params.get("record") ?? "";
    this.panel = new RecordPanel(topic, rights, () => this.choose(null));
    this.running = null;
    this.status = h("div", { class: "status", role: "status" });
    this.body = h("tbody");
    this.table = h(
      "table",
      { class: "records" },
      h("caption", { class: "unseen" }, "Records"),
      h("thead", {}, h("tr", {}, ["Time", "Partition", "Offset", "Key", "Value"].map((name) => h("th", { scope: "col" }, name)))),
      this.body,
    );
    this.below = h("div", { class: "more" });
    const list = h("div", { class: "list" }, this.status, h("div", { class: "scrolling" }, this.table), this.below);
    fill(main, this.form.element, h("div", { class: "split" }, list, this.panel.element), this.keys());
  }

  async start() {
    if (this.place) this.open(...this.place.split(":").map(Number));
    await this.run();
  }

  /** The elements that the keys j and k move through. */
  keys() {
    const move = (by) => () => {
      const at = this.entries.findIndex((entry) => entry.place === this.place);
      const next = this.entries[Math.min(Math.max(at + by, 0), this.entries.length - 1)];
      if (next) this.choose(next);
    };
    const key = (name, by, label) => h("button", { type: "button", "data-key": name, onclick: move(by), tabindex: -1 }, label);
    return h("div", { class: "unseen", "aria-hidden": "true" }, key("j", 1, "Next record"), key("k", -1, "Previous record"));
  }

  remember() {
    remember(["topics", this.topic.name, "records"], { ...this.form.params(), record: this.place });
  }

  // ---- searching

  async run() {
    this.running?.abort();
    const running = new AbortController();
    this.running = running;
    this.signal.addEventListener("abort", () => running.abort(), { once: true });
    this.entries = [];
    fill(this.body);
    fill(this.below);
    let request;
    try {
      request = this.form.request();
    } catch (error) {
      fill(this.status, h("p", { class: "error" }, error.message));
      return;
    }
    this.remember();
    if (this.form.isLive) {
      await this.attempt(() => this.follow(request, running));
      return;
    }
    this.search = new Search(request);
    await this.attempt(() => this.more(running));
  }

  async attempt(work) {
    try {
      await work();
    } catch (error) {
      if (!isAbort(error)) fill(this.status, failure(error, () => this.run()));
    }
  }

  async more(running) {
    const { search } = this;
    const began = performance.now();
    fill(this.below);
    const report = (isRunning) => this.report(search, running, began, isRunning);
    report(true);
    try {
      for await (const entries of search.more(PAGE, running.signal, () => report(true))) this.add(entries);
    } catch (error) {
      if (!isAbort(error)) throw error;
    }
    if (this.running !== running || this.signal.aborted) return;
    report(false);
    if (!search.isDone) {
      const next = () => {
        this.running = new AbortController();
        this.signal.addEventListener("abort", () => this.running.abort(), { once: true });
        this.attempt(() => this.more(this.running));
      };
      fill(this.below, h("button", { type: "button", onclick: next }, running.signal.aborted ? "Continue" : "Load more"));
    } else if (!this.entries.length) {
      fill(this.below, this.nothing(search));
    }
  }

  /** Say how far a search is. */
  report(search, running, began, isRunning) {
    if (this.running !== running) return;
    const total = search.passed + search.left;
    const share = total ? search.passed / total : 1;
    const seconds = (performance.now() - began) / 1000;
    const found = this.form.isFiltered
      ? `${plural(this.entries.length, "record")} found, ${count(search.passed)} of ${count(total)} searched`
      : `${count(this.entries.length)} of ${plural(total, "record")}`;
    fill(
      this.status,
      h("span", {}, search.spans === null ? "Searching…" : found),
      isRunning ? h("progress", { max: 1, value: share, "aria-label": "Searched" }) : null,
      isRunning && seconds > 1 ? h("span", { class: "muted" }, rate(search.passed / seconds)) : null,
      isRunning ? h("button", { type: "button", onclick: () => running.abort() }, "Stop") : null,
      !isRunning && this.entries.length ? this.downloads() : null,
    );
    for (const [partition, why] of search.unread) {
      this.status.append(h("p", { class: "error" }, `Partition ${partition} is left out: ${why}`));
    }
  }

  nothing(search) {
    if (this.form.isNarrowed) {
      const everywhere = () => {
        this.form.searchEverywhere();
        this.run();
      };
      return empty(
        `There is no such record in partition ${search.request.partitions[0]}, where this key belongs.`,
        h("p", {}, "Some programs choose partitions in another way."),
        h("button", { type: "button", onclick: everywhere }, "Search all partitions"),
      );
    }
    return empty(this.form.isFiltered ? "No record matches." : "There are no records here.");
  }

  async follow(request, running) {
    const stop = () => running.abort();
    const draw = () =>
      fill(
        this.status,
        running.signal.aborted ? "Stopped." : [h("span", { class: "pulse", "aria-hidden": "true" }), "Waiting for new records"],
        h("span", { class: "muted" }, this.entries.length ? `${plural(this.entries.length, "record")} so far` : ""),
        running.signal.aborted
          ? h("button", { type: "button", onclick: () => this.run() }, "Follow again")
          : h("button", { type: "button", onclick: () => (stop(), draw()) }, "Stop"),
        this.entries.length ? this.downloads() : null,
      );
    draw();
    const wait = () => pause(FOLLOW_MS, running.signal);
    for await (const entries of tail(request, this.topic.partitions.length, running.signal, wait)) {
      if (running.signal.aborted) return;
      if (!entries.length) continue;
      this.add(entries.reverse(), true);
      draw();
    }
  }

  // ---- the table

  add(entries, atTop = false) {
    const rows = entries.map((entry) => this.row(entry));
    if (atTop) {
      this.entries.unshift(...entries);
      this.body.prepend(...rows);
      while (this.entries.length > MAX_FOLLOWED) {
        this.entries.pop();
        this.body.lastChild.remove();
      }
    } else {
      this.entries.push(...entries);
      this.body.append(...rows);
    }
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
      if (!getSelection().toString()) this.choose(entry);
    });
    return row;
  }

  /** Show a record beside the others, or none. */
  choose(entry) {
    this.place = entry ? entry.place : "";
    this.remember();
    for (const row of this.body.children) {
      if (row.dataset.place === this.place) {
        row.setAttribute("aria-current", "true");
        row.scrollIntoView({ block: "nearest" });
      } else row.removeAttribute("aria-current");
    }
    if (entry) this.panel.show(entry, this.signal);
    else this.panel.hide();
  }

  open(partition, offset) {
    this.panel.load(partition, offset, this.signal);
  }

  // ---- files

  downloads() {
    const button = (text, kind) => h("button", { type: "button", onclick: () => this.download(kind) }, text);
    return h("span", { class: "downloads" }, button("CSV", "csv"), button("JSON lines", "jsonl"));
  }

  async download(kind) {
    const parts = kind === "csv" ? [csvHead] : [];
    try {
      for (const entry of this.entries) {
        const whole = await entry.whole(this.signal);
        if (whole) parts.push(kind === "csv" ? csvLine(whole) : `${jsonLine(whole)}\n`);
      }
    } catch (error) {
      if (!isAbort(error)) notify(error.message, true);
      return;
    }
    save(`${this.topic.name}.${kind}`, kind === "csv" ? "text/csv;charset=utf-8" : "application/x-ndjson", parts);
  }
}
