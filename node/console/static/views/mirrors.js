// All mirrored topics, and how far each is behind its source.

import { all } from "../lib/api.js";
import { fill, h, withCode } from "../lib/dom.js";
import { count, duration } from "../lib/format.js";
import { address, remember } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, heading, known, live } from "../lib/view.js";

const EVERY_MS = 3_000;
const MS_PER_TOPIC = 5; // long lists are loaded less often

/** How each status is shown, the worst first: [text, kind, what to do]. */
const STATUSES = {
  MIRROR_STATUS_STOPPED: ["stopped", "bad"],
  MIRROR_STATUS_NOT_RUNNING: ["not running", "warn", "No mirror reports on this topic. Start `penstock mirror run`; it continues where it stopped."],
  MIRROR_STATUS_INCOMPLETE: ["incomplete", "warn"],
  MIRROR_STATUS_PROMOTING: ["promoting", "warn", "A promotion has begun. If it was interrupted, run `penstock mirror promote` again."],
  MIRROR_STATUS_FIRST_COPY: ["first copy", ""],
  MIRROR_STATUS_FOLLOWING: ["following", "good"],
};

/** Return a mirrored topic's status as a badge. */
export const statusOf = ({ status }) => badge(...(STATUSES[status] ?? ["unknown"]).slice(0, 2));

/** Return in words what holds a topic up. With its partitions, that includes all that the mirror leaves out. */
export function problemsOf({ status, problem, partitions }) {
  return [...new Set([STATUSES[status]?.[2], problem, ...partitions.map((one) => one.progress?.left_out)])].filter(Boolean);
}

/** Return a topic's lag, or null if it is unknown. */
export const behindRecords = (mirror) => (mirror.is_behind_records_unknown ? null : Number(mirror.behind_records));
export const behindMs = (mirror) => (mirror.is_behind_ms_unknown ? null : Number(mirror.behind_ms));

/** Return a topic in a cluster. Another cluster has chosen these names. */
export const sourceOf = (topic, cluster) => [h("bdi", {}, topic), h("span", { class: "muted" }, " in "), h("bdi", {}, cluster)];

const COLUMNS = [
  { name: "Topic", class: "name", sort: (one) => one.name, cell: (one) => h("a", { href: address(["mirrors", one.name]) }, one.name) },
  { name: "Source", class: "name", sort: (one) => `${one.source_cluster} ${one.source_topic}`, cell: (one) => sourceOf(one.source_topic, one.source_cluster) },
  { name: "Status", sort: (one) => Object.keys(STATUSES).indexOf(one.status), cell: statusOf },
  { name: "Records behind", class: "number", sort: behindRecords, cell: (one) => known(behindRecords(one), count) },
  { name: "Time behind", class: "number", sort: behindMs, cell: (one) => known(behindMs(one), duration) },
  { name: "Problem", class: "wide anywhere", cell: (one) => problemsOf(one).map((text) => h("div", {}, h("bdi", {}, withCode(text)))) },
];

export function showMirrors(main, { params, signal }) {
  const search = h("input", { type: "search", placeholder: "Search mirrors", "aria-label": "Search mirrors", "data-key": "/", value: params.get("q") ?? "" });
  const table = new Table("Mirrors", COLUMNS, { none: "No topic is mirrored. “penstock mirror run” copies topics from Kafka or from another Penstock." });
  const load = async () => table.update(await all("ListMirrors", "topics", {}, signal));
  const everyMs = () => Math.max(EVERY_MS, MS_PER_TOPIC * table.items.length);
  const filter = () => table.search(search.value, (one) => [one.name, one.source_topic, one.source_cluster].join(" "));
  search.addEventListener("input", () => {
    filter();
    remember(["mirrors"], { q: search.value });
  });
  filter();
  fill(main, heading("Mirrors"), h("div", { class: "toolbar" }, search), live(table.element, load, everyMs, signal));
}
