// All consumer groups, with their lag.

import { call } from "../lib/api.js";
import { fill, h, refill } from "../lib/dom.js";
import { count, plural, word } from "../lib/format.js";
import { MAX_TRENDS, follow, offsetsOf, shownLag, trend } from "../lib/lag.js";
import { address, remember } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, heading, live } from "../lib/view.js";

const EVERY_MS = 5_000;

/** Return a group's state as a badge. */
export function stateOf(group) {
  const state = word(group.state, "GROUP_STATE_");
  const kind = { stable: "good", rebalancing: "warn" }[state] ?? "";
  return badge(state === "empty" ? "no members" : state, kind);
}

/**
 * Return a table of groups with their lag in one topic, or in all if that is empty. `element` has it, below a note on
 * what is unknown. `measure()` asks the node, and `show(answer, isListed)` draws its answer.
 */
export function groupsTable(topic, signal) {
  const gaps = h("p", { class: "warn", role: "status" });
  const table = new Table(
    "Groups",
    [
      { name: "Group", class: "name", sort: ({ group }) => group.group_id, cell: ({ group }) => h("a", { href: address(["groups", group.group_id]) }, h("bdi", {}, group.group_id)) },
      { name: "State", sort: ({ group }) => group.state, cell: ({ group }) => stateOf(group) },
      { name: "Members", class: "number", sort: ({ group }) => group.members, cell: ({ group }) => count(group.members) },
      { name: "Lag", class: "number", sort: ({ lag }) => offsetsOf(lag), cell: ({ lag }) => shownLag(lag) },
      { name: "Trend", cell: ({ lag, course }) => trend(lag, course) },
    ],
    { none: "No group has read anything yet." },
  );

  function measure() {
    const followed = table.shown().slice(0, MAX_TRENDS).map(({ group }) => group.group_id);
    return call("MeasureGroups", { topic, with_partitions: followed }, signal);
  }

  function show({ groups, silent_nodes: silent }, isListed = () => true) {
    const listed = groups.filter(({ group }) => isListed(group.group_id));
    refill(gaps, gapsOf(listed, silent));
    table.update(listed.map(({ group, lag, partitions }) => ({ group, lag, course: follow(group, partitions, topic) })));
  }

  return { element: h("div", {}, gaps, table.element), table, measure, show };
}

/** Say why lags are missing. */
function gapsOf(groups, silent) {
  if (silent.length === 1) return `Node ${silent[0]} does not answer, so the lags that depend on it are unknown.`;
  if (silent.length) return `Nodes ${silent.join(", ")} do not answer, so the lags that depend on them are unknown.`;
  const missing = groups.filter(({ lag }) => !lag).length;
  return missing ? `The lag of ${plural(missing, "group")} could not be measured in time. The groups that are shown are measured first.` : null;
}

export function showGroups(main, { params, signal }) {
  const search = h("input", { type: "search", placeholder: "Search groups", "aria-label": "Search groups", "data-key": "/", value: params.get("q") ?? "" });
  const { element, table, measure, show } = groupsTable("", signal);
  const find = () => table.search(search.value, ({ group }) => group.group_id);

  search.addEventListener("input", () => {
    find();
    remember(["groups"], { q: search.value });
  });
  find();
  fill(main, heading("Consumer groups"), h("div", { class: "toolbar" }, search), live(element, () => measure().then(show), EVERY_MS, signal));
}
