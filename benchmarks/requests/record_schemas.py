"""Measures the CPU time that a leader needs to check a batch, with and without schema validation, by turns.

Start it with `.venv/bin/python -m benchmarks.record_schemas`.
"""

import argparse
import time
from statistics import median

from penstock.client.bench.machine import interpreter
from penstock.node.requests.validation import admit, admit_kafka
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.payload import to_kafka
from penstock.raft.metadata.image import TopicInfo
from penstock.raft.metadata.schemas import SchemaInfo, SchemaRegistryImage, SubjectAndVersion
from penstock.raft.metadata.topic_config import TopicConfig

ROUNDS = 400
SCHEMAS = SchemaRegistryImage(schemas={7: SchemaInfo(7, 1, b"", b"", b"", places=(SubjectAndVersion("t-value", 1),))})
TOPICS = {
    "without": TopicInfo(b"t" * 16, "t", TopicConfig(), ()),
    "with": TopicInfo(b"t" * 16, "t", TopicConfig(value_schema_validation=True), ()),
}


def main() -> None:
    """Print the median time for each kind of batch."""
    argparse.ArgumentParser(description=__doc__).parse_args()
    print(interpreter())
    for count in (1, 600):
        batch = build([NewRecord(b"key", b"\0\0\0\0\x07" + bytes(95), 1_700_000_000_000)] * count)
        payload = batch.SerializeToString()
        kafka = to_kafka(payload, count - 1).run()
        sent = kafka_prefix(0, -1, len(kafka)) + kafka
        for kind, check, data in (("gRPC", admit, payload), ("Kafka", admit_kafka, sent)):
            times: dict[str, list[int]] = {name: [] for name in TOPICS}
            for _ in range(ROUNDS):
                for name, topic in TOPICS.items():
                    start = time.process_time_ns()
                    check(data, topic, 1_700_000_000_000, lambda: SCHEMAS)
                    times[name].append(time.process_time_ns() - start)
            shown = ", ".join(f"{name} {median(values) / 1000:.1f} µs" for name, values in times.items())
            print(f"{kind}, {count} records of 100 B: {shown}")


if __name__ == "__main__":
    main()
