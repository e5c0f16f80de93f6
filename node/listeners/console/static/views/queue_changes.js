// Retrying, purging and deleting a queue. How many jobs it concerns is shown first.

import { call } from "../lib/api.js";
import { ask, check, confirmDelete, field } from "../lib/dialog.js";
import { fill, h, notify } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { go } from "../lib/route.js";

const jobs = (number) => plural(Number(number), "job");

/** Open the jobs of dead letters again. */
export async function retryJobs(queue, done) {
  const found = await counted(() => call("RetryJobs", { queue, validate_only: true }));
  if (!found) return;
  const skipped = Number(found.skipped) ? ` Skipped: ${jobs(found.skipped)}, retried, dropped or reset already.` : "";
  if (!Number(found.retried)) {
    notify(`${found.more ? "No job can be retried now: the queue is full or busy." : "There is no job to retry."}${skipped}`);
    return;
  }
  const most = h("input", { type: "number", min: 1, max: 2 ** 32 - 1, placeholder: "all" });
  const text = `${found.more ? "At least " : ""}${jobs(found.retried)} can be given to workers again.${skipped}`;
  ask(`Retry jobs of ${queue}?`, [h("p", {}, text), field("At most", most, "Try a few first, to see whether they succeed now.")], "Retry", async () => {
    const answer = await call("RetryJobs", { queue, max_jobs: Number(most.value) });
    notify(`${jobs(answer.retried)} retried.${answer.more ? " More dead letters are left." : ""}`);
    await done();
    return true;
  });
}

/** Drop the jobs that wait now. Those that are written while the dialog is open stay. */
export async function purgeQueue(queue, done) {
  const found = await counted(async () => {
    // The first answer counts all topics, but names only those that the user may see.
    const { below } = await call("PurgeQueue", { queue, validate_only: true });
    if (!below.length) return { purged: 0 };
    return call("PurgeQueue", { queue, below, validate_only: true });
  });
  if (!found) return;
  if (!Number(found.purged)) {
    notify("No job is waiting.");
    return;
  }
  const input = h("input", { autocomplete: "off", spellcheck: "false", required: true });
  const text = `This drops ${plural(Number(found.purged), "waiting job")}. Dead letters stay. Taken jobs may still be settled, but do not come again. The records stay, unless their topic has finished_retention_ms.`;
  const purge = async () => {
    if (input.value !== queue) throw new Error(`This is not “${queue}”.`);
    notify(`${jobs((await call("PurgeQueue", { queue, below: found.below })).purged)} purged.`);
    await done();
    return true;
  };
  ask(`Purge queue ${queue}?`, [h("p", {}, text), field(`Type ${queue} to purge it`, input)], "Purge", purge, { danger: true });
}

export function removeQueue(queue) {
  const force = check("Delete it even if it has workers, leases or unwritten dead letters");
  const text = "The queue forgets which jobs are settled, and its dead letters cannot be retried any more. Its default dead-letter topics are deleted. Its other topics stay, but a topic with finished_retention_ms no longer keeps records for it. A worker that calls again recreates it, with the default settings.";
  const { form } = confirmDelete("queue", queue, text, async () => {
    await call("DeleteQueue", { queue, force: force.querySelector("input").checked });
    notify(`Queue ${queue} is deleted.`);
    go(["queues"]);
  });
  form.querySelector(".problem").before(force);
}

/** Return what a change would do. Return null if that is refused, or the user has gone on to something else. */
async function counted(work) {
  const page = location.hash;
  notify("Counting the jobs…");
  try {
    const found = await work();
    fill(document.getElementById("notice"));
    return location.hash === page && !document.querySelector("dialog[open]") ? found : null;
  } catch (error) {
    notify(error.message, true);
    return null;
  }
}
