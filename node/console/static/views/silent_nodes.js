// The warning above every page that names the nodes that do not answer.

import { call } from "../lib/api.js";
import { h, refill } from "../lib/dom.js";
import { count, moment } from "../lib/format.js";
import { heartbeat } from "../lib/heartbeat.js";
import { clientAddress } from "../lib/nodes.js";
import { repeat } from "../lib/view.js";

const EVERY_MS = 5_000;
const NAMED = 5;

const element = document.getElementById("silent-nodes");
let ownId = null; // of the node that serves the console
let nodes = []; // of the last answer of MeasureNodes

const nameOf = ({ node_id: id, broker }) => `${id}${broker ? ` at ${clientAddress(broker)}` : ""}`;

/** Note which node serves the console. */
export function setOwnNode(id) {
  ownId = id;
}

/** Keep asking which other nodes answer, until the signal ends it. */
export function watchNodes(signal) {
  const load = async () => {
    ({ nodes } = await call("MeasureNodes", { without_traffic: true }, signal));
    draw();
  };
  repeat(load, EVERY_MS, signal);
}

/** Forget the nodes: only a user may know them. */
export function forgetNodes() {
  nodes = [];
  draw();
}

function draw() {
  const text = heartbeat.silentSinceMs === null ? aboutOthers() : aboutOwn();
  refill(element, text ? h("p", { class: heartbeat.silentSinceMs === null ? "warn" : "bad" }, text) : null);
}

function aboutOwn() {
  const own = nodes.find((node) => node.node_id === ownId && node.broker);
  const name = own ? `Node ${nameOf(own)}` : `${ownId === null ? "The node" : `Node ${ownId}`} at ${location.host}`;
  return `${name}, which serves this console, has not answered since ${moment(heartbeat.silentSinceMs)}. It or the network may be down.`;
}

function aboutOthers() {
  const silent = nodes.filter((node) => !node.figures);
  if (!silent.length) return null;
  if (silent.length === 1) return `Node ${nameOf(silent[0])} does not answer. Figures that only it has are unknown.`;
  const more = silent.length > NAMED ? ` and ${count(silent.length - NAMED)} more` : "";
  return `Nodes ${silent.slice(0, NAMED).map(nameOf).join(", ")}${more} do not answer. Figures that only they have are unknown.`;
}

heartbeat.addEventListener("change", draw);
