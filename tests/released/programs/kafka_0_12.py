# releases: 6604ffb
"""A program of Kafka gives all its topics a setting that had no effect, also the compacted ones."""

import os

from confluent_kafka.admin import AdminClient, NewTopic

admin = AdminClient({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP"]})
topic = NewTopic(f"latest-{os.getpid()}", 1, config={"cleanup.policy": "compact", "remote.storage.enable": "true"})
admin.create_topics([topic])[topic.topic].result()
