# releases: 6604ffb
"""A service commits after each record. If one fails, it seeks back to get it again. SIGTERM raises SystemExit."""

import signal
import sys

from shop import BOOTSTRAP, GROUP, TOPIC, save

from penstock.client import TopicPartition
from penstock.client.blocking import Consumer

signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC], auto_commit=False) as consumer:
    for record in consumer:
        partition = TopicPartition(record.topic, record.partition)
        try:
            save(record.value)
        except ConnectionError:
            consumer.seek(partition, record.offset)
        else:
            consumer.commit_soon({partition: record.offset + 1})
