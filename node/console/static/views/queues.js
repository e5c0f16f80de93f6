// All queues, with their jobs.

import { all } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, duration, milliseconds } from "../lib/format.js";
import { address, remember } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, heading, live, unknown } from "../lib/view.js";

const EVERY_MS = 5_000;
const MS_PER_QUEUE = 5; // long lists are loaded less often

/** What a queue's summary may say, the worst first: [test, text, kind]. */
const STATES = [
  [(queue) => queue.error, "no answer", "bad"],
  [(queue) => queue.write_error, "cannot write", "bad"],
  [(queue) => queue.dead_letter_error, "dead letters refused", "warn"],
  [(queue) => queue.full, "full", "warn"],
  [(queue) => queue.paused, "paused", "warn"],
  [(queue) => Number(queue.counts?.dead), "dead letters", "warn"],
  [(queue) => !queue.workers, "no workers", ""],
  [() => true, "active", "good"],
];
const rank = (queue) => STATES.findIndex(([holds]) => holds(queue));

/** Return a queue's state as a badge. */
function stateOf(queue) {
  const [, text, kind] = STATES[rank(queue)];
  return badge(queue.paused && text !== "paused" ? `paused, ${text}` : text, kind);
}

/** Return the age of the oldest job in words. */
export const oldestOf = (counts) => (counts?.oldest_age ? duration(milliseconds(counts.oldest_age)) : "–");

/** The columns of whatever has `counts`: queues and their partitions. They are absent if the coordinator has not answered. */
export const COUNT_COLUMNS = [
  ...[["Waiting", "waiting"], ["Put back", "put_back"], ["Delayed", "delayed"], ["Taken", "leased"], ["Done", "done"], ["Given up", "given_up"]].map(([name, field]) => ({
    name,
    class: "number",
    sort: ({ counts }) => counts && Number(counts[field]),
    cell: ({ counts }) => (counts ? count(counts[field]) : unknown()),
  })),
  { name: "Oldest", class: "number", sort: ({ counts }) => counts && milliseconds(counts.oldest_age ?? "-1s"), cell: ({ counts }) => (counts ? oldestOf(counts) : unknown()) },
];

export const QUEUE_COLUMNS = [
  { name: "Queue", class: "name", sort: (queue) => queue.queue, cell: (queue) => h("a", { href: address(["queues", queue.queue]) }, h("bdi", {}, queue.queue)) },
  { name: "State", sort: rank, cell: stateOf },
  { name: "Workers", class: "number", sort: (queue) => (queue.error ? null : queue.workers), cell: (queue) => (queue.error ? unknown() : count(queue.workers)) },
  ...COUNT_COLUMNS,
];

export function showQueues(main, { params, signal }) {
  const search = h("input", { type: "search", placeholder: "Search queues", "aria-label": "Search queues", "data-key": "/", value: params.get("q") ?? "" });
  const table = new Table("Queues", QUEUE_COLUMNS, { none: "There are no queues yet. A worker's first call creates one." });
  const load = async () => table.update(await all("ListQueues", "queues", {}, signal));
  const everyMs = () => Math.max(EVERY_MS, MS_PER_QUEUE * table.items.length);
  const filter = () => table.search(search.value, (queue) => [queue.queue, ...queue.topics].join(" "));
  search.addEventListener("input", () => {
    filter();
    remember(["queues"], { q: search.value });
  });
  filter();
  fill(main, heading("Queues"), h("div", { class: "toolbar" }, search), live(table.element, load, everyMs, signal));
}
