# releases: 6604ffb
# fails on: bfca847
"""A nightly job notes where the partitions end, and stops when it has handled the last record of each."""

import signal

from shop import BOOTSTRAP, GROUP, TOPIC, save

from penstock.client.blocking import Consumer

with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC]) as consumer:
    signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
    while not consumer.assignment():
        consumer.poll(0, 0.2)
    ends = consumer.end_offsets(consumer.assignment())
    last = {(each.partition, end - 1) for each, end in ends.items() if consumer.position(each) < end}

    def handle(record):
        save(record.value)
        last.discard((record.partition, record.offset))
        if not last:
            consumer.stop()

    if last:
        consumer.process(handle)
