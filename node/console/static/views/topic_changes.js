// Creating and deleting a topic, and adding partitions. A topic is known by its id: its name may go to another one.

import { all, call, change } from "../lib/api.js";
import { toBase64 } from "../lib/bytes.js";
import { ask, choice, confirmDelete, field } from "../lib/dialog.js";
import { fill, h, notify } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { go } from "../lib/route.js";
import { readersNote } from "./readers.js";

/** Return the response of a call, or null if it is refused for this reason. */
export async function unless(reason, calling) {
  try {
    return await calling;
  } catch (error) {
    if (error.reason === reason) return null;
    throw error;
  }
}

/** Return a function that does this, unless the user has gone to another page by then. */
export function onThisPage(act) {
  const page = location.hash;
  return (...values) => location.hash === page && act(...values);
}

/** Return the error for a topic or a queue that is no longer the one that the page has shown. */
export const gone = (kind, name) => new Error(`This ${kind} has been deleted meanwhile. If there is a new one named ${name}, load the page again to see it.`);

export function createTopic() {
  const name = h("input", { required: true, autocomplete: "off", spellcheck: "false" });
  const partitions = h("input", { type: "number", min: 1, max: 10_000, value: "3", required: true });
  const replicas = h("input", { type: "number", min: 1, max: 15, placeholder: "3, or fewer nodes" });
  const policy = choice([["CLEANUP_POLICY_DELETE", "all records"], ["CLEANUP_POLICY_COMPACT", "the latest record of each key"]]);
  const open = onThisPage(go);
  ask(
    "Create topic",
    [
      field("Name", name),
      field("Partitions", partitions, "All records with the same key go to one partition. You can add partitions later, but keys then move."),
      field("Replicas", replicas, "Copies of each partition, on different nodes."),
      field("Keeps", policy),
    ],
    "Create",
    async (_, once) => {
      const request = { name: name.value, partitions: Number(partitions.value), replication_factor: Number(replicas.value), config: { cleanup_policy: policy.value } };
      const id = `console-${toBase64(crypto.getRandomValues(new Uint8Array(18)))}`;
      await once(() => change("CreateTopic", { ...request, request_id: id }), () => isCreated(request, id));
      notify(`Topic ${request.name} is created.`);
      open(["topics", request.name]);
      return true;
    },
  );
}

/** Whether the request with this id has created its topic. Only with that id is a name that is taken no error. */
async function isCreated(request, id) {
  const check = (more) => call("CreateTopic", { ...request, ...more, validate_only: true });
  try {
    return !(await unless("TOPIC_EXISTS", check())) && (await check({ request_id: id }));
  } catch (error) {
    throw error.status === 400 || error.status === 404 || error.status === 409 ? new Error(error.message, { cause: error }) : error;
  }
}

export function removeTopic({ name, topic_id: id }) {
  const open = onThisPage(go);
  const act = async (once) => {
    const isDeleted = async () => !(await unless("UNKNOWN_TOPIC", call("DeleteTopic", { topic_id: id, validate_only: true })));
    if (!(await unless("UNKNOWN_TOPIC", once(() => change("DeleteTopic", { topic_id: id }), isDeleted)))) throw gone("topic", name);
    notify(`Topic ${name} is deleted.`);
    open(["topics"]);
  };
  confirmDelete("topic", name, "All of its records are deleted, too. This cannot be undone.", act, readersNote(name, { whole: true }));
}

/** `now`: the number of partitions that the page shows. */
export function addPartitions(topic, now) {
  const total = h("input", { type: "number", min: now + 1, max: 10_000, value: String(now + 1), required: true });
  const reload = onThisPage(() => dispatchEvent(new Event("hashchange")));

  async function present() {
    const found = await unless("UNKNOWN_TOPIC", call("DescribeTopic", { topic_id: topic.topic_id }));
    if (!found) throw gone("topic", topic.name);
    return found.topic;
  }

  async function add(_, once) {
    const partitions = Number(total.value);
    const send = async () => {
      await present(); // AddPartitions takes only a name
      return change("AddPartitions", { name: topic.name, partitions });
    };
    const isAdded = async () => {
      const found = await present();
      return found.partitions.length >= partitions && { topic: found };
    };
    const answer = await once(send, isAdded);
    notify(`Topic ${topic.name} now has ${plural(answer.topic.partitions.length, "partition")}.`);
    reload();
    return true;
  }

  ask(
    `Add partitions to ${topic.name}`,
    [
      h("p", {}, "Most keys will then go to other partitions, so their new records may be read before their old ones. Partitions cannot be removed."),
      movedKeysNote(topic, present),
      field("Number of partitions", total, `Now: ${count(now)}.`),
      h("p", { class: "muted" }, "To keep the order of keys, use ", h("code", {}, "penstock topic copy"), " instead."),
    ],
    "Add",
    add,
  );
}

/** Return a note on what else depends on the partitions of keys. It fills itself. */
function movedKeysNote({ name }, present) {
  const note = h("div", { class: "warn losses", role: "status" }, h("p", {}, "Looking for compaction and ordered queues…"));
  Promise.all([present(), all("ListQueues", "queues")])
    .then(([{ config }, queues]) => {
      const ordered = queues.filter((one) => one.settings?.ordered && one.topics.includes(name)).map((one) => one.queue);
      return [
        config.cleanup_policy.includes("COMPACT") && "The topic is compacted: the old records of these keys would never be removed.",
        ordered.length > 0 && `Ordered queues could give a key's new jobs before or beside its unsettled ones: ${ordered.join(", ")}.`,
        queues.some((one) => one.error) && "Not all queues are known.",
      ];
    })
    .catch((error) => [`It is not known whether the topic is compacted or has ordered queues: ${error.message}`])
    .then((texts) => fill(note, texts.filter(Boolean).map((text) => h("p", {}, text))));
  return note;
}
