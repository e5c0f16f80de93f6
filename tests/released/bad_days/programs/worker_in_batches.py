# releases: 6604ffb
# fails on: bfca847
"""A worker collects 20 jobs, inserts them together and settles them. It ends when a long poll is empty."""

from shop import BOOTSTRAP, QUEUE, TOPIC, save

from penstock.client.blocking import Consumer


def insert(jobs):
    save(*(job.value for job in jobs))
    consumer.done(jobs)


with Consumer(BOOTSTRAP, queue=QUEUE, topics=[TOPIC]) as consumer:
    batch = []
    while jobs := consumer.poll(20 - len(batch), timeout=10):
        batch += jobs
        if len(batch) == 20:
            insert(batch)
            batch = []
    if batch:
        insert(batch)
