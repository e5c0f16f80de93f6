// One consumer group: its members, and how far it is in each partition.

import { call, change } from "../lib/api.js";
import { confirmDelete } from "../lib/dialog.js";
import { fill, h, notify, refill } from "../lib/dom.js";
import { count, duration, time, timeTitle, word } from "../lib/format.js";
import { follow, offsetsOf, shownLag, trend } from "../lib/lag.js";
import { plot } from "../lib/plots.js";
import { note } from "../lib/rates.js";
import { address, go } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { heading, known, laterActions, live, tile } from "../lib/view.js";
import { stateOf } from "./groups.js";
import { moveOffsets } from "./move_offsets.js";
import { rightsTo } from "./topic.js";

const EVERY_MS = 3_000;
const MAX_CAUSES = 3;

export function showGroup(main, { path: [, id], signal }) {
  const summary = h("div", { class: "tiles" });
  const gaps = h("div", { class: "warn", role: "status" });
  const partitions = new Table(`Partitions of ${id}`, [
    { name: "Topic", class: "name", sort: (row) => row.topic, cell: (row) => h("a", { href: address(["topics", row.topic]) }, row.topic) },
    { name: "Partition", class: "number", sort: (row) => row.partition, cell: (row) => row.partition },
    { name: "Next offset", class: "number", cell: (row) => (row.committed === undefined ? "no commit" : nextRecord(row)) },
    { name: "End", class: "number", cell: (row) => known(row.end, count) },
    { name: "Lag", class: "number", sort: (row) => numberOf(row.lag), cell: (row) => [known(row.lag, count), heldBack(row)] },
    { name: "Waits for", class: "number", sort: (row) => numberOf(row.lag_time_ms), cell: (row) => waitOf(row.lag_time_ms) },
    { name: "Member", class: "name", cell: (row) => h("bdi", { class: "mono" }, row.member_id || "–") },
  ], { none: "This group has no partitions and no offsets." });
  const members = new Table(`Members of ${id}`, [
    { name: "Member", class: "name", cell: (one) => h("bdi", { class: "mono" }, one.member_id) },
    { name: "Client", class: "name", cell: (one) => h("bdi", {}, one.client_id || "–") },
    { name: "Address", class: "mono", cell: (one) => one.host },
    { name: "Since", cell: (one) => (Number(one.joined_ms) ? h("span", { title: timeTitle(Number(one.joined_ms)) }, time(Number(one.joined_ms))) : "") },
    { name: "Partitions", class: "number", cell: (one) => count(one.partitions.length) },
  ], { none: "The group has no members now. Its offsets are kept." });

  const topics = () => [...new Set(partitions.items.map((row) => row.topic))];
  const actions = laterActions();

  async function load() {
    const [answer, rights] = await Promise.all([call("MeasureGroup", { group_id: id }, signal), rightsTo("GROUP", id, signal)]).catch((error) => {
      if (error.reason === "UNKNOWN_GROUP") fill(actions);
      throw error;
    });
    refill(
      actions,
      rights.has("READ") ? h("button", { type: "button", onclick: () => moveOffsets(id, topics(), content.refresh) }, "Move offsets") : null,
      rights.has("DELETE") ? h("button", { type: "button", onclick: () => remove(id, signal) }, "Delete") : null,
    );
    drawSummary(summary, answer);
    drawGaps(gaps, answer.partitions);
    partitions.update(answer.partitions);
    members.update(answer.description.members);
  }

  const content = live([gaps, summary, h("h2", {}, "Partitions"), partitions.element, h("h2", {}, "Members"), members.element], load, EVERY_MS, signal);
  fill(main, heading(id, actions), content);
}

/** The offset that is read next, with a link to its record. */
function nextRecord(row) {
  const offset = Number(row.committed);
  const isThere = offset < Number(row.end ?? 0);
  if (!isThere) return count(offset);
  const href = address(["topics", row.topic, "records"], { order: "oldest", partitions: row.partition, offset });
  return h("a", { href, title: "Show the records that wait" }, count(offset));
}

const heldBack = ({ held_back: offsets }) => (Number(offsets) ? h("span", { class: "muted", title: "by an open transaction" }, ` + ${count(offsets)} held back`) : null);

const numberOf = (text) => (text === undefined ? null : Number(text));

const waitOf = (time) => known(time, (ms) => (ms ? duration(ms) : "–"));

/** Say why leaders have not answered. */
function drawGaps(element, partitions) {
  const causes = [...new Set(partitions.map((row) => row.error).filter(Boolean))];
  refill(element, causes.slice(0, MAX_CAUSES).map((cause) => h("p", {}, `Some lags are unknown: ${cause}`)));
}

function drawSummary(element, { description, lag, partitions }) {
  const { group, last_rebalance_cause: cause, last_rebalance_ms: ms } = description;
  const isPartial = lag.unknown || lag.is_upper_bound;
  const wait = isPartial && !Number(lag.time_ms ?? 0) ? undefined : lag.time_ms;
  refill(
    element,
    tile("Lag", shownLag(lag), trend(lag, follow(group, partitions)), plot(note(`lag ${group.group_id}`, offsetsOf(lag)))),
    tile("Next record waits for", [isPartial && wait ? "≥ " : null, waitOf(wait)], "the longest of all partitions"),
    tile("Members", count(group.members), stateOf(group)),
    tile("Last rebalance", Number(ms) ? h("span", { title: timeTitle(Number(ms)) }, `${duration(Date.now() - Number(ms))} ago`) : "–", h("span", { class: "cut", title: cause }, cause || word(group.assignor, "ASSIGNOR_"))),
  );
}

function remove(id, signal) {
  confirmDelete("group", id, "Its offsets are deleted, too. Members that come back start as in a new group.", async (once) => {
    await once(() => change("DeleteGroup", { group_id: id }), () => isGone(id));
    notify(`Group ${id} is deleted.`);
    if (!signal.aborted) go(["groups"]);
  });
}

async function isGone(id) {
  try {
    await call("DeleteGroup", { group_id: id, validate_only: true });
  } catch (error) {
    if (error.reason === "UNKNOWN_GROUP") return true;
    if (!["GROUP_NOT_EMPTY", "GROUP_IN_TRANSACTION"].includes(error.reason)) throw error;
    throw new Error(`The answer was lost, and the group is in use now. It was not deleted, or has been made again: ${error.message}`, { cause: error });
  }
  return false;
}
