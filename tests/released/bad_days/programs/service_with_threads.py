# releases: 6604ffb
# fails on: bfca847
"""A service hands the parts of each record to a pool of threads, and lets the pool finish before it exits."""

import signal
from concurrent.futures import ThreadPoolExecutor

from shop import BOOTSTRAP, GROUP, TOPIC, save

from penstock.client.blocking import Consumer

with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC]) as consumer, ThreadPoolExecutor(4) as pool:
    signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
    consumer.process(lambda record: pool.map(save, record.value.split(b",")))
