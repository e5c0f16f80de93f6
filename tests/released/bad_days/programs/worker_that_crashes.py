# releases: 6604ffb
"""A worker under a supervisor. One of its jobs may use up the memory, so that the system kills it."""

import signal

from shop import BOOTSTRAP, QUEUE, TOPIC, save

from penstock.client.blocking import Consumer

with Consumer(BOOTSTRAP, queue=QUEUE, topics=[TOPIC]) as consumer:
    signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
    consumer.process(lambda job: save(job.value))
