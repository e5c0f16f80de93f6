"""What the programs do, and the files in which they tell it.

A program's arguments are the name's address and its file. It runs four roles, and opens one anew after an error:

| role | does | tells |
| --- | --- | --- |
| `send` | writes `CLIENT-TIME` to `orders`, with idempotence | `acked TOPIC PARTITION OFFSET VALUE` |
| `ship` | writes `CLIENT:ORDER` to `parcels`, exactly once | the same, after the commit |
| `bill` | reads `orders` in a group | `bill ORDER`, before the commit |
| `mail` | works `orders` off in a queue | `mail ORDER`, before it is settled |

Groups, queues and transactional ids are named `ROLE-CLIENT`. Each line begins with its time. Times are nanoseconds of
CLOCK_MONOTONIC. A line on its input ends `send`, and a second one all roles. It ends when it is killed.
"""

import sys
import threading
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

ORDERS, PARCELS = "orders", "parcels"
PARTITIONS = 2
PAUSE_S = 0.2
"""Between two records, or two polls."""
TIMEOUT_MS = 10_000
"""Of sessions, transactions and calls."""
LONG_MS = 900_000
"""Longer than a run."""

Partition = tuple[str, int]


class Ack(NamedTuple):
    """A record that a site has acknowledged. It did so at `time_ns` or earlier."""

    time_ns: int
    partition: Partition
    offset: int
    value: str


class Voice:
    """A program's side: it writes the file, and reads its input."""

    def __init__(self, path: str) -> None:
        self.sends = self.runs = True
        self._file = Path(path).open("ab", buffering=0)  # noqa: SIM115  for the program's life
        threading.Thread(target=self._listen, daemon=True).start()

    def tell(self, *words: object) -> None:
        """Write a line."""
        self._file.write(" ".join(map(str, (time.monotonic_ns(), *words))).replace("\n", " ").encode() + b"\n")

    def _listen(self) -> None:
        sys.stdin.readline()
        self.sends = False
        sys.stdin.readline()
        self.runs = False


class Events:
    """The runner's side: all that the programs have told."""

    def __init__(self, folder: Path) -> None:
        self.acks: list[Ack] = []
        self.handled: dict[str, set[str]] = defaultdict(set)
        """The orders, by `ROLE-CLIENT`."""
        self.ended: set[str] = set()
        self._folder = folder
        self._read: dict[Path, int] = defaultdict(int)

    def path(self, client: str) -> Path:
        """Return the file of a client's program."""
        return self._folder / f"{client}.events"

    def read(self) -> None:
        """Take the whole lines that are new."""
        for path in self._folder.glob("*.events"):
            with path.open("rb") as file:
                file.seek(self._read[path])
                lines, end, _ = file.read().rpartition(b"\n")
            self._read[path] += len(lines + end)
            for line in lines.decode().splitlines():
                self._take(path.stem, line.split())

    def _take(self, client: str, words: list[str]) -> None:
        match words:
            case [time_ns, "acked", topic, partition, offset, value]:
                self.acks.append(Ack(int(time_ns), (topic, int(partition)), int(offset), value))
                if topic == PARCELS:
                    self.handled[f"ship-{client}"].add(value.partition(":")[2])
            case [_, "bill" | "mail" as role, order]:
                self.handled[f"{role}-{client}"].add(order)
            case [_, "ended", role]:
                self.ended.add(f"{role}-{client}")


def new_order(sender: str) -> str:
    """Return a value that no other record has."""
    return f"{sender}-{time.monotonic_ns()}"


def senders_since(orders: set[str], time_ns: int) -> set[str]:
    """Return who has sent any of these orders after this time."""
    return {sender for sender, _, sent in (one.rpartition("-") for one in orders) if int(sent) > time_ns}
