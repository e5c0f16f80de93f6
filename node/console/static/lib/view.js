// What the pages have in common: loading, errors, and refreshing while the page is visible.

import { fill, h, marked, refill, withCode } from "./dom.js";
import { READ_MS } from "./api.js";
import { bytes, moment } from "./format.js";
import { heartbeat } from "./heartbeat.js";
import { sum } from "./measures.js";

const RETRY_MS = 3_000; // the longest pause after an error
const DENIED_MS = 30_000; // the pause after a denial, which the audit log counts
const LATE_MS = 6_000; // figures are out of date when the next ones are this late
const CHECK_MS = 1_000; // between looks whether they are

/** Return an error as an element, with a button to try again. */
export function failure(error, retry) {
  const denied = error.status === 403;
  return h(
    "div",
    { class: "failure", role: "alert" },
    h("p", {}, denied ? "You have no right to see this: " : "", withCode(error.message)),
    retry && !denied ? h("button", { type: "button", onclick: retry }, "Try again") : null,
  );
}

/**
 * Do some work again and again while the page is visible, also after errors, until the signal ends it. It is done at once
 * when the page is shown again, when the node answers again, and when the returned function is called.
 * `everyMs`: the pause, or a function that returns it. Pages use `live`, which shows what comes of it.
 */
export function repeat(work, everyMs, signal) {
  let waking;
  const wake = () => waking?.abort();

  async function run() {
    while (!signal.aborted) {
      waking = new AbortController();
      let pauseMs;
      try {
        if (!document.hidden) await work();
        pauseMs = msOf(everyMs);
      } catch (error) {
        pauseMs = error.status === 403 ? DENIED_MS : Math.min(RETRY_MS, msOf(everyMs));
      }
      await pause(pauseMs, waking.signal);
    }
  }

  signal.addEventListener("abort", wake, { once: true });
  document.addEventListener("visibilitychange", wake, { signal });
  heartbeat.addEventListener("change", () => heartbeat.silentSinceMs === null && wake(), { signal });
  run();
  return wake;
}

const msOf = (everyMs) => (typeof everyMs === "function" ? everyMs() : everyMs);

/**
 * Return an element that shows the content once `load` has filled it, and loads again as `repeat` does. `complete`
 * follows each load, for what is too slow to wait for. The element's `refresh()` loads at once.
 *
 * The content is out of date after an error, while the node does not answer, and when a load is late, as in a tab that
 * was hidden. Then it has the class `stale`, which takes its colors, below a note with its time.
 */
export function live(content, load, everyMs, signal, complete = () => {}) {
  const [note, figures] = [h("div", { class: "troubles live-note" }), h("div", {})];
  let loadedMs = null; // when the content was asked for, or null while none is shown. Only wall time goes on during sleep
  let tookMs = 0;
  let error = null;

  function draw() {
    if (loadedMs === null) {
      refill(note, error ? failure(error) : h("p", { class: "loading" }, "Loading…"));
      return;
    }
    const isLate = Date.now() - loadedMs > msOf(everyMs) + 2 * tookMs + LATE_MS;
    const isStale = error !== null || isLate || heartbeat.silentSinceMs !== null;
    figures.classList.toggle("stale", isStale);
    refill(note, isStale ? staleNote(loadedMs, error) : null);
  }

  async function turn() {
    const beganMs = Date.now();
    try {
      await load();
      if (loadedMs === null) {
        [loadedMs, error] = [beganMs, null];
        fill(figures, content);
        draw();
      }
      await complete();
      [loadedMs, tookMs, error] = [beganMs, Math.min(Date.now() - beganMs, READ_MS), null];
    } catch (caught) {
      error = caught;
      if (error.status === 403) {
        loadedMs = null;
        fill(figures);
      }
      throw error;
    } finally {
      if (!signal.aborted) draw();
    }
  }

  const timer = setInterval(() => (signal.aborted ? clearInterval(timer) : draw()), CHECK_MS);
  document.addEventListener("visibilitychange", draw, { signal });
  heartbeat.addEventListener("change", draw, { signal });
  draw();
  return Object.assign(h("div", {}, note, figures), { refresh: repeat(turn, everyMs, signal) });
}

/** Say from when figures are. If the node does not answer at all, the warning above the page has the cause. */
function staleNote(loadedMs, error) {
  const hasCause = error !== null && heartbeat.silentSinceMs === null;
  return [
    hasCause ? failure({ message: `These figures are out of date: ${error.message}` }) : null,
    h("p", { class: "as-of" }, `${hasCause ? "They" : "These figures are out of date. They"} are from ${moment(loadedMs)}.`),
  ];
}

/** Wait, but not longer than the signal allows. */
export function pause(ms, signal) {
  const { promise, resolve } = Promise.withResolvers();
  const end = () => {
    clearTimeout(timer);
    signal?.removeEventListener("abort", end);
    resolve();
  };
  const timer = setTimeout(end, signal?.aborted ? 0 : ms);
  signal?.addEventListener("abort", end);
  return promise;
}

/** Return the head of a page. */
export function heading(title, ...more) {
  document.title = `${marked(title)} – Penstock`;
  return h("div", { class: "heading" }, h("h1", {}, title), h("div", { class: "actions" }, more));
}

/** Return a place among the actions of a heading, for those that are known only after a load. */
export const laterActions = () => h("div", { class: "later" });

/** Return what a list says when it has nothing to show. */
export function empty(text, ...more) {
  return h("div", { class: "empty" }, h("p", {}, text), more);
}

/** Return a part of a page with its title. */
export const section = (title, ...content) => h("section", {}, h("h2", {}, title), content);

/** Return a figure in a frame, with its name and a note. */
export function tile(name, value, note, ...more) {
  return h("div", { class: "tile" }, h("span", { class: "name" }, name), h("span", { class: "value" }, value), h("span", { class: "note" }, note), more);
}

export const unknown = () => h("span", { class: "muted" }, "unknown");

/** Return a number in this format, or "unknown" if it is absent. */
export const known = (number, format) => (number === undefined || number === null ? unknown() : format(Number(number)));

/** Return the sum of sizes. It begins with ≥ if some are undefined, and is unknown if all are. */
export function totalBytes(sizes) {
  const told = sizes.filter((size) => size !== undefined).map(Number);
  if (!told.length) return unknown();
  return `${told.length < sizes.length ? "≥ " : ""}${bytes(sum(told))}`;
}

/** Return a word in a colored frame. `kind`: good, bad, warn or nothing. */
export function badge(text, kind = "") {
  return h("span", { class: `badge ${kind}` }, text);
}
