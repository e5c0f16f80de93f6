// The programs with KafkaJS. __init__.py beside this file has the commands and events.
//
// Each send names one partition: with several, KafkaJS may leave out those whose leader moves, with Kafka too.
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { Kafka, PartitionAssigners, logLevel } = require("kafkajs");

const PARTITIONS = 3;
const PAUSE_MS = 500;

class Job {
  constructor(who, settings) {
    Object.assign(this, settings, { who, next: 0, isStopped: false });
    this.stopped = new Promise((resolve) => (this.stop = () => resolve((this.isStopped = true))));
    const logCreator = () => ({ label, log }) => console.error(who, label, JSON.stringify(log).slice(0, 500));
    this.kafka = new Kafka({ brokers: process.argv[2].split(","), logLevel: logLevel.WARN, logCreator });
  }

  isStoppedWithin = (ms) => Promise.race([this.stopped, sleep(ms, false)]);
  value = (text, commits = true) => `${this.who}/${commits ? "" : "aborted-"}${text}`;
  say = (kind, fields) => console.log(JSON.stringify({ who: this.who, kind, ...fields }));

  record(partition, { key, value }) {
    this.say("record", { partition, key: key?.toString("latin1") ?? null, value: value?.toString("latin1") ?? null });
  }

  error(call, error) {
    let cause = error;
    while (cause.cause) cause = cause.cause;
    const code = Number.isInteger(cause.code) ? Math.max(cause.code, 0) : 0;
    this.say("error", { call, error: cause.name, code, text: `${error.message} ${cause.message}` });
  }
}

// Connects a producer, consumer or admin for the time of `work`. It does not wait for the end of a failed one.
async function using(client, work) {
  try {
    await client.connect();
    await work(client);
  } catch (error) {
    client.disconnect().catch(() => {});
    throw error;
  }
  await client.disconnect();
}

// Runs a consumer until `done`, or until a crash from which KafkaJS does not recover by itself.
function run(job, settings, handlers, done = job.stopped) {
  return using(job.kafka.consumer(settings), async (consumer) => {
    const crashed = new Promise((resolve) =>
      consumer.on(consumer.events.CRASH, ({ payload: { error, restart } }) =>
        restart ? job.error("poll", error) : resolve(error)));
    await consumer.subscribe({ topic: job.topic, fromBeginning: true });
    await consumer.run(handlers(consumer));
    const error = await Promise.race([crashed, done]);
    if (error instanceof Error) throw error;
  });
}

const produce = (job) => using(job.kafka.producer(), async (producer) => {
  while (!(await job.isStoppedWithin(PAUSE_MS))) {
    const partition = job.next % PARTITIONS, value = job.value(job.next++);
    job.say("sending", { value });
    await producer.send({ topic: job.topic, messages: [{ partition, value }] })
      .then(() => job.say("acked", { value }), (error) => job.error("send", error));
  }
});

const ownAssigner = (job) => (context) => {
  const usual = PartitionAssigners.roundRobin(context);
  return { ...usual, name: "own", assign: (group) => (job.say("assignor"), usual.assign(group)) };
};

function consume(job) {
  const settings = { groupId: job.group }, handled = {};
  if (job.assignor === "own") settings.partitionAssigners = [ownAssigner(job), PartitionAssigners.roundRobin];
  return run(job, settings, (consumer) => ({
    autoCommit: job.commit === "auto",
    eachBatch: async ({ batch: { topic, partition, messages } }) => {
      for (const message of messages) job.record(partition, message);
      handled[partition] = { topic, partition, offset: `${Number(messages.at(-1).offset) + 1}` };
      if (job.commit === "auto") return;
      const offsets = job.commit === "map" ? Object.values(handled) : [handled[partition]];
      await consumer.commitOffsets(offsets).catch((error) => {
        job.error("commit", error);
        throw error; // only then does KafkaJS look for another coordinator, or join again
      });
    },
  }));
}

const transactional = (job) => job.kafka.producer({ transactionalId: job.id, idempotent: true, maxInFlightRequests: 1 });

const transact = (job) => using(transactional(job), async (producer) => {
  while (!job.isStopped) {
    const commits = job.next % 3 !== 2, name = job.value(job.next++, commits);
    job.say("sending", { value: name });
    const transaction = await producer.transaction();
    for (let partition = 0; partition < PARTITIONS; partition++) {
      await transaction.send({ topic: job.topic, messages: [{ partition, value: `${name}/${partition}` }] });
    }
    job.say("open");
    await job.isStoppedWithin(Number(job.pause));
    await (commits ? transaction.commit() : transaction.abort());
    if (commits) job.say("acked", { value: name });
  }
});

const copy = (job) => using(transactional(job), async (producer) => {
  // The first transaction ends that of a predecessor, before the consumer asks for the group's offsets.
  await (await producer.transaction()).abort();
  let fail, hasFailed = false;
  const failed = new Promise((resolve) => (fail = (error) => ((hasFailed = true), resolve(error))));
  const copyBatch = async ({ topic, partition, messages }) => {
    const offsets = [{ topic, partitions: [{ partition, offset: `${Number(messages.at(-1).offset) + 1}` }] }];
    for (const commits of job.next++ % 2 ? [false, true] : [true]) {
      const transaction = await producer.transaction();
      const copies = messages.map(({ value }) => ({ partition, value: job.value(value, commits) }));
      await transaction.send({ topic: job.to, messages: copies });
      await transaction.sendOffsets({ consumerGroupId: job.group, topics: offsets });
      await (commits ? transaction.commit() : transaction.abort());
    }
    for (const message of messages) job.record(partition, message);
  };
  const eachBatch = async ({ batch }) => hasFailed || copyBatch(batch).catch(fail);
  await run(job, { groupId: job.group }, () => ({ autoCommit: false, eachBatch }), Promise.race([job.stopped, failed]));
});

const search = (job) => using(job.kafka.admin(), async (admin) => {
  while (!(await job.isStoppedWithin(PAUSE_MS))) {
    for (const time of job.times.split(",").map(Number)) {
      const [{ offset }] = await admin.fetchTopicOffsetsByTimestamp(job.topic, time);
      job.say("found", { time, offset: Number(offset) });
    }
  }
});

// KafkaJS reads only in a group. It reports the end of each batch, also of one that has nothing for the program.
function read(job) {
  let finish;
  const finished = new Promise((resolve) => (finish = resolve));
  const settings = { groupId: `${job.who}.${job.next++}`, readUncommitted: job.isolation === "read_uncommitted" };
  return run(job, settings, (consumer) => {
    consumer.on(consumer.events.END_BATCH_PROCESS, ({ payload }) => payload.offsetLag === "0" && finish(job.say("end")));
    return { eachMessage: async ({ partition, message }) => job.record(partition, message) };
  }, Promise.race([job.stopped, finished]));
}

async function supervise(role, job) {
  do {
    try {
      await role(job);
      break;
    } catch (error) {
      job.error("run", error);
    }
  } while (!(await job.isStoppedWithin(PAUSE_MS)));
  job.say("stopped");
}

const roles = { produce, consume, transact, copy, search, read }, jobs = {};
process.on("unhandledRejection", (error) => console.error("unhandled", error)); // one program must not end the others
readline.createInterface({ input: process.stdin }).on("close", () => process.exit(0)).on("line", (line) => {
  const [command, who, role, ...words] = line.split(" ");
  if (command === "stop") return jobs[who].stop();
  jobs[who] = new Job(who, Object.fromEntries(words.map((word) => word.split("="))));
  supervise(roles[role], jobs[who]);
});
