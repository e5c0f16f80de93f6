// How many records topics have, and how fast they grow: their leaders say where the logs begin and end.

import { call } from "./api.js";
import { observe } from "./rates.js";

const PARTITIONS = 2_000; // in one request
export const MAX_PARTITIONS = 50_000; // together

/**
 * Return for each topic: { starts, ends, problems, records, rate }. `rate`: null until it was asked twice. If its leaders
 * do not all answer, `records` and `rate` are null.
 */
export async function measure(topics, signal) {
  const found = new Map();
  for (const names of portions(topics)) {
    const answer = await call("MeasureTopics", { topics: names }, signal);
    for (const topic of answer.topics) {
      const ends = topic.ends.map(Number);
      const isWhole = topic.records !== undefined;
      found.set(topic.name, {
        starts: topic.starts.map(Number),
        ends,
        problems: topic.problems,
        records: isWhole ? Number(topic.records) : null,
        rate: isWhole ? observe(`topic ${topic.name}`, sum(ends)) : null,
      });
    }
  }
  return found;
}

/** Return the first topics, as many as are measured together. */
export function withinLimit(topics) {
  let total = 0;
  return topics.filter((topic) => {
    total += topic.partitions;
    return total <= MAX_PARTITIONS;
  });
}

/** Yield names of topics that fit into a request each. */
function* portions(topics) {
  let names = [];
  let size = 0;
  for (const topic of topics) {
    if (names.length && size + topic.partitions > PARTITIONS) {
      yield names;
      names = [];
      size = 0;
    }
    names.push(topic.name);
    size += topic.partitions;
  }
  if (names.length) yield names;
}

export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
