"""The checker's facts about the transactions of a chaos run, and what read_committed consumers saw of them."""

from collections import defaultdict
from dataclasses import dataclass, field

from penstock.chaos.checker.writes import NEVER, OK, OPEN


@dataclass(slots=True)
class Transaction:
    """A transaction of one program. Its values have rows in Writes."""

    op: int
    process: int
    rows: range
    outcome: int = OPEN
    """OK if the transaction was committed, and FAIL if it was aborted. Any other value means that it may be either."""
    asked: float = NEVER
    """When the program asked to commit the transaction."""
    is_replaced: bool = False
    """Whether it was committed although another instance had taken over its transactional id before `asked`."""


@dataclass(slots=True)
class Copies:
    """The topics to which consumer groups copy what they read, each record once."""

    groups: dict[str, int] = field(default_factory=dict)
    """The group that writes to a topic."""
    shown: dict[str, dict[int, list[tuple[int, int]]]] = field(default_factory=lambda: defaultdict(dict))
    """The partitions and offsets in the final reading at read_committed, by topic and value."""


@dataclass(slots=True)
class Transactions:
    """All transactions of a history."""

    every: list[Transaction] = field(default_factory=list)
    """All transactions, in the order of invocation."""
    by_row: dict[int, Transaction] = field(default_factory=dict)
    """The transaction of each row in Writes that belongs to one."""
    spots: set[int] = field(default_factory=set)
    """The partitions that were written to in transactions, by their numbers in `Facts.spots`."""
    seen: dict[int, int] = field(default_factory=dict)
    """The first poll at read_committed that returned each value."""
    copies: Copies = field(default_factory=Copies)

    def add(self, transaction: Transaction, spots: set[int]) -> None:
        """Add an invoked transaction."""
        self.every.append(transaction)
        self.by_row |= dict.fromkeys(transaction.rows, transaction)
        self.spots |= spots

    def is_hidden(self, row: int) -> bool:
        """Whether readers of committed records may not get a value, because its transaction may be aborted."""
        transaction = self.by_row.get(row)
        return transaction is not None and transaction.outcome != OK
