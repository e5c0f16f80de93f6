"""The programs that use transactions, as docs/protocol.md tells clients to behave.

Each transaction reads one record of the input, writes one to each output, and commits the offset behind it.
"""

from dataclasses import dataclass, field

from penstock.node.partitions.transaction_ports import TransactionKey


@dataclass(eq=False)
class Work:
    """One transaction, as its program sees it."""

    number: int
    program: Program
    identity: TransactionKey
    position: int
    """Of the record that it reads."""
    generation: int
    acked: set[int] = field(default_factory=set)
    """The parts that have been acknowledged."""
    committing: bool | None = None
    """What the program has asked for. It never asks for anything else."""
    told: bool | None = None
    """How it ended, as the program was told."""


@dataclass(eq=False)
class Program:
    """One process. What it has sent may arrive after its successor has begun."""

    place: int
    """Programs with one place come after each other."""
    number: int
    """Later instances have higher ones, over all places."""
    transactional_id: str
    member_id: str = ""
    takeover: int | None = None
    identity: TransactionKey | None = None
    """None: it has not begun, or it was fenced."""
    is_fenced: bool = False
    work: Work | None = None
    position: int | None = None
    """Where it reads on. None: it must ask."""
    is_asking: bool = False

    @property
    def names(self) -> bool:
        """It names its partitions and groups when it ends a transaction, as the Python client does."""
        return self.number % 3 != 0

    @property
    def instance_id(self) -> str:
        """What it names itself when it begins."""
        return f"{self.place}.{self.number}"
