// All topics.

import { call } from "../lib/api.js";
import { check } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { bytes, count, exactDuration, rate } from "../lib/format.js";
import { MAX_PARTITIONS, measure, sum, withinLimit } from "../lib/measures.js";
import { address, remember } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, heading, known, live, unknown } from "../lib/view.js";
import { createTopic } from "./topic_changes.js";

const EVERY_MS = 5_000;
const MS_PER_PARTITION = 0.5; // many partitions are measured less often

export function showTopics(main, { params, signal, console: where }) {
  const search = h("input", { type: "search", placeholder: "Search topics", "aria-label": "Search topics", "data-key": "/", value: params.get("q") ?? "" });
  const internal = check("Internal topics", { checked: params.has("internal") });
  const create = h("button", { type: "button", class: "primary", onclick: createTopic }, "Create topic");
  let measures = new Map(); // by name
  let sizes = null; // by name
  let asked = new Set(); // the names that the last measuring was for, with those beyond its limit
  let measured = []; // the topics that it covers
  let isMeasuring = true;
  let content = null;
  const limitNote = h("p", { class: "warn" });
  const counted = (topic) => measures.get(topic.name);
  const columns = [
    { name: "Name", sort: (topic) => topic.name, cell: (topic) => h("a", { href: address(["topics", topic.name]) }, topic.name) },
    { name: "State", sort: (topic) => -2 * topic.offline - topic.under_replicated, cell: stateOf },
    { name: "Partitions", class: "number", sort: (topic) => topic.partitions, cell: (topic) => count(topic.partitions) },
    { name: "Replicas", class: "number", sort: (topic) => topic.replication_factor, cell: (topic) => topic.replication_factor },
    { name: "Records", class: "number", isMeasured: true, sort: (topic) => counted(topic)?.records, cell: (topic) => figure(topic, (found) => count(found.records)) },
    { name: "Size", class: "number", sort: (topic) => sizes?.get(topic.name), cell: (topic) => (!sizes && !asked.size ? "…" : known(sizes?.get(topic.name), bytes)) },
    { name: "Written", class: "number", isMeasured: true, sort: (topic) => counted(topic)?.rate, cell: (topic) => figure(topic, (found) => (found.rate === null ? "…" : rate(found.rate))) },
    { name: "Keeps", cell: keeps },
  ];
  const table = new Table("Topics", columns, { none: "There are no topics yet.", onshow: measureSoon });

  /** Return the topics whose records must be counted: those that are shown, and all others if they are sorted by that. */
  const wanted = () => (table.sortedBy?.isMeasured ? table.matching() : table.shown());

  function measureSoon() {
    if (!isMeasuring && wanted().some((topic) => !asked.has(topic.name))) content.refresh();
  }

  function figure(topic, show) {
    const found = counted(topic);
    if (found) return found.records === null ? unknown() : show(found);
    return asked.has(topic.name) ? h("span", { class: "muted" }, "not measured") : "…";
  }

  function filter() {
    table.search(search.value, (topic) => topic.name);
    remember(["topics"], { q: search.value, internal: internal.querySelector("input").checked });
  }

  async function load() {
    const answer = await call("SummarizeTopics", { include_internal: internal.querySelector("input").checked }, signal);
    isMeasuring = true;
    table.update(answer.topics);
  }

  async function measureAll() {
    const topics = wanted();
    measured = withinLimit(topics);
    try {
      const [found, answer] = await Promise.all([measure(measured, signal), call("MeasureSizes", {}, signal)]);
      [measures, sizes] = [found, new Map(Object.entries(answer.size_bytes).map(([name, size]) => [name, Number(size)]))];
      fill(limitNote, measured.length < topics.length ? `Records and rates are measured and sorted for only ${count(MAX_PARTITIONS)} partitions. Search for fewer topics.` : null);
    } finally {
      asked = new Set(topics.map((topic) => topic.name));
      table.update(table.items);
      isMeasuring = false;
    }
  }

  search.addEventListener("input", filter);
  internal.addEventListener("change", () => {
    filter();
    content.refresh();
  });
  table.search(search.value, (topic) => topic.name);
  const everyMs = () => Math.max(EVERY_MS, MS_PER_PARTITION * sum(measured.map((topic) => topic.partitions)));
  content = live([limitNote, table.element], load, everyMs, signal, measureAll);
  fill(main, heading("Topics", where.may_create_topics ? create : null), h("div", { class: "toolbar" }, search, internal), content);
}

/** Return in words which records a topic keeps. */
function keeps({ compacted, retention_ms: ms, retention_bytes: size, finished_retention_ms: finishedMs }) {
  const span = (limit) => exactDuration(`${limit / 1000}s`);
  const limits = [compacted && "latest of each key", ms && span(ms), size && `${bytes(size)} a partition`, finishedMs && `finished jobs ${span(finishedMs)}`];
  return limits.filter(Boolean).join(", ") || "all";
}

/** Return a topic's state as a word. */
export function stateOf(topic) {
  if (topic.offline) return badge(`${count(topic.offline)} without leader`, "bad");
  if (topic.under_replicated) return badge(`${count(topic.under_replicated)} not in sync`, "warn");
  return badge("in sync", "good");
}
