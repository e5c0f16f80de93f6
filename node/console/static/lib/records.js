// Records as the pages use them, and in the forms in which users copy or download them.

import { CHANGE_MS, call } from "./api.js";
import { Value } from "./values.js";

const EXPORTED = 500; // offsets in a request

/** Make a call that reads records. It may wait for a tier, and for the process that decodes them. */
export const read = (name, request, signal) => call(name, request, signal, CHANGE_MS);

/** A record of the node's answer. `topicId` tells its topic from a later one with the same name. */
export class Entry {
  constructor(topic, record, topicId = "") {
    this.topic = topic;
    this.topicId = topicId;
    this.partition = record.partition;
    this.offset = Number(record.offset);
    this.timestampMs = Number(record.timestamp_ms);
    this.key = new Value(record.key);
    this.value = new Value(record.value);
    this.headers = record.headers.map((header) => ({ key: header.key, value: new Value(header.value) }));
    this.headerCount = record.header_count;
    this.isCut = record.is_cut;
  }

  get place() {
    return `${this.partition}:${this.offset}`;
  }

  /** Return the record whole, or null if it has been deleted. */
  async whole(signal) {
    return this.isCut ? load(this, signal) : this;
  }
}

/** Return a record with its whole value, or null if there is none at this offset. */
export async function load({ topic, topicId, partition, offset }, signal) {
  const answer = await read("GetRecord", { topic, topic_id: topicId, partition, offset }, signal);
  return answer.record ? new Entry(topic, answer.record, topicId) : null;
}

/** Return the head of a file in this format, CSV or JSONL, and the lines of the records that are not deleted yet. */
export async function exported(entries, format, signal) {
  const [{ topic, topicId }] = entries;
  const lines = new Map(); // by place
  let head = "";
  for (const [partition, ofPartition] of Map.groupBy(entries, (entry) => entry.partition)) {
    const offsets = ofPartition.map((entry) => entry.offset).sort((one, other) => one - other);
    while (offsets.length) {
      const request = { topic, topic_id: topicId, partition, offsets: offsets.slice(0, EXPORTED), format: `EXPORT_FORMAT_${format}` };
      const answer = await read("ExportRecords", request, signal);
      for (const [offset, line] of Object.entries(answer.lines)) lines.set(`${partition}:${offset}`, line);
      offsets.splice(0, answer.done);
      head = answer.head;
    }
  }
  return { head, lines: entries.map((entry) => lines.get(entry.place)).filter(Boolean) };
}
