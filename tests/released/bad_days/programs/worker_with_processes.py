# releases: 6604ffb
"""A worker keeps a pool of four forked processes for work that needs the processor."""

import multiprocessing
import signal
from concurrent.futures import ProcessPoolExecutor

from shop import BOOTSTRAP, QUEUE, TOPIC, save

from penstock.client.blocking import Consumer

with (
    ProcessPoolExecutor(4, multiprocessing.get_context("fork")) as pool,
    Consumer(BOOTSTRAP, queue=QUEUE, topics=[TOPIC]) as consumer,
):
    signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
    consumer.process(lambda job: pool.submit(save, job.value).result(), concurrency=4)
