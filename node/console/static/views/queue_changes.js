// Pausing, retrying, purging and deleting a queue. How many jobs a retry or a purge concerns is shown first.

import { CallError, all, call, change } from "../lib/api.js";
import { ask, check, confirmDelete, field, typedName } from "../lib/dialog.js";
import { fill, h, notify } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { go } from "../lib/route.js";
import { gone, onThisPage, unless } from "./topic_changes.js";

const jobs = (number) => plural(Number(number), "job");

/** Stop a queue from giving out jobs. */
export function pauseQueue(queue, done) {
  const text = "No worker gets jobs until the queue is resumed. Running jobs finish, and no job loses an attempt. Producers, delays and retention go on.";

  // Unlike a description, this answer comes only when the queue's coordinator has confirmed the pause.
  async function findOut() {
    const answer = await stateOf("PauseQueue", queue);
    return answer.was_paused && answer;
  }

  ask(`Pause queue ${queue}?`, [h("p", {}, text)], "Pause", async (_, once) => {
    const { leased } = await once(() => change("PauseQueue", { queue }), findOut);
    notify(`Queue ${queue} is paused.${Number(leased) ? ` Workers still hold ${jobs(leased)}.` : ""}`);
    await done();
    return true;
  });
}

/** End the pause of a queue. */
export function resumeQueue(queue, done) {
  ask(`Resume queue ${queue}?`, [h("p", {}, "Workers get its jobs again at once.")], "Resume", async (_, once) => {
    await once(() => change("ResumeQueue", { queue }), async () => !(await stateOf("ResumeQueue", queue)).was_paused);
    notify(`Queue ${queue} is resumed.`);
    await done();
    return true;
  });
}

/** Return the answer to a dry run of PauseQueue or ResumeQueue. */
async function stateOf(method, queue) {
  const answer = await unless("UNKNOWN_QUEUE", call(method, { queue, validate_only: true }));
  if (!answer) throw gone("queue", queue);
  return answer;
}

/** Open the jobs of dead letters again. Those that are given up while the dialog is open stay. */
export async function retryJobs(queue, done) {
  const found = await counted(() => call("RetryJobs", { queue, validate_only: true }));
  if (!found) return;
  const skipped = Number(found.skipped) ? ` Skipped: ${jobs(found.skipped)}, retried, dropped or reset already.` : "";
  if (!Number(found.retried)) {
    notify(`${found.more ? "No job can be retried now: the queue is full or busy." : "There is no job to retry."}${skipped}`);
    return;
  }
  const most = h("input", { type: "number", min: 1, max: 2 ** 32 - 1, placeholder: "all" });
  const text = `${jobs(found.retried)} can be given to workers again.${found.more ? " More dead letters follow them." : ""}${skipped}`;

  async function retry(_, once) {
    const planned = await call("RetryJobs", { queue, below: found.below, max_jobs: Number(most.value), validate_only: true });
    const wanted = Number(planned.retried);
    if (!wanted) throw new Error(planned.more ? "No job can be retried now: the queue is full or busy." : "These jobs have been retried or dropped meanwhile.");
    const request = { queue, below: planned.below, max_jobs: wanted };
    const answer = await once(() => change("RetryJobs", request), () => retriedOf(request));
    // Without `more`, what is missing from the answer was retried by a request whose answer was lost.
    const retried = answer.more ? `${count(answer.retried)} of ${jobs(wanted)}` : jobs(wanted);
    notify(`${retried} retried.${answer.more || planned.more || found.more ? " More dead letters are left." : ""}`);
    await done();
    return true;
  }

  ask(`Retry jobs of ${queue}?`, [h("p", {}, text), field("At most", most, "Try a few first, to see whether they succeed now.")], "Retry", retry);
}

/** Return what a retry has done, as its response would, by counting what is left of its dead letters. Null: nothing. */
async function retriedOf(request) {
  const left = await unless("UNKNOWN_QUEUE", call("RetryJobs", { ...request, validate_only: true }));
  if (!left) throw gone("queue", request.queue);
  if (left.more) throw new CallError(0, "OUTCOME_UNKNOWN", "The dead letters cannot be counted while the queue is full or busy.");
  const retried = request.max_jobs - Number(left.retried);
  return retried > 0 ? { retried, more: Number(left.retried) > 0 } : null;
}

/** Drop the jobs that wait now. Those that are written while the dialog is open stay. */
export async function purgeQueue(queue, done) {
  const found = await counted(async () => {
    const { summary } = await call("DescribeQueue", { queue });
    // The first answer counts all topics, but names only those that the user may see.
    const { below } = await call("PurgeQueue", { queue, validate_only: true });
    if (!below.length) return { purged: 0 };
    return { ...(await call("PurgeQueue", { queue, below, validate_only: true })), id: summary.queue_id };
  });
  if (!found) return;
  if (!Number(found.purged)) {
    notify("No job is waiting.");
    return;
  }
  const typed = typedName(queue, "purge");
  const request = { queue, below: found.below };
  const text = `This drops ${plural(Number(found.purged), "waiting job")}. Dead letters stay. Taken jobs may still be settled, but do not come again. The records stay, unless their topic has finished_retention_ms or a default retention.`;

  /** Return how many jobs all purges of this queue have dropped. */
  async function purgedSoFar() {
    const answer = await unless("UNKNOWN_QUEUE", call("DescribeQueue", { queue }));
    if (answer?.summary.queue_id !== found.id) throw gone("queue", queue);
    return Number(answer.summary.counts.purged);
  }

  async function purge(_, once) {
    typed.check();
    const before = await purgedSoFar();
    const send = async () => {
      const earlier = Math.max(0, (await purgedSoFar()) - before); // by a request whose answer was lost
      return { purged: earlier + Number((await change("PurgeQueue", request)).purged) };
    };
    const findOut = async () => {
      const purged = (await purgedSoFar()) - before;
      if (purged <= 0 || Number((await call("PurgeQueue", { ...request, validate_only: true })).purged)) return null;
      return { purged };
    };
    notify(`${jobs((await once(send, findOut)).purged)} purged.`);
    await done();
    return true;
  }

  ask(`Purge queue ${queue}?`, [h("p", {}, text), typed.field], "Purge", purge, { danger: true });
}

/** Delete the queue that has this name now, and not one that a worker creates after it. */
export async function removeQueue(queue) {
  const id = await counted(async () => {
    const found = await idOf(queue);
    if (found === undefined) throw gone("queue", queue);
    return found;
  }, "Looking for the queue…");
  if (id === null) return;
  const open = onThisPage(go);
  const force = check("Delete it even if it has workers, leases or unwritten dead letters");
  const text = "The queue forgets which jobs are settled, and its dead letters cannot be retried any more. Its default dead-letter topics are deleted. Its other topics stay, but a topic with finished_retention_ms or a default retention no longer keeps records for it. A worker that calls again recreates it, with the default settings.";
  const { form } = confirmDelete("queue", queue, text, async (once) => {
    const request = { queue, force: force.querySelector("input").checked };
    const send = async () => {
      if ((await idOf(queue)) !== id) throw gone("queue", queue);
      return change("DeleteQueue", request);
    };
    const findOut = async () => {
      const now = await idOf(queue);
      return now !== id && { isBack: now !== undefined };
    };
    const { isBack } = await once(send, findOut);
    notify(`Queue ${queue} is deleted.${isBack ? " A new one has its name already." : ""}`);
    open(["queues"]);
  });
  form.querySelector(".problem").before(force);
}

/** Return the id of a queue, or undefined if there is none. The list has it even if its coordinator is down. */
const idOf = async (queue) => (await all("ListQueues", "queues")).find((one) => one.queue === queue)?.queue_id;

/** Return what a change would do. Return null if that is refused, or the user has gone on to something else. */
async function counted(work, notice = "Counting the jobs…") {
  const page = location.hash;
  notify(notice);
  try {
    const found = await work();
    fill(document.getElementById("notice"));
    return location.hash === page && !document.querySelector("dialog[open]") ? found : null;
  } catch (error) {
    notify(error.message, true);
    return null;
  }
}
