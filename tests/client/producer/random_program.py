"""Uses producers at random, and ends in a random way: BOOTSTRAP FIRST_SEED SEEDS. See `test_random.py`.

Each seed is an episode in a process of its own, and writes to the topic of that name. It chooses the settings and the
calls, but timing is real. A line of output is a JSON list: the seed, what has happened, and its details.
"""

import asyncio
import gc
import itertools
import json
import os
import random
import signal
import sys
import threading
from contextlib import suppress

from penstock.client import BufferFullError, OutcomeUnknownError, PenstockError, Producer, blocking
from penstock.client.producer import lifecycle
from tests.client.conftest import is_ours

KINDS = ("asyncio", "threads", "transactions", "blocking transactions")
ENDS = ("close", "exit", "signal", "return", "hasty close", "interrupt", "exception")
"""With the KINDS, each pair comes up once in 28 seeds."""
PATIENT_ENDS = tuple(end for end in ENDS if end != "hasty close")
"""These wait for all records."""
HANG_S = 120


class Episode:
    def __init__(self, bootstrap, seed):
        self.bootstrap, self.seed, self.rng = bootstrap, seed, random.Random(seed)
        self.kind, self.end = KINDS[seed % len(KINDS)], ENDS[seed % len(ENDS)]
        self.topic, self.numbers = str(seed), itertools.count()
        self.taken, self.settled = [], set()
        self.settings = {
            "linger_ms": self.rng.choice([0, 5, 50]),
            "batch_bytes": self.rng.choice([200, 16_384]),
            "buffer_bytes": self.rng.choice([8_000, 1 << 20]),
            "max_in_flight": self.rng.choice([1, 5]),
            "transactional_id": self.topic if "transactions" in self.kind else None,
        }

    def say(self, *words):
        os.write(1, json.dumps([self.seed, *words]).encode() + b"\n")

    def check_settled(self, numbers, after):
        if left := set(numbers) - self.settled:
            self.say("problem", f"{len(left)} records had no result after {after}")

    def send(self, rng, sender, name):
        """Offer a record. Raises BufferFullError and the refusal of a producer that is closed."""
        number, raises = next(self.numbers), rng.random() < 0.03 and "transactions" not in self.kind

        def on_delivery(delivery, error):
            self.settled.add(number)
            outcome = "unknown" if isinstance(error, OutcomeUnknownError) else "failed" if error else delivery.offset
            self.say("result", number, outcome)
            if raises:
                raise asyncio.CancelledError

        headers = [("number", b"%d" % number)]
        value = b"%d " % number + bytes(rng.choice([0, 0, 1000]))
        sender.send_nowait(self.topic, value, headers=headers, on_delivery=on_delivery)
        headers.clear()
        self.taken.append(number)
        self.say("taken", number, name)

    # -- asyncio

    async def write(self, rng, sender, name):
        for _ in range(rng.randrange(5, 40)):
            if (chance := rng.random()) < 0.85:
                try:
                    self.send(rng, sender, name)
                except BufferFullError:
                    await sender.wait_for_room()
            elif chance < 0.9:
                before = list(self.taken)
                await sender.flush()
                self.check_settled(before, "flush")
            else:
                await turns(rng)

    async def work(self, rng, producer, name):
        with suppress(PenstockError):
            if self.kind == "asyncio":
                await self.write(rng, producer, name)
                return
            for number in range(3):
                with suppress(LookupError):
                    async with producer.transaction() as tx:
                        await self.write(rng, tx, number)
                        self.decide(rng, number)
                    self.say("committed", number)

    def decide(self, rng, transaction):
        if rng.random() < 0.3:
            raise LookupError
        self.say("committing", transaction)

    async def main(self):
        rng, producer = self.rng, Producer(self.bootstrap, **self.settings)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, sys.exit)
        await producer.open()
        self.workers = [
            asyncio.create_task(self.work(random.Random(rng.random()), producer, name))
            for name in range(rng.randint(1, 3) if self.kind == "asyncio" else 1)
        ]
        await asyncio.wait(self.workers, timeout=rng.choice([0, 0.02, 0.1, None]))
        if rng.random() < 0.3:
            rng.choice(self.workers).cancel()
        if self.end != "return":
            with suppress(LookupError):
                async with producer:
                    await self.end_async(producer)
            self.check_settled(self.taken, "close")
            await asyncio.wait(self.workers)
            if left := [task for task in asyncio.all_tasks() if is_ours(task)]:
                self.say("problem", f"tasks were left behind: {left}")

    async def end_async(self, producer):
        rng = self.rng
        if self.end == "exception":
            raise LookupError
        if self.end == "hasty close":
            await producer.close(rng.choice([0, 0.002]))
        elif self.end == "exit":
            asyncio.get_running_loop().call_soon(sys.exit)  # in the middle of the close
        elif self.end == "signal":
            signal.raise_signal(signal.SIGTERM)
            await asyncio.Event().wait()
        else:
            closing = asyncio.create_task(producer.close())
            await turns(rng)
            if self.end == "interrupt":
                closing.cancel()
            for task in filter(is_ours, asyncio.all_tasks() - {closing}) if rng.random() < 0.5 else ():
                task.cancel()
            await asyncio.wait([closing])

    # -- threads

    def write_blocking(self, rng, sender, name):
        for _ in range(rng.randrange(5, 40)):
            if rng.random() < 0.93:
                self.send(rng, sender, name)
            else:
                before = list(self.taken)
                sender.flush()
                self.check_settled(before, "flush")

    def work_blocking(self, rng, producer, name):
        with suppress(PenstockError):
            if self.kind == "threads":
                self.write_blocking(rng, producer, name)
                return
            for number in range(3):
                with suppress(LookupError):
                    with producer.transaction() as tx:
                        self.write_blocking(rng, tx, number)
                        self.decide(rng, number)
                    self.say("committed", number)

    def main_blocking(self):
        rng, producer = self.rng, blocking.Producer(self.bootstrap, **self.settings)
        producer.open()
        if self.kind == "threads" and self.end in ("signal", "interrupt", "return"):
            producer.wait_for_room()  # a start is not safe against signals
        threads = [
            threading.Thread(target=self.work_blocking, args=(random.Random(rng.random()), producer, name))
            for name in range(rng.randint(1, 3) if self.kind == "threads" else 1)
        ]
        for thread in threads:
            thread.start()
        threads[0].join(rng.choice([0, 0.02, 0.1, None]))
        if self.end == "return":
            return
        with suppress(LookupError), producer:
            self.end_blocking(producer)
        for thread in threads:
            thread.join()
        self.check_settled(self.taken, "close")
        if any(thread.name == "penstock-client" for thread in threading.enumerate()):
            self.say("problem", "the background thread is left running")

    def end_blocking(self, producer):
        if self.end == "exception":
            raise LookupError
        if self.end == "exit":
            sys.exit()
        if self.end == "hasty close":
            producer.close(self.rng.choice([0, 0.002]))
        elif self.end == "close":
            (other := threading.Thread(target=producer.close)).start()
            producer.close()
            other.join()
        else:  # the signal comes in a call or in the close
            handler = signal.default_int_handler if self.end == "interrupt" else lambda *_: sys.exit()
            signal.signal(signal.SIGVTALRM, handler)
            signal.setitimer(signal.ITIMER_VIRTUAL, self.rng.uniform(0.001, 0.01))
            try:
                if self.kind == "threads":
                    self.work_blocking(self.rng, producer, "main")
                producer.close()
            finally:
                signal.signal(signal.SIGVTALRM, lambda *_: None)
                signal.setitimer(signal.ITIMER_VIRTUAL, 0)

    def play(self):
        signal.alarm(HANG_S)
        with suppress(KeyboardInterrupt):
            if self.kind in ("asyncio", "transactions"):
                asyncio.run(self.main())
            else:
                self.main_blocking()


async def turns(rng):
    for _ in range(rng.choice([1, 2, 3, 5, 20])):
        await asyncio.sleep(0)


if __name__ == "__main__":
    lifecycle.SILENCE_S = 30  # a busy machine may take longer to connect and deliver
    gc.freeze()  # the children end sooner
    for seed in range(int(sys.argv[2]), int(sys.argv[2]) + int(sys.argv[3])):
        episode = Episode(sys.argv[1], seed)
        if (pid := os.fork()) == 0:  # this saves the imports, and the child still ends as a program does
            episode.play()
            break
        if status := os.waitpid(pid, 0)[1]:
            episode.say("problem", f"it has ended with status {status}")
