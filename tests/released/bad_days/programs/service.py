# releases: 6604ffb
"""A service of which any number of instances run, and which a deploy stops with SIGTERM."""

import signal

from shop import BOOTSTRAP, GROUP, TOPIC, save

from penstock.client import Retry
from penstock.client.blocking import Consumer

with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC]) as consumer:
    signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
    consumer.process(lambda record: save(record.value), on_failure=Retry(attempts=3))
