// The partitions of a topic: who leads them, who has copies, how large they are, and where their logs begin and end.

import { call } from "../lib/api.js";
import { fill, h, refill } from "../lib/dom.js";
import { bytes, count, rate } from "../lib/format.js";
import { measure } from "../lib/measures.js";
import { nodeLink } from "../lib/nodes.js";
import { trafficTiles } from "../lib/plots.js";
import { observe } from "../lib/rates.js";
import { address } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, known, live, tile, totalBytes, unknown } from "../lib/view.js";
import { addPartitions } from "./topic_changes.js";

const EVERY_MS = 3_000;
/** How the reasons of health are shown: [text, kind]. */
const PROBLEMS = {
  OFFLINE_PARTITION: ["no leader", "bad"],
  UNDER_MIN_ISR: ["too few in sync", "bad"],
  UNDER_REPLICATED: ["not in sync", "warn"],
};

export function showPartitions(main, { topic, rights, signal }) {
  let offsets = null; // { starts, ends, rates, problems }
  let hasFailed = false; // to measure
  let sizes = null; // by node and partition, of the nodes that have answered
  const [tiles, traffic] = [h("div", { class: "tiles" }), h("div", { class: "tiles" })];
  const cell = (one, show) => (offsets?.ends[one.partition] === undefined ? (hasFailed ? unknown() : "…") : show());
  const offsetColumn = (name, of) => ({ name, class: "number", sort: (one) => offsetOf(one, of), cell: (one) => cell(one, () => known(offsetOf(one, of), count)) });
  const table = new Table(`Partitions of ${topic.name}`, [
    { name: "Partition", sort: (one) => one.partition, cell: (one) => h("a", { href: address(["topics", topic.name, "records"], { partitions: one.partition }) }, one.partition) },
    { name: "State", sort: (one) => offsets?.problems[one.partition] || null, cell: (one) => cell(one, () => stateOf(one, offsets.problems[one.partition])) },
    { name: "Leader", class: "number", sort: (one) => one.leader ?? -1, cell: (one) => one.leader ?? "–" },
    { name: "Replicas", cell: (one) => replicas(one) },
    { name: "Size", class: "number", sort: (one) => sizeOf(one), cell: (one) => cell(one, () => known(sizeOf(one), bytes)) },
    offsetColumn("First offset", "starts"),
    offsetColumn("Next offset", "ends"),
    { name: "Written", class: "number", sort: (one) => offsets?.rates[one.partition], cell: (one) => cell(one, () => rateOf(one)) },
  ]);

  const sizeOn = (node, { partition }, kind = "disk") => (sizes?.has(node) ? (sizes.get(node).get(partition)?.[kind] ?? 0) : undefined);
  const sizeOf = (one, kind = "total") => sizeOn([one.leader, ...one.isr].find((node) => sizes?.has(node)), one, kind);

  const offsetOf = ({ partition }, of) => (offsets?.[of][partition] >= 0 ? offsets[of][partition] : null);

  function rateOf(one) {
    if (offsetOf(one, "ends") === null) return unknown();
    return offsets.rates[one.partition] === null ? "…" : rate(offsets.rates[one.partition]);
  }

  async function load() {
    const answer = await call("DescribeTopic", { name: topic.name }, signal);
    table.update(answer.topic.partitions);
  }

  async function measureAll() {
    const partitions = table.items;
    const [found, { nodes }] = await Promise.all([
      measure([{ name: topic.name, partitions: partitions.length }], signal),
      call("MeasureNodes", { topic: topic.name }, signal),
    ]);
    const { starts, ends, records, problems } = found.get(topic.name);
    offsets = { starts, ends, problems, rates: ends.map((end, at) => (end < 0 ? null : observe(`partition ${topic.name} ${at}`, end))) };
    sizes = new Map(nodes.filter((node) => node.figures).map((node) => [node.node_id, logsOf(node.figures)]));
    const isTiered = partitions.some((one) => sizeOf(one) > sizeOf(one, "disk"));
    refill(
      tiles,
      tile("Size", totalBytes(partitions.map((one) => sizeOf(one))), isTiered ? "of one copy, with its tier" : "of one copy, as stored"),
      tile("On all nodes", totalBytes(partitions.flatMap((one) => one.replicas.map((node) => sizeOn(node, one)))), isTiered ? "with every replica, on the disks" : "with every replica"),
      tile("Records", known(records, count), "from the first offsets to the next"),
      tile("Partitions", count(partitions.length), `${count(partitions.filter((one) => one.target.length).length)} moving`),
    );
    refill(traffic, trafficTiles(nodes));
  }

  async function complete() {
    try {
      await measureAll();
      hasFailed = false;
    } catch (error) {
      hasFailed = true;
      throw error;
    } finally {
      table.update(table.items);
    }
  }

  const more = rights.has("ALTER")
    ? h("button", { type: "button", onclick: () => addPartitions(topic, table.items.length) }, "Add partitions")
    : null;
  fill(main, live([tiles, traffic, table.element, h("p", {}, more)], load, EVERY_MS, signal, complete));
}

const logsOf = ({ sizes: [logs] }) => new Map(logs?.partitions.map((partition, at) => [partition, { disk: Number(logs.size_bytes[at]), total: Number(logs.total_bytes[at] ?? logs.size_bytes[at]) }]));

function stateOf(partition, problem) {
  if (problem) return badge(...PROBLEMS[problem]);
  return partition.target.length ? badge("moves", "warn") : badge("in sync", "good");
}

function replicas(partition) {
  return partition.replicas.map((node) => {
    const [kind, title] = partition.isr.includes(node) ? ["good", "in sync"] : partition.adding.includes(node) ? ["warn", "being copied"] : ["bad", "not in sync"];
    return nodeLink(node, node, { class: `node ${kind}`, title });
  });
}
