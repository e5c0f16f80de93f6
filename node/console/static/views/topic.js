// One topic: its records, partitions and settings.

import { call } from "../lib/api.js";
import { fill, h, refill } from "../lib/dom.js";
import { address, here } from "../lib/route.js";
import { badge, failure, heading, laterActions, live } from "../lib/view.js";
import { mirrorHint } from "./mirror.js";
import { showPartitions } from "./partitions.js";
import { publish } from "./publish.js";
import { showReaders } from "./readers.js";
import { showRecords } from "./records.js";
import { showSettings } from "./settings.js";
import { removeTopic } from "./topic_changes.js";

const EVERY_MS = 5_000;
const MS_PER_PARTITION = 2; // large topics are loaded less often
const INTERNAL = new Set(["__offsets", "__transactions", "__queues"]);
const TABS = {
  records: ["Records", showRecords],
  partitions: ["Partitions", showPartitions],
  readers: ["Readers", showReaders],
  settings: ["Settings", showSettings],
};

/** Return what the caller may do with a resource: names as READ. */
export async function rightsTo(type, name, signal) {
  const request = { resource_type: `RESOURCE_TYPE_${type}`, resource_name: name };
  const { operations } = await call("ListOwnRights", request, signal);
  return new Set(operations.map((operation) => operation.replace("OPERATION_", "")));
}

export function showTopic(main, state) {
  const [, name, wanted] = state.path;
  const tab = Object.hasOwn(TABS, wanted) ? wanted : "records";
  const isInternal = INTERNAL.has(name);
  const [actions, hint, content] = [laterActions(), h("div", {}), h("div", {})];
  let topic = null;
  let shown = null; // the tab: { id, basis, leaving }

  async function load() {
    const [answer, rights] = await Promise.all([call("DescribeTopic", { name }, state.signal), rightsTo("TOPIC", name, state.signal)]);
    ({ topic } = answer);
    const { mirror } = topic.config;
    const buttons = [
      rights.has("WRITE") && !mirror ? h("button", { type: "button", class: "primary", onclick: () => publish(topic) }, "Publish") : null,
      rights.has("DELETE") ? h("button", { type: "button", onclick: () => removeTopic(topic) }, "Delete") : null,
    ];
    refill(actions, isInternal ? badge("internal") : buttons);
    refill(hint, mirror ? mirrorHint(name, mirror) : null);
    showTab(isInternal ? new Set() : rights);
  }

  /** Show the tab anew if what it was made of has changed, as when the topic was deleted and created again. */
  async function showTab(rights) {
    const basis = JSON.stringify([[...rights], tab === "settings" && topic.config]);
    if (shown && here().params.get("order") === "live") shown.id = topic.topic_id; // Live goes on in a new topic
    if (basis === shown?.basis && topic.topic_id === shown.id) return;
    shown?.leaving.abort();
    shown = { id: topic.topic_id, basis, leaving: new AbortController() };
    const signal = AbortSignal.any([state.signal, shown.leaving.signal]);
    try {
      await TABS[tab][1](content, { ...state, params: here().params, signal, topic, rights });
    } catch (error) {
      if (signal.aborted) return;
      fill(content, failure(error));
      shown.basis = null;
    }
  }

  const links = Object.entries(TABS).map(([key, [text]]) => h("a", { href: address(["topics", name, key]), "aria-current": key === tab ? "page" : null }, text));
  const everyMs = () => Math.max(EVERY_MS, MS_PER_PARTITION * (topic?.partitions.length ?? 0));
  fill(main, heading(name, actions), live([hint, h("nav", { class: "tabs", "aria-label": "Topic" }, links), content], load, everyMs, state.signal));
}
