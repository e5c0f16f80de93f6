// Shows a group's lag, as the node has measured it, and whether it grows.
//
// Lag rises between two commits even if the group keeps up. So the trend compares the lag that each partition had at its
// last commit. That commit came at some time between two looks, which gives a lower and an upper bound.

import { badge, unknown } from "./view.js";
import { count, duration, plural, rate } from "./format.js";
import { sum } from "./measures.js";
import { note, observe } from "./rates.js";

const TREND_MS = 60_000; // the trend is that of so long. A partition without a commit for so long stands still
const QUIET_MS = 15_000; // a longer time without a commit is shown
/** The most groups whose trend is followed. */
export const MAX_TRENDS = 1_000;
const looks = new Map(); // by name: the last look, { ms, partitions }

/** Return the offsets of a GroupLag as a number, or null if it says nothing: "at least 0" is unknown too. */
export function offsetsOf(lag) {
  return lag?.offsets === undefined || (lag.unknown && !Number(lag.offsets)) ? null : Number(lag.offsets);
}

/** Return a GroupLag as it is shown. It begins with ≥ if some partitions are missing, ≤ if it is a bound, ≈ if both. */
export function shownLag(lag) {
  if (offsetsOf(lag) === null) return unknown();
  const [whole, partial] = lag.is_upper_bound ? ["≤ ", "≈ "] : ["", "≥ "];
  return `${lag.unknown ? partial : whole}${count(BigInt(lag.offsets))}`;
}

/**
 * Note a look at a group's partitions. Return { rate, quietMs, keepsUp } for those whose lag is known, or null if none is.
 * `rate`: by how much it changes in a second, or null if that is not known yet. `topic`: empty for all.
 */
export function follow(group, measured, topic = "", now = performance.now()) {
  const rows = measured.filter((row) => row.lag !== undefined);
  if (!rows.length) return null;
  const name = `${topic}/${rows.length}/${group.group_id}`; // sums of other partitions cannot be compared
  const partitions = look(name, rows, group.members > 0, now);
  const [low, high] = ["low", "high"].map((field) => sum(partitions.map((one) => one[field])));
  const inFlight = observe(`ends ${name}`, sum(partitions.map((one) => one.end)), now); // a second's records are no lag
  const earlier = note(`bounds ${name}`, { low, high }, now, TREND_MS);
  const first = earlier.find(({ value }) => low > value.high + inFlight || high < value.low - inFlight);
  const isKnown = inFlight !== null && partitions.every((one) => one.isKnown);
  return {
    rate: first && inFlight !== null ? ((high - first.value.high) * 1000) / (now - first.ms) : isKnown && now - earlier[0].ms >= QUIET_MS ? 0 : null,
    quietMs: now - Math.max(...partitions.filter((one) => one.lag).map((one) => one.sinceMs)),
    keepsUp: isKnown && group.members > 0 && low <= inFlight,
  };
}

/** Return for each row the bounds of its lag at the last commit, and remember them for the next look. */
function look(name, rows, hasMembers, now) {
  const last = looks.get(name);
  const former = last && now - last.ms < QUIET_MS ? last.partitions : new Map();
  const keyOf = (row) => `${row.topic} ${row.partition}`;
  const hasMoved = (row) => former.has(keyOf(row)) && former.get(keyOf(row)).offset !== Number(row.committed);
  // A member commits all its progress at once, so its other partitions have had none.
  const committers = new Set(rows.filter((row) => row.member_id && hasMoved(row)).map((row) => row.member_id));
  const partitions = new Map();
  for (const row of rows) {
    const [offset, end, lag] = [row.committed, row.end, row.lag].map(Number);
    const before = former.get(keyOf(row));
    const hasCommitted = before && (hasMoved(row) || committers.has(row.member_id));
    let atCommit = before ?? { low: 0, high: lag, sinceMs: now, isKnown: false };
    if (!lag || !hasMembers) atCommit = { low: lag, high: lag, sinceMs: now, isKnown: true };
    else if (hasCommitted) atCommit = { low: Math.max(0, lag - (end - before.end)), high: lag, sinceMs: now, isKnown: true };
    else if (now - atCommit.sinceMs > TREND_MS) atCommit = { ...atCommit, low: lag, high: lag, isKnown: true };
    partitions.set(keyOf(row), { ...atCommit, offset, end, lag });
  }
  if (looks.size >= 2 * MAX_TRENDS && !looks.has(name)) looks.clear();
  looks.set(name, { ms: now, partitions });
  return [...partitions.values()];
}

/** Say in words where a GroupLag goes. `course`: what `follow` has returned. */
export function trend(measured, course) {
  if (!measured?.partitions) return "–";
  if (measured.unknown && !(course?.rate > 0)) return badge(`unknown in ${count(measured.unknown)} of ${plural(measured.partitions, "partition")}`, "warn");
  const [lag, heldBack] = [Number(measured.offsets), Number(measured.held_back)];
  if (lag === 0 && !heldBack && measured.may_lack_topics) return badge("none in the topics that you may see");
  if (lag === 0) return heldBack ? badge(`${count(heldBack)} held back by open transactions`) : badge("up to date", "good");
  if (!course || measured.is_upper_bound) return "–";
  const { rate: change, quietMs, keepsUp } = course;
  if (quietMs > QUIET_MS && !(change > 0)) return badge(`no commit for ${duration(quietMs)}`, "warn");
  if (keepsUp) return measured.may_lack_topics ? badge("keeps up in the topics that you may see") : badge("keeps up", "good");
  if (change === null) return "…";
  if (change === 0) return badge("steady");
  if (change > 0) return badge(`grows by ${rate(change)}`, "bad");
  return badge(`shrinks by ${rate(-change)}, ${duration((lag / -change) * 1000)} left`, "good");
}
