// One queue: its jobs, what holds them up, and which worker has which.

import { call } from "../lib/api.js";
import { fill, h, refill, withCode } from "../lib/dom.js";
import { count, duration, exactDuration, milliseconds, plural, rate, word } from "../lib/format.js";
import { plot } from "../lib/plots.js";
import { note, observe } from "../lib/rates.js";
import { address } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, heading, laterActions, live, tile } from "../lib/view.js";
import { pauseQueue, purgeQueue, removeQueue, resumeQueue, retryJobs } from "./queue_changes.js";
import { COUNT_COLUMNS, oldestOf } from "./queues.js";
import { rightsTo } from "./topic.js";

const EVERY_MS = 3_000;
const MAX_LEASES = 1_000;

const topicLink = (name) => h("a", { href: address(["topics", name]) }, name);
const PLACE_COLUMNS = [
  { name: "Topic", sort: (row) => row.topic, cell: (row) => topicLink(row.topic) },
  { name: "Partition", class: "number", sort: (row) => row.partition, cell: (row) => row.partition },
];
const PARTITION_COLUMNS = [
  ...PLACE_COLUMNS,
  { name: "First unsettled", class: "number", cell: firstUnsettled },
  { name: "End", class: "number", cell: (row) => (row.end_offset === undefined ? "unknown" : count(row.end_offset)) },
  ...COUNT_COLUMNS,
  { name: "Reading", sort: (row) => (row.error ? 0 : 1), cell: (row) => (row.error ? h("span", { title: row.error.message }, badge("fails", "bad")) : "ok") },
];
const PRIORITY_COLUMNS = [
  { name: "Priority", class: "number", sort: (row) => row.priority, cell: (row) => row.priority },
  { name: "Topics", class: "name", cell: (row) => h("span", {}, row.topics.flatMap((topic, index) => [index ? ", " : "", topicLink(topic)])) },
  ...COUNT_COLUMNS,
];
const LEASE_COLUMNS = [
  ...PLACE_COLUMNS,
  { name: "Offset", class: "number", sort: (lease) => Number(lease.offset), cell: (lease) => recordLink(lease, lease.offset) },
  { name: "Worker", class: "name", sort: (lease) => lease.worker, cell: (lease) => h("bdi", { class: "mono" }, lease.worker) },
  { name: "Delivery", class: "number", sort: (lease) => lease.deliveries, cell: (lease) => count(lease.deliveries) },
  { name: "Lease ends in", class: "number", sort: (lease) => milliseconds(lease.remaining), cell: (lease) => duration(milliseconds(lease.remaining)) },
];

export function showQueue(main, state) {
  const [, name] = state.path;
  const { signal } = state;
  const worker = state.params.get("worker") ?? ""; // whose leases are shown
  const [buttons, troubles, leasesTitle] = [laterActions(), h("div", { class: "troubles" }), h("h2", {}, "Leases")];
  const [tiles, settings, moreLeases] = [h("div", { class: "tiles" }), h("div", { class: "scrolling" }), h("p", { class: "muted" })];
  const partitions = new Table(`Partitions of ${name}`, PARTITION_COLUMNS, { none: "The queue has no topic yet, or none that you may see." });
  const priorities = new Table(`Priorities of ${name}`, PRIORITY_COLUMNS);
  const prioritiesPart = h("div", { hidden: true }, h("h2", {}, "Priorities"), priorities.element);
  const workers = new Table(`Workers of ${name}`, workerColumns(name), { none: "No worker holds a job, or has called in the last 10 seconds." });
  const leases = new Table(`Leases of ${name}`, LEASE_COLUMNS);
  let mustScroll = Boolean(worker);

  async function load() {
    const [answer, held, rights] = await Promise.all([
      call("DescribeQueue", { queue: name }, signal),
      call("ListLeases", { queue: name, worker, page_size: MAX_LEASES }, signal),
      rightsTo("GROUP", name, signal),
    ]);
    refill(buttons, actions(answer.summary, rights, () => content.refresh()));
    refill(troubles, pauseNote(answer.summary), troublesOf(answer).map((text) => h("p", { class: "failure", role: "alert" }, withCode(text))));
    drawTiles(tiles, answer);
    drawSettings(settings, answer.summary);
    prioritiesPart.hidden = !answer.priorities.length;
    priorities.update(answer.priorities);
    partitions.update(answer.partitions);
    workers.update(answer.workers);
    const isHidden = Number(answer.summary.counts.leased) > 0 && answer.partitions.every((row) => !Number(row.counts.leased));
    leases.none = isHidden ? "All leased jobs belong to topics that you may not see." : worker ? "This worker holds no job." : "No job is taken.";
    leases.update(held.leases);
    fill(moreLeases, held.next_page_token ? `Only the first ${count(MAX_LEASES)} leases are shown and sorted. Choose a worker to see its own.` : null);
  }

  function scrollOnce() {
    if (mustScroll) leasesTitle.scrollIntoView();
    mustScroll = false;
  }

  const whose = worker ? h("p", {}, "Of worker ", h("bdi", { class: "mono" }, worker), ". ", h("a", { href: address(["queues", name]) }, "Show those of all")) : null;
  const parts = [
    troubles, tiles, prioritiesPart,
    h("h2", {}, "Partitions"), partitions.element,
    h("h2", {}, "Workers"), workers.element,
    leasesTitle, whose, leases.element, moreLeases,
    h("h2", {}, "Settings"), settings,
  ];
  const content = live(parts, load, EVERY_MS, signal, scrollOnce);
  fill(main, heading(name, buttons), content);
}

/** `changed` is called after a change. */
function actions(summary, rights, changed) {
  const { queue } = summary;
  const button = (text, onclick) => h("button", { type: "button", onclick }, text);
  const pause = summary.paused ? button("Resume", () => resumeQueue(queue, changed)) : button("Pause", () => pauseQueue(queue, changed));
  return [
    summary.dead_letter_topics.length ? h("a", { href: lettersAddress(summary) }, "Dead letters") : null,
    rights.has("ALTER_CONFIGS") ? pause : null,
    rights.has("DELETE")
      ? [button("Retry", () => retryJobs(queue, changed)), button("Purge", () => purgeQueue(queue, changed)), button("Delete", () => removeQueue(queue))]
      : null,
  ];
}

/** The page of a queue's dead-letter topic, or the list of its default ones, which may not exist yet. */
function lettersAddress({ settings, dead_letter_topics: [first, ...others] }) {
  if (settings.dead_letter_topic) return address(["topics", first]);
  let beginning = first; // that all have in common
  while (!others.every((name) => name.startsWith(beginning))) beginning = beginning.slice(0, -1);
  return address(["topics"], { q: beginning });
}

function workerColumns(queue) {
  const held = (one) => h("a", { href: address(["queues", queue], { worker: one.worker }), title: "Show its leases" }, count(one.leased));
  return [
    { name: "Worker", class: "name", sort: (one) => one.worker, cell: (one) => h("bdi", { class: "mono" }, one.worker) },
    { name: "Taken", class: "number", sort: (one) => one.leased, cell: (one) => (one.leased ? held(one) : "0") },
    { name: "Last call", class: "number", sort: (one) => (one.idle ? milliseconds(one.idle) : Infinity), cell: lastCall },
  ];
}

function lastCall({ idle }) {
  if (!idle) return "not recently";
  return milliseconds(idle) < 1_000 ? "now" : `${duration(milliseconds(idle))} ago`;
}

function recordLink({ topic, partition }, offset) {
  return h("a", { href: address(["topics", topic, "records"], { order: "oldest", partitions: partition, offset }), title: "Show the records from here on" }, count(offset));
}

function firstUnsettled(row) {
  if (row.start_offset === undefined) return "unknown";
  return Number(row.start_offset) < Number(row.end_offset ?? 0) ? recordLink(row, row.start_offset) : "–";
}

function pauseNote({ paused, is_pause_copied: isCopied }) {
  if (!paused) return null;
  return h("p", { role: "status" }, badge("paused", "warn"), ` No worker gets jobs until the queue is resumed.${isCopied ? " A mirror has paused it, with its source." : ""}`);
}

/** Return in words what holds a queue up. */
function troublesOf({ summary, partitions }) {
  const unread = partitions.filter((row) => row.error);
  const more = unread.length > 1 ? ` and ${count(unread.length - 1)} more` : "";
  return [
    summary.write_error && `Workers can neither take nor settle jobs: ${summary.write_error.message}`,
    summary.dead_letter_error && `Dead letters are refused, and are kept until they can be written: ${summary.dead_letter_error.message}`,
    summary.full && `The queue is full, and hands out no new jobs: ${whyFull(summary)}`,
    unread.length && `Partition ${unread[0].partition} of ${unread[0].topic}${more} cannot be read: ${unread[0].error.message}`,
    ...(summary.warnings ?? []).map((text) => `The queue ${text}.`),
  ].filter(Boolean);
}

function whyFull({ full_cause: cause, settings }) {
  if (cause === "QUEUE_FULL_CAUSE_NODE_LIMIT") return "its node has as many open jobs as `limits.queue_open_jobs` allows.";
  if (cause === "QUEUE_FULL_CAUSE_DEAD_LETTERS") return "too many dead letters are not written yet.";
  return `its max_open is ${count(settings.max_open)}. Settle or purge jobs, or raise it.`;
}

function drawTiles(element, { summary, workers }) {
  const { counts } = summary;
  const speed = observe(`done ${summary.queue}`, Number(counts.done));
  const letters = Number(counts.dying) ? `${plural(Number(counts.dying), "dead letter")} not written yet` : "as dead letters";
  refill(
    element,
    tile("Waiting", count(counts.waiting), `${count(counts.put_back)} put back, ${count(counts.delayed)} delayed`, plot(note(`waiting ${summary.queue}`, Number(counts.waiting)))),
    tile("Oldest job", oldestOf(counts), "since it was written"),
    tile("Taken", count(counts.leased), `${plural(Number(counts.expired), "lease")} ran out so far`),
    tile("Done", count(counts.done), speed === null ? "…" : rate(speed)),
    tile("Given up", count(counts.given_up), letters),
    Number(counts.dead) ? tile("Dead letters", count(counts.dead), "neither retried nor dropped") : null,
    tile("Workers", count(summary.workers), `${count(workers.filter((one) => one.leased).length)} with jobs`),
    Number(counts.purged) ? tile("Purged", count(counts.purged), "dropped by an operator") : null,
    Number(counts.vanished) ? tile("Vanished", count(counts.vanished), "deleted from their topic, unsettled") : null,
  );
}

function prioritySettings({ priorities, lower_priority_percent: percent, include_priority_topics: includes }) {
  if (!Object.keys(priorities ?? {}).length && !percent && !includes) return [];
  return [
    ["lower_priority_percent", count(percent), "The least share of the jobs that goes to lower priorities while they wait"],
    ["include_priority_topics", includes ? "yes" : "no", "Whether workers also get the topics with a priority that they have not named"],
  ];
}

function drawSettings(element, { settings, counts, coordinator }) {
  const start = settings.start === "QUEUE_START_BY_DURATION" ? `${exactDuration(settings.start_duration ?? "0s")} back` : word(settings.start, "QUEUE_START_");
  const rows = [
    ["lease", exactDuration(settings.lease), "For how long a worker holds a job, unless it asks for another time"],
    ["max_deliveries", count(settings.max_deliveries), "After so many, a job is given up, unless it holds its key in an ordered queue"],
    ["dead_letter_topic", settings.dead_letter_topic ? topicLink(settings.dead_letter_topic) : "default", "Where jobs go that are given up. The default is QUEUE.__dead__.TOPIC"],
    ["ordered", settings.ordered ? "yes" : "no", "Whether a job waits for earlier ones with its key"],
    ["start", start, "Where the queue begins in a topic that is new to it"],
    ["max_open", count(settings.max_open), `The queue is full at this many open jobs. It now has ${count(counts.open)}`],
    ...prioritySettings(settings),
    ["coordinator", coordinator === undefined ? "none" : `node ${coordinator}`, "The node that hands out the jobs, chosen by the cluster"],
  ].map(([name, value, text]) => h("tr", {}, h("th", { scope: "row", class: "mono" }, name), h("td", {}, value), h("td", { class: "wide muted" }, text)));
  const head = h("tr", {}, ["Setting", "Value", "Meaning"].map((name) => h("th", { scope: "col" }, name)));
  refill(element, h("table", {}, h("caption", { class: "unseen" }, "Settings"), h("thead", {}, head), h("tbody", {}, rows)));
}
