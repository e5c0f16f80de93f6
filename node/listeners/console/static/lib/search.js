// Reads a topic part by part: the node searches a limited number of records for each request, and says what is left.

import { call } from "./api.js";
import { Entry } from "./records.js";
import { sum } from "./measures.js";

const ASKED = 50;

export class Search {
  /** `request` is a ReadRecords request. */
  constructor(request) {
    this.request = request;
    this.spans = null; // what is left; null: it has not begun
    this.passed = 0; // records that were searched, about
    this.unread = new Map(); // partitions that could not be read, with the reason
  }

  get isDone() {
    return this.spans !== null && !this.spans.length;
  }

  /** An upper bound on the records that are left to search. */
  get left() {
    return sum((this.spans ?? []).map((span) => Number(span.end) - Number(span.start)));
  }

  /** Yield found records in portions, until there are enough. `onstep` is called after each request. */
  async *more(wanted, signal, onstep) {
    let found = 0;
    while (!this.isDone && found < wanted && !signal.aborted) {
      const limit = Math.min(ASKED, wanted - found);
      const answer = await call("ReadRecords", { ...this.request, spans: this.spans ?? [], limit }, signal);
      this.spans = answer.spans;
      this.passed += Number(answer.passed_offsets);
      for (const { partition, error } of answer.unread) this.unread.set(partition, error.message);
      found += answer.records.length;
      const entries = answer.records.map((record) => new Entry(this.request.topic, record));
      await Promise.all(entries.map((entry) => entry.decode()));
      yield entries;
      onstep?.();
    }
  }
}

/** Follow the end of a topic. Yields what is new, the oldest first. */
export async function* tail(request, partitions, signal, wait) {
  const asked = request.partitions.length ? request.partitions : Array.from({ length: partitions }, (_, at) => at);
  let ends = null;
  while (!signal.aborted) {
    const { topics } = await call("MeasureTopics", { topics: [request.topic] }, signal);
    const now = topics[0].ends.map(Number);
    ends = now.map((end, partition) => ends?.[partition] ?? (end < 0 ? undefined : end));
    const spans = asked
      .filter((partition) => now[partition] > ends[partition])
      .map((partition) => ({ partition, start: ends[partition], end: now[partition] }));
    for (const { partition, end } of spans) ends[partition] = end;
    if (spans.length) {
      const search = new Search({ ...request, newest_first: false });
      search.spans = spans;
      for await (const entries of search.more(Infinity, signal)) yield entries;
    } else {
      yield [];
    }
    await wait();
  }
}
