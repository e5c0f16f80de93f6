// Publishes an order, then reads what the group "billing" has not read yet.
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const services = ["penstock/v1/producer_service.proto", "penstock/v1/consumer_service.proto"];
const definitions = loadSync(services, { includeDirs: ["../../../proto"], defaults: true, longs: Number });
const { ProducerService, ConsumerService } = grpc.loadPackageDefinition(definitions).penstock.v1;

const { PENSTOCK_BOOTSTRAP, PENSTOCK_TLS_CA, PENSTOCK_TLS_CERTIFICATE, PENSTOCK_TLS_KEY, PENSTOCK_TOKEN } = process.env;
const files = [PENSTOCK_TLS_CA, PENSTOCK_TLS_KEY, PENSTOCK_TLS_CERTIFICATE];
const tls = grpc.credentials.createSsl(...files.map((file) => readFileSync(file)));
const login = new grpc.Metadata();
login.set("authorization", `Bearer ${PENSTOCK_TOKEN}`);

// A call may end with these codes while a node or a proxy restarts.
const passing = [
  "UNAVAILABLE", "UNKNOWN", "INTERNAL", "CANCELLED", "UNIMPLEMENTED",
  "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION",
];

// Each client has a connection of its own. In a proxy, answers could otherwise wait behind unread records.
const connect = (Service) => new Service(PENSTOCK_BOOTSTRAP, tls, { "grpc.use_local_subchannel_pool": 1 });
const [producer, subscriber, acknowledger] = [ProducerService, ConsumerService, ConsumerService].map(connect);
const call = (client, method, request) => promisify(client[method]).call(client, request, login, { deadline: Date.now() + 30_000 });

// With the same request id, the order is written once, however often it is sent.
const order = { topic: "orders", records: [{ keyText: "ada", valueText: "12 pears" }], requestId: randomUUID() };
await repeat(() => call(producer, "publish", order));

// Unacknowledged records are delivered again, so remember the next offset of each partition.
const nextOffsets = new Map();
await repeat(async () => {
  const request = { topics: ["orders"], group: "billing", text: true, untilEnd: true, keepaliveInterval: { seconds: 10 } };
  for await (const { records, position } of subscribe(request)) {
    for (const { partition, offset, keyText, valueText } of records) {
      if (offset < (nextOffsets.get(partition) ?? 0)) continue;
      console.log(keyText, valueText);
      nextOffsets.set(partition, offset + 1);
    }
    // An empty response only keeps the stream alive.
    if (records.length > 0) await call(acknowledger, "acknowledge", { position });
  }
});

// Yields the responses. Cancels the stream if it is silent for three keepalive intervals, as a frozen node's is.
async function* subscribe(request) {
  const stream = subscriber.subscribe(request, login);
  const watch = () => setTimeout(() => stream.cancel(), 3 * request.keepaliveInterval.seconds * 1000);
  let silence = watch();
  try {
    for await (const response of stream) {
      clearTimeout(silence);
      yield response;
      silence = watch();
    }
  } finally {
    clearTimeout(silence);
    stream.cancel();
  }
}

// Tries until it succeeds, or fails for a reason that will not pass.
async function repeat(work) {
  for (;;) {
    try {
      return await work();
    } catch (error) {
      if (!passing.includes(grpc.status[error.code])) throw error;
      console.error("trying again:", error.message);
      await sleep(1000);
    }
  }
}
