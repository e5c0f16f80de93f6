"""Builds histories of one queue by hand. The job at offset N of t-0 has the value 100 + N."""

from typing import NamedTuple

from tests.chaos.checker.build import Book

LEASE_S, MAX_DELIVERIES = 10, 3


class Taken(NamedTuple):
    worker: str
    name: list


class QueueBook(Book):
    def __init__(self, folder, *, ordered=False, queue="q"):
        super().__init__(folder)
        self.count = self._takes = 0
        self._queue = queue
        settings = {"lease_s": LEASE_S, "max_deliveries": MAX_DELIVERIES, "ordered": ordered}
        self.recorder.read("c1/pool1.0", "queue", 0, queue=queue, topics=["t"], dead_letter_topic="dead", **settings)

    def jobs(self, count, **fields):
        for _ in range(count):
            self.send(100 + self.count, self.count, **fields)
            self.count += 1

    def take(self, worker, offset, *, at, number=1, kafka=False, **more):
        """`more`: began, waited_s, value."""
        self._takes += 1
        job = ["t", 0, offset, more.get("value", 100 + offset), number]
        fields = {"client": "librdkafka"} if kafka else {"client": "stub", "waited_s": more.get("waited_s", 0)}
        fields |= {"queue": self._queue, "take": self._takes, "at": at, "lease_s": LEASE_S, "jobs": [job]}
        self.recorder.read(worker, "take", more.get("began", at), **fields)
        return Taken(worker, [self._takes, "t", 0, offset])

    def settle(self, taken, action, at, result="ok", **more):
        """Without a result, the worker has died. `more`: delay_s, answered."""
        rows = [[*taken.name, action, more.get("delay_s", 0)]]
        op = self.recorder.invoke(taken.worker, "settle", queue=self._queue, at=at, settlements=rows)
        if result is not None:
            self.recorder.complete(op, taken.worker, "ok", "settle", at=more.get("answered", at), results=[result])

    def judge(self, letters=(), *, drained=True, **counts):
        """End the run. `letters`: offset and attempts of each. The queue's totals are right, unless they are given."""
        dead = len({offset for offset, _ in letters})
        fields = {"ends": [["t", 0, self.count]], "counts": {"done": self.count - dead, "given_up": dead} | counts}
        self.recorder.note("runner", "queue_drained", queue=self._queue, drained=drained, waited_s=60, **fields)
        rows = [[own, "t", 0, offset, 100 + offset, attempts] for own, (offset, attempts) in enumerate(letters)]
        self.recorder.read("c1/pool1.0", "dead_letters", self.now, queue=self._queue, letters=rows)
        self.final([(offset, 100 + offset) for offset in range(self.count)])
        return self.check()
