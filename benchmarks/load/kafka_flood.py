"""Producers with Kafka's client (librdkafka) at full speed, each in its own process. `overload` runs them.

A process prints "ready", starts to send when it reads a line, and prints what became of its records. It exits when its
input ends.
"""

import asyncio
import json
import os
import sys
import threading
import time
from collections import Counter
from typing import Any, NamedTuple

from confluent_kafka import KafkaError, Message, Producer

RECORD_BYTES = 1024
WAIT_S = 0.1


class Flooded(NamedTuple):
    """What became of the records of all producers."""

    acknowledged: int
    failed: int
    bytes_s: float


async def flood(servers: str, topic: str, producers: int, seconds: float, buffer_bytes: int) -> Flood:
    """Start the processes, and wait until all are ready."""
    pipe = asyncio.subprocess.PIPE
    command = [sys.executable, "-m", __name__, servers, topic, str(seconds), str(buffer_bytes)]
    processes = [await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe) for _ in range(producers)]
    for process in processes:
        await _line(process)
    return Flood(processes)


class Flood:
    """Producers that are ready."""

    def __init__(self, processes: list[asyncio.subprocess.Process]) -> None:
        self._processes = processes

    async def measure(self) -> Flooded:
        """Let the producers send, and wait until all their records are acknowledged or have failed."""
        began = time.monotonic()
        inputs = [process.stdin for process in self._processes if process.stdin is not None]
        for pipe in inputs:
            pipe.write(b"\n")
        counts: Counter[str] = Counter()
        for process in self._processes:
            counts.update(json.loads(await _line(process)))
        seconds = time.monotonic() - began
        for pipe in inputs:
            pipe.close()
        for process in self._processes:
            await process.wait()
        return Flooded(counts["acknowledged"], counts["failed"], counts["acknowledged"] * RECORD_BYTES / seconds)


async def _line(process: asyncio.subprocess.Process) -> bytes:
    line = b"" if process.stdout is None else await process.stdout.readline()
    if not line:
        raise RuntimeError("a producer has failed")
    return line


def _produce(producer: Producer, topic: str, seconds: float) -> Counter[str]:
    counts: Counter[str] = Counter()

    def delivered(error: KafkaError | None, _: Message) -> None:
        counts["acknowledged" if error is None else "failed"] += 1

    value, end = os.urandom(RECORD_BYTES), time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            for _ in range(100):
                producer.produce(topic, value, on_delivery=delivered)
        except BufferError:
            producer.poll(WAIT_S)
        producer.poll(0)
    producer.flush()
    return counts


def _end_with_input() -> None:
    sys.stdin.read()
    os._exit(0)


def main() -> None:
    """Entry point of a producer's process."""
    servers, topic, seconds, buffer_bytes = sys.argv[1:]
    settings: dict[str, Any] = {"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 3}
    producer = Producer(settings | {"queue.buffering.max.kbytes": int(buffer_bytes) >> 10})
    producer.list_topics(topic, timeout=60)
    print("ready", flush=True)
    sys.stdin.readline()
    ending = threading.Thread(target=_end_with_input, daemon=True)
    ending.start()
    print(json.dumps(_produce(producer, topic, float(seconds))), flush=True)
    ending.join()


if __name__ == "__main__":
    main()
