// Reads a topic part by part: the node searches a limited number of records for each request, and says what is left.

import { Entry, read } from "./records.js";
import { sum } from "./measures.js";

const ASKED = 50;

const sizeOf = (spans) => sum(spans.map((span) => Number(span.end) - Number(span.start)));

/** What a search and Live have in common: the troubles that they have met. */
class Reading {
  constructor(request) {
    this.request = request;
    this.unread = new Map(); // partitions that could not be read, with the reason
    this.heldBack = 0; // offsets behind open transactions
    this.undecoded = { count: 0, problem: "" };
  }

  /** Note an answer's troubles, and return its records. */
  take(answer, topicId) {
    for (const { partition, error } of answer.unread) this.unread.set(partition, error.message);
    this.undecoded.count += Number(answer.undecoded?.count ?? 0);
    this.undecoded.problem ||= answer.undecoded?.problem;
    return answer.records.map((record) => new Entry(this.request.topic, record, topicId));
  }
}

/** A search, whose `request` is one of ReadRecords. After an error it can go on where it was. */
export class Search extends Reading {
  spans = null; // what is left; null: it has not begun
  later = []; // what is searched after that
  passed = 0; // records that were searched, about
  beganMs = Date.now();

  get isDone() {
    return this.spans !== null && !this.spans.length;
  }

  /** An upper bound on the records that are left to search. */
  get left() {
    return sizeOf([...(this.spans ?? []), ...this.later]);
  }

  /** Return the next records, which may be none, and at most `wanted`. */
  async step(wanted, signal) {
    const answer = await read("ReadRecords", { ...this.request, spans: this.spans ?? [], limit: Math.min(ASKED, wanted) }, signal);
    this.request.topic_id = answer.topic_id;
    this.heldBack += Number(answer.held_back);
    this.passed += Number(answer.passed_offsets);
    this.later.push(...answer.later_spans);
    this.spans = answer.spans.length ? answer.spans : this.later.splice(0);
    return this.take(answer, answer.topic_id);
  }
}

/** Follows the end of a topic. Its positions move only with an answer, so an error loses no record. */
export class Follower extends Reading {
  positions = undefined;
  behind = 0;
  gaps = []; // in words

  /** Return what is new, the oldest first. */
  async step(signal) {
    const { topic, partitions, filter } = this.request;
    const answer = await read("FollowRecords", { topic, partitions, filter, positions: this.positions }, signal);
    this.positions = answer.positions;
    this.behind = Number(answer.behind);
    this.heldBack = Number(answer.held_back);
    this.gaps.push(...answer.gaps);
    this.unread.clear();
    return this.take(answer, answer.positions.topic_id);
  }
}
