// Draws numbers over time. A line has a gap where nothing is known, and is dashed where a node's share is missing.

import { h, svg } from "./dom.js";
import { bytes, plural, rate } from "./format.js";
import { sum } from "./measures.js";
import { tile, unknown } from "./view.js";

const STEP_MS = 5_000; // of the history that nodes keep
const STEPS = 60;
const GAP_MS = 15_000; // points that are further apart are not joined
const [WIDTH, HEIGHT] = [300, 50];
const byteRate = (perSecond) => `${bytes(perSecond < 10 ? perSecond : Math.round(perSecond))}/s`;
const RATES = [
  ["Records written", "written_records", rate],
  ["Bytes written", "written_bytes", byteRate],
  ["Records read", "read_records", rate],
  ["Bytes read", "read_bytes", byteRate],
];

/** Return the lines that points form: { isPartial, points }. A point is { ms, value, isPartial }, and null is no value. */
export function linesOf(points) {
  const lines = [];
  points.forEach((point, at) => {
    const before = points[at - 1];
    if (!before || before.value === null || point.value === null || point.ms - before.ms > GAP_MS) return;
    const isPartial = Boolean(before.isPartial || point.isPartial);
    const last = lines.at(-1);
    if (last?.points.at(-1) === before && last.isPartial === isPartial) last.points.push(point);
    else lines.push({ isPartial, points: [before, point] });
  });
  return lines;
}

/** Draw points from 0 upwards. The plot says nothing that is not beside it in words. */
export function plot(points, kind = "sparkline") {
  const most = Math.max(...points.map(({ value }) => value ?? 0)) || 1;
  const x = ({ ms }) => (WIDTH * (ms - points[0].ms)) / (points.at(-1).ms - points[0].ms || 1);
  const y = ({ value }) => HEIGHT - 1 - (value / most) * (HEIGHT - 3);
  const shapes = linesOf(points).map((line) => {
    const path = line.points.map((point) => `${x(point)},${y(point)}`).join(" ");
    const area = `${x(line.points[0])},${HEIGHT} ${path} ${x(line.points.at(-1))},${HEIGHT}`;
    return line.isPartial ? svg("polyline", { class: "partial", points: path }) : [svg("polygon", { points: area }), svg("polyline", { points: path })];
  });
  return svg("svg", { class: `plot ${kind}`, viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" }, shapes);
}

/** Return the points of one rate, added up over the nodes of MeasureNodes. Their latest steps count as the same one. */
export function trafficOf(nodes, field) {
  return Array.from({ length: STEPS }, (_, at) => {
    const steps = nodes.map((node) => node.figures?.traffic.at(at - STEPS)).filter((step) => step && !step.missed);
    return { ms: at * STEP_MS, value: steps.length ? sum(steps.map((step) => step[field])) : null, isPartial: steps.length < nodes.length };
  });
}

/** Return tiles with what was written and read on these nodes in the last minutes. */
export function trafficTiles(nodes) {
  const missing = nodes.filter((node) => !node.figures?.traffic.length).map((node) => node.node_id);
  return RATES.map(([name, field, format]) => {
    const points = trafficOf(nodes, field);
    const { value, isPartial } = points.at(-1);
    const isDashed = linesOf(points).some((line) => line.isPartial);
    const peak = `peak ${format(Math.max(...points.map((point) => point.value ?? 0)))}`;
    const without = missing.length > 1 ? plural(missing.length, "node") : `node\u00a0${missing[0]}`;
    return tile(
      name,
      value === null ? unknown() : `${isPartial ? "≥ " : ""}${format(value)}`,
      missing.length ? `no figures from ${without}` : peak,
      plot(points, "wide"),
      h("span", { class: "axis" }, h("span", {}, "5 min ago"), isDashed ? h("span", { title: "Where the line is dashed, the figures of a node are missing" }, "partial") : null, h("span", {}, "now")),
    );
  });
}
