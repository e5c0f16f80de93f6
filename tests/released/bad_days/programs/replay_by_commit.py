# releases: 6604ffb
# fails on: bfca847
"""A script sets its group back by committing offset 0, and then loads the whole topic again."""

import itertools

from shop import BOOTSTRAP, GROUP, TOPIC, save

from penstock.client.blocking import Consumer

with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC], auto_commit=False) as consumer:
    while not consumer.assignment():
        consumer.poll(0, 0.2)
    total = sum(consumer.end_offsets(consumer.assignment()).values())
    consumer.commit(dict.fromkeys(consumer.assignment(), 0))

with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC]) as consumer:
    loaded = itertools.count(1)

    def load(record):
        save(record.value)
        if next(loaded) == total:
            consumer.stop()

    consumer.process(load)
