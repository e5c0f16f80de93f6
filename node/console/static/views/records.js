// The records of a topic: searching, following, and reading one.

import { isAbort } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, plural, time } from "../lib/format.js";
import { remember } from "../lib/route.js";
import { Follower, Search } from "../lib/search.js";
import { empty, pause } from "../lib/view.js";
import { RecordForm } from "./record_form.js";
import { MAX_FOLLOWED, RecordList } from "./record_list.js";
import { RecordPanel } from "./record_panel.js";

const PAGE = 50;
const FOLLOW_MS = 1_000;
const CATCH_UP_MS = 100;
const RETRY_MS = 2_000;
const MAX_NAMED = 5; // of partitions that cannot be read, and of gaps

export function showRecords(main, state) {
  new Records(main, state).run();
}

/** Whether the same call would fail again, whatever happens in the cluster. */
const isFinal = (error) => [400, 401, 403, 413].includes(error.status);

const clock = (ms) => time(ms).slice(11, 19);

class Records {
  constructor(main, { topic, rights, params, signal }) {
    this.topic = topic;
    this.signal = signal;
    this.form = new RecordForm(topic, params, () => this.run());
    this.list = new RecordList(params.get("record") ?? "", (entry) => this.choose(entry), signal);
    this.panel = new RecordPanel(topic, rights, () => this.choose(null));
    this.running = new AbortController();
    this.progress = h("span", { class: "progress", role: "status" });
    this.stop = h("button", { type: "button", hidden: true, onclick: () => this.running.abort() }, "Stop");
    this.troubles = h("div", { class: "troubles", role: "alert" });
    this.below = h("div", { class: "more" });
    const status = h("div", { class: "status" }, this.progress, this.stop, this.list.downloads);
    const list = h("div", { class: "list" }, status, this.troubles, this.list.element, this.below);
    fill(main, this.form.element, h("div", { class: "split" }, list, this.panel.element), this.keys());
    if (this.list.place) this.panel.load(...this.list.place.split(":").map(Number), signal);
    addEventListener("published", () => this.reading instanceof Search && this.run(), { signal });
  }

  /** The elements that the keys j and k move through. */
  keys() {
    const move = (rows) => () => this.list.entries.length && this.choose(this.list.beside(rows));
    const key = (name, rows, label) => h("button", { type: "button", "data-key": name, onclick: move(rows), tabindex: -1 }, label);
    return h("div", { class: "unseen", "aria-hidden": "true" }, key("j", 1, "Next record"), key("k", -1, "Previous record"));
  }

  remember() {
    remember(["topics", this.topic.name, "records"], { ...this.params, record: this.list.place });
  }

  /** Show a record beside the others, or none. */
  choose(entry) {
    this.list.mark(entry?.place ?? "");
    this.remember();
    if (entry) this.panel.show(entry, this.signal);
    else this.panel.hide();
  }

  /** Begin what the form asks for. */
  run() {
    this.params = this.form.params();
    this.remember();
    this.list.clear();
    this.reading = new (this.form.isLive ? Follower : Search)(this.form.request());
    this.followed = 0;
    this.resume();
  }

  /** Go on with the search or with Live, until that is done, stopped or replaced. */
  async resume() {
    this.running.abort();
    const running = new AbortController();
    this.running = running;
    const signal = AbortSignal.any([running.signal, this.signal]);
    const isLive = this.reading instanceof Follower;
    const wanted = this.list.entries.length + PAGE;
    let failure = null;
    fill(this.below);
    while (!signal.aborted && (isLive || (!this.reading.isDone && this.list.entries.length < wanted))) {
      this.report(true, failure);
      try {
        await (isLive ? this.follow(signal) : this.search(wanted, signal));
        failure = null;
      } catch (error) {
        if (isAbort(error)) break;
        failure = error;
        if (isFinal(error)) break;
        this.report(true, failure);
        await pause(RETRY_MS, signal);
      }
    }
    if (this.running !== running) return;
    this.report(false, failure);
    if (!failure || !isFinal(failure)) fill(this.below, this.next(signal.aborted));
  }

  async search(wanted, signal) {
    const entries = await this.reading.step(wanted - this.list.entries.length, signal);
    this.list.append(entries);
  }

  async follow(signal) {
    const entries = await this.reading.step(signal);
    this.followed += entries.length;
    this.answeredMs = Date.now();
    this.list.prepend(entries.reverse());
    this.report(true, null);
    await pause(this.reading.behind ? CATCH_UP_MS : FOLLOW_MS, signal);
  }

  /** Return what is offered below the list. */
  next(isStopped) {
    const { reading } = this;
    if (reading instanceof Follower) return null;
    if (!reading.isDone) return h("button", { type: "button", onclick: () => this.resume() }, isStopped ? "Continue" : "Load more");
    if (this.list.entries.length) return null;
    if (reading.heldBack) return empty("None was found before the open transactions.");
    if (reading.unread.size) return empty("None was found in the partitions that could be read.");
    return empty(isFiltered(reading) ? "No record matches." : "There are no records here.");
  }

  report(isRunning, failure) {
    const isLive = this.reading instanceof Follower;
    this.stop.hidden = !isRunning;
    const { heldBack } = this.reading;
    const held = heldBack > 0 && h("span", { class: "warn" }, `Open transactions hold back up to ${plural(heldBack, "record")}.`);
    fill(this.progress, isLive ? this.liveProgress(isRunning, failure) : this.searchProgress(isRunning), held);
    const texts = [failure && `${failure.message}${isRunning ? " Trying again…" : ""}`, ...troublesOf(this.reading, isLive)].filter(Boolean);
    const drawn = JSON.stringify([isRunning, texts]);
    if (drawn === this.drawn) return; // screen readers would say them again
    this.drawn = drawn;
    const again = !isLive && !isRunning && this.reading.unread.size > 0 && h("button", { type: "button", onclick: () => this.run() }, "Search again");
    fill(this.troubles, texts.map((text) => h("p", { class: "failure" }, text)), again);
  }

  searchProgress(isRunning) {
    const { reading: search, list } = this;
    if (search.spans === null) return isRunning ? "Searching…" : null;
    const total = search.passed + search.left;
    const atLeast = search.unread.size ? "at least " : "";
    const found = isFiltered(search)
      ? `${plural(list.entries.length, "record")} found, ${count(search.passed)} of ${atLeast}${count(total)} searched`
      : `${count(list.entries.length)} of ${atLeast}${plural(total, "record")}`;
    return [
      h("span", {}, found),
      h("span", { class: "muted" }, `as of ${clock(search.beganMs)}`),
      isRunning ? h("progress", { max: total || 1, value: search.passed, "aria-label": "Searched" }) : null,
    ];
  }

  liveProgress(isRunning, failure) {
    const { behind, positions, unread } = this.reading;
    const kept = this.followed > MAX_FOLLOWED ? `, of which the list has the last ${MAX_FOLLOWED}` : "";
    const soFar = h("span", { class: "muted" }, this.followed ? `${plural(this.followed, "record")} so far${kept}` : "");
    if (!isRunning) return ["Stopped.", soFar, h("button", { type: "button", onclick: () => this.resume() }, "Continue")];
    if (!positions) return "Finding the end of the topic…";
    if (failure) return [`Interrupted since ${clock(this.answeredMs)}. It will catch up.`, soFar];
    const pulse = unread.size ? null : h("span", { class: "pulse", "aria-hidden": "true" });
    return [pulse, behind ? `Catching up: ${count(behind)} behind` : "Waiting for new records", soFar];
  }
}

const isFiltered = ({ request: { filter } }) => ["key", "text", "since_ms", "until_ms"].some((name) => name in filter);

/** Return in words what a search or Live has left out. */
function troublesOf({ unread, gaps = [], undecoded }, isLive) {
  const named = [...unread].slice(0, MAX_NAMED).map(([partition, why]) => `Partition ${partition} ${isLive ? "cannot be read now, and will catch up" : "is left out"}: ${why}`);
  return [
    ...named,
    unread.size > MAX_NAMED && `The same goes for ${plural(unread.size - MAX_NAMED, "other partition")}.`,
    gaps.length > MAX_NAMED && `Live has had ${plural(gaps.length - MAX_NAMED, "earlier gap")}.`,
    ...gaps.slice(-MAX_NAMED),
    undecoded.count && `Some keys or values were searched as bytes, because they cannot be decoded: ${undecoded.problem}`,
  ];
}
