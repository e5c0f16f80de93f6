# releases: 6604ffb
"""A nightly job leaves the commits to the client, and ends when nothing has come for ten seconds."""

from shop import BOOTSTRAP, GROUP, TOPIC, save

from penstock.client.blocking import Consumer

with Consumer(BOOTSTRAP, group=GROUP, topics=[TOPIC]) as consumer:
    while not consumer.assignment():
        consumer.poll(0, 0.2)
    while records := consumer.poll(max_records=10, timeout=10):
        for record in records:
            save(record.value)
