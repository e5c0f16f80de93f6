// Records as the pages use them, and in the forms in which users copy or download them.

import { call } from "./api.js";
import { textOf, toBase64 } from "./bytes.js";
import { Value } from "./values.js";

/** A record of the node's answer. */
export class Entry {
  constructor(topic, record) {
    this.topic = topic;
    this.partition = record.partition;
    this.offset = Number(record.offset);
    this.timestampMs = Number(record.timestamp_ms);
    this.key = new Value(record.key, record.key_size);
    this.value = new Value(record.value, record.value_size);
    this.headers = record.headers.map((header) => ({ key: header.key, value: new Value(header.value, header.value_size) }));
    this.headerCount = record.header_count;
  }

  get place() {
    return `${this.partition}:${this.offset}`;
  }

  get isCut() {
    const parts = [this.key, this.value, ...this.headers.map((header) => header.value)];
    return this.headers.length < this.headerCount || parts.some((part) => part.isCut);
  }

  async decode() {
    await Promise.all([this.key.decode(), this.value.decode()]);
    return this;
  }

  /** Return the record whole. */
  async whole(signal) {
    return this.isCut ? load(this.topic, this.partition, this.offset, signal) : this;
  }
}

/** Return a record with its whole value, or null if there is none at this offset. */
export async function load(topic, partition, offset, signal) {
  const answer = await call("GetRecord", { topic, partition, offset }, signal);
  return answer.record ? new Entry(topic, answer.record).decode() : null;
}

/** Return a line of JSON as `penstock consume --format jsonl` writes it. `penstock produce` can publish it again. */
export function jsonLine(entry) {
  const headers = entry.headers.map(({ key, value }) => ({ key, ...field("value", value.bytes) }));
  return JSON.stringify({
    topic: entry.topic,
    partition: entry.partition,
    offset: entry.offset,
    timestamp_ms: entry.timestampMs,
    ...field("key", entry.key.bytes),
    ...field("value", entry.value.bytes),
    headers,
  });
}

/** Return bytes as a field: as text, or else in base64. */
export function field(name, data) {
  if (data === null) return { [name]: null };
  const text = textOf(data);
  return text === null ? { [`${name}_base64`]: toBase64(data) } : { [name]: text };
}
