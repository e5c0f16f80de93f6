# releases: 6604ffb
# fails on: bfca847
"""A worker as for SQS: it receives up to 20 jobs, gives each a thread, and ends when a long poll is empty."""

from concurrent.futures import ThreadPoolExecutor, as_completed

from shop import BOOTSTRAP, QUEUE, TOPIC, save

from penstock.client.blocking import Consumer

with Consumer(BOOTSTRAP, queue=QUEUE, topics=[TOPIC]) as consumer, ThreadPoolExecutor(20) as pool:
    while jobs := consumer.poll(20, timeout=10):
        running = {pool.submit(save, job.value): job for job in jobs}
        for future in as_completed(running):
            if future.exception():
                consumer.again(running[future], delay_ms=1_000)
            else:
                consumer.done(running[future])
