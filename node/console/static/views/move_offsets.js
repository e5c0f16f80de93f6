// Moving the offsets of a group. The node says what would change, and then commits exactly that, once.

import { CallError, call, change } from "../lib/api.js";
import { ask, choice, field } from "../lib/dialog.js";
import { fill, h, notify } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";

const TARGETS = [
  ["earliest", "to the first record"],
  ["latest", "to the end: skip what waits"],
  ["time", "to a time"],
  ["offset", "to an offset"],
  ["shift", "by a number of records"],
];
const MAX_ROWS = 200;
const PREVIEW = "Show what would change";
const GONE = ["STALE_COMMIT", "UNKNOWN_GROUP", "UNKNOWN_TOPIC"]; // after these, a preview can never be applied

export function moveOffsets(group, topics, done) {
  const target = choice(TARGETS);
  const topic = choice([["", "all of its topics"], ...topics.map((name) => [name, name])]);
  const inputs = {
    time: h("input", { type: "datetime-local", step: 1, required: true }),
    offset: h("input", { type: "number", min: 0, required: true }),
    shift: h("input", { type: "number", required: true }),
  };
  const fields = {
    time: field(`Time in ${Intl.DateTimeFormat().resolvedOptions().timeZone}`, inputs.time),
    offset: field("Offset", inputs.offset, "The same in each partition."),
    shift: field("Records", inputs.shift, "Below 0: back."),
  };
  const more = h("div", {});
  const preview = h("div", { class: "preview", "aria-live": "polite" });
  let previewed = []; // the resets that are shown, without those that cannot be made

  const wanted = () => ({ group_id: group, topics: topic.value ? [topic.value] : topics, ...targetOf(target.value, inputs[target.value]?.value) });

  function forget() {
    previewed = [];
    fill(button, PREVIEW);
    fill(preview);
  }

  async function showPreview() {
    const request = wanted();
    const { resets } = await call("ResetOffsets", { ...request, validate_only: true });
    if (JSON.stringify(request) !== JSON.stringify(wanted())) return false; // edited meanwhile
    previewed = resets.filter((one) => !one.error);
    drawPreview(preview, resets);
    if (previewed.length) fill(button, `Move ${plural(previewed.length, "offset")}`);
    return false;
  }

  async function move(once) {
    const request = { group_id: group, previewed: { resets: previewed.map(asSent) } };
    try {
      await once(() => send(request), () => isMoved(request));
    } catch (error) {
      if (GONE.includes((error.cause ?? error).reason)) forget();
      if (error.reason !== "STALE_COMMIT") throw error;
      await showPreview();
      throw new Error(`Nothing was moved, because ${error.message}. Check the new preview.`, { cause: error });
    }
    notify(`${plural(request.previewed.resets.length, "offset")} of ${group} moved.`);
    done();
    return true;
  }

  const submit = (_, once) => (previewed.length ? move(once) : showPreview());
  const { button } = ask(`Move offsets of ${group}`, [field("Topic", topic), field("Where", target), more, preview], PREVIEW, submit, { wide: true });
  target.addEventListener("input", () => fill(more, fields[target.value]));
  for (const input of [target, topic, ...Object.values(inputs)]) input.addEventListener("input", forget);
}

function targetOf(kind, text) {
  if (kind === "earliest" || kind === "latest") return { [kind]: {} };
  if (kind === "time") return { timestamp_ms: new Date(text).getTime() };
  if (!/^-?\d{1,18}$/.test(text)) throw new Error("Type a whole number of at most 18 digits.");
  return { [kind]: text };
}

const asSent = ({ topic_id, partition, previous_offset, previous_commit_time_ms, offset }) => ({ topic_id, partition, previous_offset, previous_commit_time_ms, offset });

/** Make the move. The node refuses it if the group has committed since the preview, and never makes it twice. */
async function send(request) {
  const { resets } = await change("ResetOffsets", request);
  const errors = resets.filter((one) => one.error).map(({ error }) => new CallError(0, error.details[0]?.reason, error.message));
  if (!errors.length) return true;
  throw errors.find((error) => error.isOutcomeUnknown) ?? new Error(`${movedPart(resets.length - errors.length, resets.length)} ${errors[0].message}`);
}

/** Find out whether the move has been made. */
async function isMoved(request) {
  try {
    const { resets } = await call("ResetOffsets", { ...request, validate_only: true });
    const moved = resets.filter((one) => one.already_moved).length;
    if (moved && moved < resets.length) throw new Error(movedPart(moved, resets.length));
    return moved > 0;
  } catch (error) {
    if (error.reason === "GROUP_NOT_EMPTY") throw new Error(`The move was not made, or only in part: ${error.message}`, { cause: error });
    if (GONE.includes(error.reason)) throw new Error(`It is not known whether the offsets were moved, because ${error.message}. Look at the group before you move it again.`, { cause: error });
    throw error;
  }
}

const movedPart = (moved, all) => `Moved: ${count(moved)} of ${plural(all, "offset")}. Move again for the others.`;

function drawPreview(element, resets) {
  const rows = resets.slice(0, MAX_ROWS).map((one) => {
    const before = one.previous_offset === undefined ? null : BigInt(one.previous_offset);
    return h(
      "tr",
      {},
      h("td", { class: "name" }, one.topic),
      h("td", { class: "number" }, one.partition),
      h("td", { class: "number" }, before === null ? "–" : count(before)),
      h("td", { class: "number" }, one.error ? "–" : count(one.offset)),
      h("td", {}, one.error ? h("span", { class: "error" }, one.error.message) : said(before, BigInt(one.offset))),
    );
  });
  const names = [["Topic"], ["Partition", "number"], ["From", "number"], ["To", "number"], ["Change"]];
  fill(
    element,
    resets.length
      ? h("table", {}, h("caption", {}, "Preview"), h("thead", {}, h("tr", {}, names.map(([name, kind]) => h("th", { scope: "col", class: kind }, name)))), h("tbody", {}, rows))
      : h("p", {}, "There is nothing to move: the group has no offsets there."),
    resets.length > rows.length ? h("p", { class: "muted" }, `and ${count(resets.length - rows.length)} more`) : null,
  );
}

function said(before, after) {
  if (before === null) return "new";
  if (before === after) return "none";
  return after > before ? `skips ${count(after - before)}` : `reads ${count(before - after)} again`;
}
