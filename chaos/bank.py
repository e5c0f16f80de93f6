"""The application of the scenarios with backups: its topics and programs, and the transfer that an order means. Pure.

Each program reads all of `orders`. A teller books each order exactly once on accounts of its own: one transaction has
a debit and a credit in two partitions of `entries`, both new balances, and the order's offset. The plain group and the
queue write one entry for each order, at least once. All share their topics, so an open transaction holds up the others'
records.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

ENTRIES, BALANCES = "entries", "balances"
ARCHIVE = "archive"
"""A compacted topic that never changes. A throttled backup spends seconds on it, in which `balances` is compacted."""
RESIDENT = "resident"
"""A topic that a cluster has before a restore."""
PARTITIONS = 2
"""How many partitions `orders`, `entries` and `balances` have."""
OWN_TELLERS, KAFKA_TELLER = ("teller-1", "teller-2"), "teller-librdkafka"
TELLERS = (*OWN_TELLERS, KAFKA_TELLER)
GROUP, QUEUE = "plain-group", "queue"
PROGRAMS = (*TELLERS, GROUP, QUEUE)
ACCOUNTS = 8
ABORTED = "aborted"
"""The key of entries that only aborted transactions have."""
ABORT_SHARE = 0.1
OPEN_S = (0.0,) * 12 + (0.1, 0.1, 0.3, 1.5)
"""How long a transaction stays open after its writes. One of these is drawn."""


class Balance(NamedTuple):
    """The state of an account."""

    cents: int = 0
    transfers: int = 0
    """How many transfers have changed it."""

    def encode(self) -> bytes:
        """Return it as the value of a record."""
        return b"%d %d" % self

    @classmethod
    def decode(cls, value: bytes | None) -> Balance:
        """Parse the value of a record."""
        return cls(*map(int, (value or b"").split()))


class Write(NamedTuple):
    """A record to write."""

    topic: str
    partition: int
    key: str
    value: bytes


ABORTED_WRITE = Write(ENTRIES, 0, ABORTED, b"0")


def accounts(teller: str) -> list[str]:
    """Return the keys of a teller's accounts."""
    return [f"{teller}/{number}" for number in range(ACCOUNTS)]


def entry_keys(program: str) -> tuple[str, ...]:
    """Return the keys of the entries that a program writes for each order."""
    return (f"{program}/debit", f"{program}/credit") if program in TELLERS else (program,)


def book(teller: str, balances: Mapping[str, Balance], orders: Iterable[int]) -> dict[str, Balance]:
    """Return the new balances of the accounts that these orders change. A missing account counts as empty."""
    changed: dict[str, Balance] = {}
    keys = accounts(teller)
    for order in orders:
        payer, cents = order % ACCOUNTS, 1 + order % 97
        payee = (payer + 1 + order % (ACCOUNTS - 1)) % ACCOUNTS
        for key, amount in ((keys[payer], -cents), (keys[payee], cents)):
            before = changed.get(key, balances.get(key, Balance()))
            changed[key] = Balance(before.cents + amount, before.transfers + 1)
    return changed


def writes(program: str, orders: Iterable[int], changed: Mapping[str, Balance]) -> list[Write]:
    """Return the entries of these orders, and the records of these balances."""
    keys = list(enumerate(entry_keys(program)))
    entries = [Write(ENTRIES, (order + at) % PARTITIONS, key, b"%d" % order) for order in orders for at, key in keys]
    return entries + [
        Write(BALANCES, accounts(program).index(key) % PARTITIONS, key, one.encode()) for key, one in changed.items()
    ]
