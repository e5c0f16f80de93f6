// How a node of MeasureNodes is shown, on whichever page.

import { h } from "./dom.js";
import { bytes, word } from "./format.js";
import { address } from "./route.js";
import { badge } from "./view.js";

export const nodeLink = (id, text = `Node ${id}`, props = {}) => h("a", { href: address(["nodes", id]), ...props }, text);

export const clientAddress = ({ host, port }) => `${host.includes(":") ? `[${host}]` : host}:${port}`;

/** Return [text, kind] of a node's state. Without a controller the metadata stands still, so it counts whether the node answers. */
export function stateOf({ broker, figures }) {
  if (!figures) return broker?.fenced ? ["down", "bad"] : ["no answer", "bad"];
  if (broker?.fenced) return ["fenced", "bad"];
  if (!figures.serving) return ["does not serve", "bad"];
  return broker?.draining ? ["draining", "warn"] : ["serves", "good"];
}

/** Return what a node's store can hold, with a warning if it is nearly full. The metadata has only that warning. */
export function capacityOf({ broker, figures }) {
  const usage = figures?.usage;
  const state = word((usage ?? broker)?.store_state ?? "", "STORE_STATE_");
  const warning = state.endsWith("full") ? badge(state, state === "full" ? "bad" : "warn") : null;
  return [usage ? ` of ${bytes(usage.store_capacity_bytes)} ` : " ", warning];
}
