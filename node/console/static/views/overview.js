// The cluster: whether it is well, its nodes, and how much is written and read. Each part loads by itself, because a
// cluster in trouble answers only some calls.

import { all, call } from "../lib/api.js";
import { fill, h, refill, withCode } from "../lib/dom.js";
import { bytes, count, duration, plural, word } from "../lib/format.js";
import { sum } from "../lib/measures.js";
import { capacityOf, clientAddress, nodeLink, stateOf } from "../lib/nodes.js";
import { trafficTiles } from "../lib/plots.js";
import { Table } from "../lib/table.js";
import { badge, heading, known, live, tile, totalBytes, unknown } from "../lib/view.js";

const EVERY_MS = 5_000;
const MAX_PROBLEMS = 20;

export function showOverview(main, { signal, console: where }) {
  const [health, tiles, traffic] = [h("div", {}), h("div", { class: "tiles" }), h("div", { class: "tiles" })];
  const state = { measured: undefined, summary: undefined, groups: undefined }; // undefined: not loaded yet; null: unknown
  const asked = new Set(); // the parts of the state whose calls are under way
  const nodes = new Table("Nodes", nodeColumns(state, where));

  function draw() {
    refill(tiles, tilesOf(state));
    if (state.measured) nodes.update(state.measured.nodes);
  }

  async function measure() {
    keep("summary", () => call("SummarizeTopics", {}, signal));
    keep("groups", () => all("ListGroups", "groups", {}, signal));
    state.measured = await call("MeasureNodes", {}, signal);
    refill(traffic, trafficTiles(state.measured.nodes));
    draw();
  }

  /** Load a part without holding up the others. It is unknown if that fails, or takes until the next turn. */
  async function keep(name, ask) {
    if (asked.has(name)) state[name] = null;
    else {
      asked.add(name);
      state[name] = await ask().catch(() => null);
      asked.delete(name);
    }
    draw();
  }

  const check = async () => drawHealth(health, await call("GetHealth", {}, signal));
  const content = live([tiles, traffic, h("h2", {}, "Nodes"), nodes.element], measure, EVERY_MS, signal);
  fill(main, heading("Overview"), where.may_describe_cluster ? live(health, check, EVERY_MS, signal) : null, content);
}

function healthLine(line, at, lines) {
  const age = line.age_ms === undefined ? "" : ` (for ${line.is_older ? "more than " : ""}${duration(Number(line.age_ms))})`;
  const isLast = lines[at + 1]?.reason !== line.reason;
  const advice = (name, text) => h("div", { class: "advice" }, `${name}: `, withCode(text));
  return h(
    "li",
    { class: line.is_warning ? "warning" : "" },
    h("strong", {}, word(line.reason, "")), age, ": ", withCode(line.message),
    isLast && line.effect ? [advice("For clients", line.effect), advice("What helps", line.remedy)] : null,
  );
}

function drawHealth(element, found) {
  const items = found.lines.map(healthLine);
  const problems = found.lines.filter((line) => !line.is_warning).length;
  const kind = problems ? "bad" : items.length ? "warn" : "good";
  const [now, then] = problems ? [plural(problems, "problem"), `The cluster had ${plural(problems, "problem")}`] : ["The cluster is healthy", "The cluster was healthy"];
  const text = [h("span", { class: "if-current" }, now), h("span", { class: "if-stale" }, `Health is unknown. ${then} at the last answer`)];
  const rest = items.length - MAX_PROBLEMS;
  refill(
    element,
    h("section", { class: `health ${kind}`, "aria-label": "Health" }, h("h2", {}, text), items.length
      ? h("ul", {}, items.slice(0, MAX_PROBLEMS), rest > 0 ? h("li", {}, `and ${count(rest)} more`) : null)
      : null),
  );
}

/** Return what `show` makes of a part of the state, once that is known. */
const shown = (part, show) => (part ? show(part) : part === null ? unknown() : "…");

function tilesOf({ measured, summary, groups }) {
  const nodes = measured?.nodes ?? [];
  const troubled = nodes.filter((node) => stateOf(node)[1] === "bad").length;
  const stored = totalBytes(nodes.map((node) => node.figures?.usage?.store_used_bytes));
  const link = (href, inner) => h("a", { class: "tile", href }, ...inner.childNodes);
  return [
    tile("Nodes", shown(measured, () => count(nodes.length)), measured && (troubled ? `${count(troubled)} not serving` : "all serve")),
    link("#/topics", tile("Topics", shown(summary, ({ topics }) => count(topics.length)), summary && plural(sum(summary.topics.map((topic) => topic.partitions)), "partition"))),
    link("#/groups", tile("Groups", shown(groups, () => count(groups.length)), groups && `${count(groups.filter((group) => group.members).length)} with members`)),
    tile("Stored", shown(measured, () => stored), "on all nodes"),
  ];
}

function nodeColumns(state, where) {
  const share = (node, field) => shown(state.summary, ({ nodes }) => count(nodes.find((one) => one.node_id === node.node_id)?.[field] ?? 0));
  const version = ({ node_id: id, broker }) => [broker?.version ?? unknown(), id === where.node_id ? h("span", { class: "muted" }, " (this one)") : null];
  return [
    { name: "Node", cell: (node) => [nodeLink(node.node_id), " ", node.node_id === state.measured.controller ? badge("controller") : null] },
    { name: "State", cell: (node) => badge(...stateOf(node)) },
    { name: "Address", cell: ({ broker }) => (broker ? h("span", { class: "mono" }, clientAddress(broker)) : unknown()) },
    { name: "Rack", cell: ({ broker }) => broker?.rack || "–" },
    { name: "Leads", class: "number", cell: (node) => share(node, "leaders") },
    { name: "Replicas", class: "number", cell: (node) => share(node, "replicas") },
    { name: "Store", class: "number", cell: (node) => [known(node.figures?.usage?.store_used_bytes, bytes), capacityOf(node)] },
    { name: "Free on disk", class: "number", cell: (node) => known(node.figures?.usage?.disk_free_bytes, bytes) },
    { name: "Version", cell: version },
  ];
}
