// One mirrored topic: what its mirror has last reported of each partition.

import { call, CallError } from "../lib/api.js";
import { fill, h, refill, withCode } from "../lib/dom.js";
import { count, duration, plural, word } from "../lib/format.js";
import { address } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, heading, known, laterActions, live, tile } from "../lib/view.js";
import { behindMs, behindRecords, problemsOf, sourceOf, statusOf } from "./mirrors.js";

const EVERY_MS = 3_000;
const NOT_STOPPED = "MIRROR_STOP_CAUSE_UNSPECIFIED";

/** A column with a figure of the last report. */
const figure = (name, of, show = count) => ({
  name,
  class: "number",
  sort: (row) => (row.progress && of(row) !== undefined ? Number(of(row)) : null),
  cell: (row) => known(row.progress && of(row), show),
});

const COLUMNS = [
  { name: "Partition", class: "number", sort: (row) => row.index, cell: (row) => row.index },
  { name: "State", sort: (row) => stateOf(row)[0], cell: (row) => badge(...stateOf(row)) },
  figure("End here", (row) => row.progress.end_offset),
  figure("End at the source", (row) => row.progress.source_end_offset),
  figure("Records behind", (row) => row.lag?.records),
  figure("Time behind", (row) => row.lag?.ms, duration),
  figure("Reported", (row) => row.progress.age_ms, (ms) => (ms < 1_000 ? "now" : `${duration(ms)} ago`)),
  { name: "Notes", class: "wide anywhere", cell: (row) => notesOf(row).map((text) => h("div", {}, h("bdi", {}, withCode(text)))) },
];

function stateOf({ progress, lag }) {
  if (!progress) return ["no report", "warn"];
  if (progress.stop_cause !== NOT_STOPPED) return [`stopped: ${word(String(progress.stop_cause), "MIRROR_STOP_CAUSE_")}`, "bad"];
  if (lag?.records === undefined) return ["no recent report", "warn"];
  if (lag.is_late) return ["behind", "warn"];
  return progress.has_caught_up ? ["has caught up", "good"] : ["first copy", ""];
}

function notesOf({ progress, skipped_below: skipped, may_lack_tombstones: mayLack }) {
  return [
    progress?.problem,
    Number(skipped) && `The source deleted records below offset ${count(skipped)} before they were copied.`,
    mayLack && "The source may have removed tombstones before they were copied.",
  ].filter(Boolean);
}

export function showMirror(main, { path: [, name], signal }) {
  const [actions, troubles, tiles, source] = [laterActions(), h("div", { class: "troubles" }), h("div", { class: "tiles" }), h("p")];
  const partitions = new Table(`Partitions of ${name}`, COLUMNS);

  async function load() {
    const { topics: [mirror] } = await call("ListMirrors", { topics: [name], include_partitions: true }, signal);
    if (!mirror) throw new CallError(404, "", "No mirrored topic that you may see has this name. It may have been promoted.");
    refill(actions, h("a", { href: address(["topics", name]) }, "Records and settings"));
    refill(troubles, problemsOf(mirror).map((text) => h("p", { class: "failure", role: "alert" }, h("bdi", {}, withCode(text)))));
    refill(source, "A mirror of ", sourceOf(mirror.source_topic, mirror.source_cluster), ".");
    drawTiles(tiles, mirror);
    partitions.update(mirror.partitions.map((one, index) => ({ ...one, index })));
  }

  const parts = [source, troubles, tiles, h("h2", {}, "Partitions, as last reported"), partitions.element];
  fill(main, heading(name, actions), live(parts, load, EVERY_MS, signal));
}

function drawTiles(element, mirror) {
  refill(
    element,
    tile("Status", statusOf(mirror), `${plural(mirror.partition_count, "partition")}, ${count(mirror.stopped_partitions)} stopped`),
    tile("Records behind", known(behindRecords(mirror), count), "in all partitions"),
    tile("Time behind", known(behindMs(mirror), duration), "of the partition that is furthest behind"),
  );
}

/** Return what a mirrored topic's own page says of it. `setting`: its setting `mirror`. */
export function mirrorHint(name, setting) {
  const parts = new URLSearchParams(setting);
  return h(
    "p",
    { class: "mirror-hint" },
    badge("mirrored"), " A copy of ", sourceOf(parts.get("topic"), parts.get("cluster")),
    ". Nobody can publish to it until ", h("code", {}, "penstock mirror promote"), ". ",
    h("a", { href: address(["mirrors", name]) }, "Status and lag"),
  );
}
