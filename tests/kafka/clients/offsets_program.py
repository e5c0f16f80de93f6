"""offsets_program.py BOOTSTRAP NAME: writes each line of its input, and commits it as an offset, in one transaction.

NAME is the topic, the group and the transactional id. A process of its own, because nothing interrupts the call.
"""

import sys

from confluent_kafka import Consumer, Producer, TopicPartition

if __name__ == "__main__":
    bootstrap, name = sys.argv[1:]
    settings = {"bootstrap.servers": bootstrap, "log_level": 0}
    consumer = Consumer({**settings, "group.id": name})
    producer = Producer({**settings, "transactional.id": name})
    producer.init_transactions()
    for line in sys.stdin:
        producer.list_topics(name)  # drops the nodes that are gone, as any refresh of the metadata does
        producer.begin_transaction()
        producer.produce(name, line)
        producer.flush()
        producer.send_offsets_to_transaction([TopicPartition(name, 0, int(line))], consumer.consumer_group_metadata())
        producer.commit_transaction()
        print("committed", flush=True)
