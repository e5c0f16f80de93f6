// All mirrored topics, and how far each is behind its source.

import { all } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, duration } from "../lib/format.js";
import { address, remember } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, guarded, heading, refreshed, repeat } from "../lib/view.js";

const EVERY_MS = 3_000;
const MS_PER_TOPIC = 5; // long lists are loaded less often

/** How each status is shown, the worst first: [text, kind, what to do]. */
const STATUSES = {
  MIRROR_STATUS_STOPPED: ["stopped", "bad"],
  MIRROR_STATUS_NOT_RUNNING: ["not running", "warn", "No mirror reports on this topic. Start “penstock mirror run”; it continues where it stopped."],
  MIRROR_STATUS_INCOMPLETE: ["incomplete", "warn", "The mirror leaves something out, or is more than a minute behind."],
  MIRROR_STATUS_PROMOTING: ["promoting", "warn", "A promotion has begun. If it was interrupted, run “penstock mirror promote” again."],
  MIRROR_STATUS_FIRST_COPY: ["first copy", ""],
  MIRROR_STATUS_FOLLOWING: ["following", "good"],
};

/** Return a mirrored topic's status as a badge. */
export const statusOf = ({ status }) => badge(...(STATUSES[status] ?? ["unknown"]).slice(0, 2));

/** The problems that a node words itself, about the login of a mirror that does not report. */
const REFUSED = /^(this cluster refuses the mirror|the mirror may be refused): /;

/** Return in words what holds a topic up, or nothing. The last report of a mirror that does not run is old. */
export const problemOf = ({ status, problem }) => (REFUSED.test(problem ?? "") ? problem : (STATUSES[status]?.[2] ?? problem));

/** Whether the lag is known. Without any report it is 0, and a mirror that does not run is otherwise some seconds behind. */
export const hasLag = (mirror) => mirror.status !== "MIRROR_STATUS_NOT_RUNNING" || Number(mirror.behind_ms) > 0;

/** Return a topic in a cluster. Another cluster has chosen these names. */
export const sourceOf = (topic, cluster) => [h("bdi", {}, topic), h("span", { class: "muted" }, " in "), h("bdi", {}, cluster)];

const COLUMNS = [
  { name: "Topic", class: "name", sort: (one) => one.name, cell: (one) => h("a", { href: address(["mirrors", one.name]) }, one.name) },
  { name: "Source", class: "name", sort: (one) => `${one.source_cluster} ${one.source_topic}`, cell: (one) => sourceOf(one.source_topic, one.source_cluster) },
  { name: "Status", sort: (one) => Object.keys(STATUSES).indexOf(one.status), cell: statusOf },
  { name: "Records behind", class: "number", sort: (one) => Number(one.behind_records), cell: (one) => (hasLag(one) ? count(one.behind_records) : "–") },
  { name: "Time behind", class: "number", sort: (one) => Number(one.behind_ms), cell: (one) => (hasLag(one) ? duration(Number(one.behind_ms)) : "–") },
  { name: "Problem", class: "wide anywhere", cell: (one) => h("bdi", {}, problemOf(one)) },
];

export async function showMirrors(main, { params, signal }) {
  const search = h("input", { type: "search", placeholder: "Search mirrors", "aria-label": "Search mirrors", "data-key": "/", value: params.get("q") ?? "" });
  const table = new Table("Mirrors", COLUMNS, { none: "No topic is mirrored. “penstock mirror run” copies topics from Kafka or from another Penstock." });
  const stale = h("div", { class: "troubles" });
  const content = h("div", {}, h("p", { class: "loading" }, "Loading…"));
  fill(main, heading("Mirrors"), stale, h("div", { class: "toolbar" }, search), content);

  async function load() {
    const mirrors = await all("ListMirrors", "topics", {}, signal);
    if (JSON.stringify(mirrors) !== JSON.stringify(table.items)) table.update(mirrors);
  }

  const filter = () => table.search(search.value, (one) => [one.name, one.source_topic, one.source_cluster].join(" "));
  search.addEventListener("input", () => {
    filter();
    remember(["mirrors"], { q: search.value });
  });
  if (!(await guarded(content, load, () => showMirrors(main, { params, signal })))) return;
  filter();
  fill(content, table.element);
  await repeat(() => refreshed(stale, load, signal), Math.max(EVERY_MS, MS_PER_TOPIC * table.items.length), signal);
}
