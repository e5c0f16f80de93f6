"""An application that writes to a topic and reads it as a group of two, with the Penstock that is imported.

`python application.py BOOTSTRAP TOPIC` obeys lines of its input. `more`: it answers when it has written and read some
more at full speed, and then writes only a few records a second. `hurry`: the same, but it stays at full speed. `end`:
it stops writing, reads the rest, and says what was acknowledged and what it read, as JSON. It handles no error of its
clients: whichever it gets ends it.
"""

import asyncio
import contextlib
import json
import sys

from penstock.client import Consumer, Producer

IN_FLIGHT = 50
MORE = 200
PAUSE_S = 0.5


class Application:
    """Each value is written once. Records may be read twice, but never another one at the same place."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.written: dict[str, tuple[int, int]] = {}
        self.read: dict[tuple[int, int], str] = {}
        self.is_writing = True
        self.hurries = asyncio.Event()
        self.moved = asyncio.Condition()

    async def write(self, producer: Producer, lane: int) -> None:
        """Write one record after the other. Without a hurry only the first lane writes, with pauses."""
        while self.is_writing:
            value = f"{lane}-{len(self.written)}"
            delivery = await (await producer.send(self.topic, value.encode(), key=value.encode()))
            self.written[value] = (delivery.partition, delivery.offset)
            await self._note()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None if lane else PAUSE_S):
                    await self.hurries.wait()

    async def consume(self, consumer: Consumer) -> None:
        """Read as a member of the group."""
        while True:
            for record in await consumer.poll():
                value = (record.value or b"").decode()
                if self.read.setdefault((record.partition, record.offset), value) != value:
                    raise ValueError(f"another record at {record.partition}:{record.offset}")
            await self._note()

    async def more(self) -> None:
        """Wait until more was written and read."""
        written, read = len(self.written) + MORE, len(self.read) + MORE
        async with self.moved:
            await self.moved.wait_for(lambda: len(self.written) >= written and len(self.read) >= read)

    async def rest(self) -> None:
        """Wait until all that was written is read."""
        async with self.moved:
            await self.moved.wait_for(lambda: self.read.keys() >= set(self.written.values()))

    async def _note(self) -> None:
        async with self.moved:
            self.moved.notify_all()


async def obey(application: Application, writing: list[asyncio.Task[None]]) -> None:
    """Answer the lines of standard input."""
    while (word := (await asyncio.to_thread(sys.stdin.readline)).strip()) in {"more", "hurry"}:
        application.hurries.set()
        await application.more()
        if word == "more":
            application.hurries.clear()
        print("done", flush=True)
    application.is_writing = False
    application.hurries.set()
    await asyncio.gather(*writing)
    await application.rest()
    read = [[*place, value] for place, value in application.read.items()]
    print(json.dumps({"written": application.written, "read": read}), flush=True)


async def main(bootstrap: str, topic: str) -> None:
    """Run until the input says `end`, or a client raises an error."""
    application = Application(topic)
    members = [Consumer(bootstrap, group=topic, topics=[topic]) for _ in range(2)]
    async with Producer(bootstrap, linger_ms=5) as producer, members[0], members[1]:
        writing = [asyncio.create_task(application.write(producer, lane)) for lane in range(IN_FLIGHT)]
        reading = [asyncio.create_task(application.consume(member)) for member in members]
        obeying = asyncio.create_task(obey(application, writing))
        tasks = [obeying, *writing, *reading]
        while not obeying.done():
            for task in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]:
                task.result()  # an error of a client is raised here
                tasks.remove(task)
        for task in reading:
            task.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
