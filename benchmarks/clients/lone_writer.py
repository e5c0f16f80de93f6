"""The client process of benchmarks.lone_writes. It imports only Penstock, so that any checkout's Python can run it.

Its arguments are the bootstrap address, the topic, and "blocking" or "asyncio". For each line of the form
`COUNT PAUSE_S` it makes so many writes, and answers with the seconds of CPU for one, and the median of their durations.
"""

import asyncio
import statistics
import sys
import time
from collections.abc import Sequence

from penstock.client import Producer, blocking

VALUE = bytes(100)


def report(began_cpu_s: float, durations_s: Sequence[float]) -> None:
    """Answer an order."""
    print((time.process_time() - began_cpu_s) / len(durations_s), statistics.median(durations_s), flush=True)


def write_blocking(bootstrap: str, topic: str) -> None:
    """Serve the orders with the blocking producer."""
    with blocking.Producer(bootstrap) as producer:
        for order in sys.stdin:
            count, pause_s = map(float, order.split())
            cpu_s, durations_s = time.process_time(), []
            for _ in range(int(count)):
                began_s = time.perf_counter()
                producer.send_and_wait(topic, VALUE)
                durations_s.append(time.perf_counter() - began_s)
                if pause_s:
                    time.sleep(pause_s)
            report(cpu_s, durations_s)


async def write_asyncio(bootstrap: str, topic: str) -> None:
    """Serve the orders with the asyncio producer."""
    async with Producer(bootstrap) as producer:
        while order := await asyncio.to_thread(sys.stdin.readline):
            count, pause_s = map(float, order.split())
            cpu_s, durations_s = time.process_time(), []
            for _ in range(int(count)):
                began_s = time.perf_counter()
                await producer.send_and_wait(topic, VALUE)
                durations_s.append(time.perf_counter() - began_s)
                if pause_s:
                    await asyncio.sleep(pause_s)
            report(cpu_s, durations_s)


if __name__ == "__main__":
    if sys.argv[3] == "blocking":
        write_blocking(sys.argv[1], sys.argv[2])
    else:
        asyncio.run(write_asyncio(sys.argv[1], sys.argv[2]))
