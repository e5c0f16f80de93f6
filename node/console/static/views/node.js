// One node: its store, traffic, links to the others, moves, replicas and addresses.

import { call } from "../lib/api.js";
import { fill, h, refill } from "../lib/dom.js";
import { bytes, count, duration, word } from "../lib/format.js";
import { capacityOf, clientAddress, nodeLink, stateOf } from "../lib/nodes.js";
import { trafficTiles } from "../lib/plots.js";
import { address } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, heading, known, live, section, tile, unknown } from "../lib/view.js";

const EVERY_MS = 5_000;

const topicLink = (name) => h("a", { href: address(["topics", name, "partitions"]) }, name);
const chips = (ids) => ids.map((id) => nodeLink(id, id, { class: "node plain" }));
const linkColumns = (id) => [
  { name: "Other node", cell: (link) => nodeLink(link.node_id) },
  { name: `Calls from node ${id}`, class: "name", cell: (link) => linkState(link.outgoing) },
  { name: `Calls to node ${id}`, class: "name", cell: (link) => linkState(link.incoming) },
];
const MOVE_COLUMNS = [
  { name: "Topic", class: "name", cell: (move) => topicLink(move.topic) },
  { name: "Partition", class: "number", cell: (move) => move.partition },
  { name: "From", cell: (move) => chips(move.original) },
  { name: "To", cell: (move) => chips(move.target) },
  { name: "Copied", cell: copied },
];
const TOPIC_COLUMNS = [
  { name: "Topic", class: "name", sort: (one) => one.name, cell: (one) => topicLink(one.name) },
  { name: "State", sort: (one) => -one.out_of_sync, cell: (one) => (one.out_of_sync ? badge(`${count(one.out_of_sync)} not in sync`, "warn") : badge("in sync", "good")) },
  { name: "Replicas", class: "number", sort: (one) => one.replicas, cell: (one) => count(one.replicas) },
  { name: "Leads", class: "number", sort: (one) => one.leaders, cell: (one) => count(one.leaders) },
  { name: "On disk", class: "number", sort: (one) => one.size_bytes && Number(one.size_bytes), cell: (one) => known(one.size_bytes, bytes) },
];

export function showNode(main, { path, signal, console: where }) {
  const id = Number(path[1]);
  const [tiles, traffic, moving] = [h("div", { class: "tiles" }), h("div", { class: "tiles" }), h("div", {})];
  const [outdated, reserved] = [h("p", { class: "warn" }), h("p", { class: "warn" })];
  const links = new Table("Links", linkColumns(id), { none: "There is no other node." });
  const moves = new Table("Moves", MOVE_COLUMNS, { none: "None of its partitions moves." });
  const topics = new Table("Replicas", TOPIC_COLUMNS, { none: "It has no replica of a topic that you may see." });
  const facts = new Table("About", [{ name: "Property", cell: ([name]) => name }, { name: "Value", class: "mono name", cell: ([, value]) => h("bdi", {}, value) }]);
  const about = section("About", facts.element);
  const details = where.may_describe_cluster
    ? [h("div", { class: "beside" }, section("Links", links.element), about), section("Moves", moves.element, moving), section("Replicas", topics.element)]
    : [about, h("p", { class: "muted" }, "To see its store, links, moves and replicas, you need the right to describe the cluster.")];

  async function load() {
    const isValid = Number.isInteger(id) && id >= 0 && id < 2 ** 32;
    const [{ nodes, controller }, described] = await Promise.all([
      call("MeasureNodes", {}, signal),
      where.may_describe_cluster && isValid ? call("DescribeNode", { node_id: id }, signal) : null,
    ]);
    const node = nodes.find((one) => one.node_id === id);
    if (!node) throw new Error("The cluster has no such node.");
    fill(outdated, controller === undefined ? "No controller is known, so leaders, in-sync replicas and moves may be out of date." : null);
    refill(tiles, tilesOf(node, controller));
    refill(traffic, trafficTiles([node]));
    facts.update(factsOf(node.broker, described));
    if (!described) return;
    fill(reserved, reservation(id, described.restarting));
    links.update(described.links);
    moves.update(described.moves);
    fill(moving, described.move_count > described.moves.length ? h("p", { class: "muted" }, `${count(described.move_count)} partitions move in all.`) : null);
    topics.update(described.topics);
  }

  fill(main, heading(`Node ${path[1]}`), live([outdated, reserved, tiles, traffic, details], load, EVERY_MS, signal));
}

function tilesOf(node, controller) {
  const usage = node.figures?.usage;
  const role = node.node_id === controller ? "controller" : node.broker?.voter ? "voter" : node.broker ? "observer" : "";
  return [
    tile("State", badge(...stateOf(node)), role),
    tile("Store", known(usage?.store_used_bytes, bytes), capacityOf(node)),
    tile("Free on its disk", known(usage?.disk_free_bytes, bytes), usage ? `the store's files take ${bytes(usage.store_disk_bytes)}` : ""),
    tile("Memory", known(usage?.resident_bytes, bytes), usage ? `started ${duration(Number(usage.uptime_ms))} ago` : ""),
  ];
}

function factsOf(broker, described) {
  if (!broker) return [["Addresses", "unknown"]];
  return [
    ["gRPC clients", clientAddress(broker)],
    ["Kafka's clients", broker.kafka_address],
    ...broker.listeners.flatMap((one) => [[`gRPC clients at ${one.name}`, one.address], [`Kafka's clients at ${one.name}`, one.kafka_address]]),
    ["Other nodes", described?.peer_address],
    ["Rack", broker.rack],
    ["Machine", broker.machine],
    ["Durability", word(broker.durability, "DURABILITY_")],
    ["Throttle of moves", described && throttle(described.copy_bytes_per_second)],
    ["Version", `${broker.version} ${broker.commit}`],
  ].filter(([, value]) => value);
}

function throttle(perSecond) {
  if (perSecond === undefined) return "as in its file";
  return `${Number(perSecond) ? `${bytes(perSecond)}/s` : "unlimited"}, for all nodes`;
}

function reservation(id, holders) {
  if (!holders.length) return null;
  const text = holders.includes(id) ? "A restart is reserved for this node, so other nodes must wait" : `This node must not go offline before node ${holders.join(" and ")} has restarted`;
  return [text, ": ", h("code", {}, "restart-check"), " has made a reservation."];
}

function linkState(failure) {
  if (failure === undefined) return unknown();
  return failure ? [badge("failing", "bad"), " ", failure] : badge("ok", "good");
}

function copied({ original, target, size_bytes: size, copied_bytes: done }) {
  if (target.every((id) => original.includes(id))) return "nothing to copy";
  if (size === undefined || done === undefined) return unknown();
  return [h("progress", { max: Number(size) || 1, value: done }), ` ${bytes(done)} of ${bytes(size)}`];
}
