// The groups and queues that read a topic.

import { all, call } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { Table } from "../lib/table.js";
import { live, section } from "../lib/view.js";
import { groupsTable } from "./groups.js";
import { QUEUE_COLUMNS } from "./queues.js";

const EVERY_MS = 5_000;
const NAMED = 20;

/**
 * Return a note that names who may lose something if records of the topic are deleted. It fills itself, and holds up
 * no dialog. `whole`: the topic itself is deleted.
 */
export function readersNote(topic, { whole = false } = {}) {
  const note = h("div", { class: "warn losses", role: "status" }, h("p", {}, "Looking for the groups and queues of this topic…"));
  Promise.all([groupLosses(topic, whole), queueLosses(topic, whole)]).then((found) =>
    fill(note, found.flat().filter(Boolean).map((text) => h("p", {}, text))),
  );
  return note;
}

async function groupLosses(topic, whole) {
  const found = await call("ListTopicGroups", { topic }).catch(() => ({ group_ids: [], is_whole: false }));
  return [
    named(whole ? "Groups that would lose their offsets, and what they have not read" : "If fewer records are kept, these groups may lose what they have not read", found.group_ids),
    !found.is_whole && "Not all groups are known.",
  ];
}

async function queueLosses(topic, whole) {
  const queues = await all("ListQueues", "queues").catch(() => null);
  const names = (uses) => (queues ?? []).filter(uses).map((queue) => queue.queue);
  return [
    named(`${whole ? "Queues that would" : "If fewer records are kept, these queues may"} lose their unfinished jobs`, names((queue) => queue.topics.includes(topic))),
    named(whole ? "Queues that would lose their dead-letter topic" : "If fewer records are kept, these queues may lose dead letters", names((queue) => queue.settings?.dead_letter_topic === topic)),
    named(`${whole ? "Queues that would" : "If fewer records are kept, these queues may"} lose their dead letters`, names((queue) => losesLetters(queue, topic, whole))),
    (!queues || queues.some((queue) => queue.error)) && "Not all queues are known.",
  ];
}

/** Whether the topic is a default dead-letter topic of the queue, or is deleted as a whole and has such letters. */
function losesLetters({ settings, topics, counts, dead_letter_topics: letters }, topic, whole) {
  if (whole && topics.includes(topic) && Number(counts?.dead)) return true;
  return !settings?.dead_letter_topic && letters.includes(topic);
}

function named(text, names) {
  const more = names.length > NAMED ? ` and ${names.length - NAMED} more` : "";
  return names.length > 0 && `${text}: ${names.slice(0, NAMED).join(", ")}${more}.`;
}

export function showReaders(main, { topic, signal }) {
  const groups = groupsTable(topic.name, signal);
  const queues = new Table("Queues", QUEUE_COLUMNS);
  const [groupsNote, queuesNote] = [h("p", { class: "warn" }), h("p", { class: "warn" })];

  async function loadGroups() {
    const [found, measured] = await Promise.all([call("ListTopicGroups", { topic: topic.name }, signal), groups.measure()]);
    const ids = new Set(found.group_ids);
    fill(groupsNote, found.is_whole ? null : "Some coordinators do not answer, so groups may be missing.");
    groups.table.none = found.is_whole ? "No group that you may see reads this topic." : "None is known.";
    groups.show(measured, (id) => ids.has(id));
  }

  async function loadQueues() {
    const listed = await all("ListQueues", "queues", {}, signal);
    const isWhole = listed.every((queue) => !queue.error);
    fill(queuesNote, isWhole ? null : "Some coordinators do not answer, so queues may be missing.");
    queues.none = isWhole ? "No queue that you may see reads this topic." : "None is known.";
    queues.update(listed.filter((queue) => queue.topics.includes(topic.name)));
  }

  fill(
    main,
    section("Groups, with their lag in this topic", live([groupsNote, groups.element], loadGroups, EVERY_MS, signal)),
    section("Queues, with the jobs of all their topics", live([queuesNote, queues.element], loadQueues, EVERY_MS, signal)),
  );
}
