"""Reads the transactions in a chaos run's history into `Facts`, and the records that consumer groups copied in them."""

from typing import Any

from penstock.chaos.checker.atomic import Transaction
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.ingest_writes import WritesReader
from penstock.chaos.checker.malformed import Malformed, moment, natural
from penstock.chaos.checker.writes import FAIL, INFO, OK, ONCE, SURVIVES
from penstock.chaos.history import Entry


class TransactionsReader:
    """Handles the history's `transaction` lines. `writes` adds each record of a transaction as an ordinary write."""

    def __init__(self, facts: Facts, writes: WritesReader) -> None:
        self._facts = facts
        self._writes = writes
        self._under_way: dict[int, Transaction] = {}
        """The transactions in progress, by op."""
        self.handlers = {"transaction": self.transaction}

    def transaction(self, entry: Entry) -> None:
        """Handle a transaction."""
        kind, op = entry["type"], entry["op"]
        self._facts.counts["transaction"][kind] += 1
        if kind == "invoke":
            if op in self._under_way:
                raise Malformed(f"op {op} is invoked twice")
            self._under_way[op] = self._begin(entry)
            return
        transaction = self._under_way.pop(op, None)
        if transaction is None:
            raise Malformed(f"op {op} is not a transaction in progress")
        if "asked" in entry:
            transaction.asked = moment(entry, "asked")  # when the program asked to commit
        if kind == "ok":
            self._succeed(transaction, entry)
            return
        transaction.outcome = FAIL if kind == "fail" else INFO
        # Readers at read_uncommitted may get even aborted records, so each write's outcome is unknown.
        for row in transaction.rows:
            self._facts.writes.end(row, INFO, entry["time"])

    def _begin(self, entry: Entry) -> Transaction:
        if not entry["writes"]:
            raise Malformed("a transaction without values")
        # Transactional writes have acks=all (SURVIVES) and are idempotent (ONCE).
        rows = [
            self._writes.add({**entry, "topic": topic, "partition": partition}, value, SURVIVES | ONCE)
            for topic, partition, value in entry["writes"]
        ]
        process = self._facts.processes.number(entry["process"])
        transaction = Transaction(entry["op"], process, range(rows[0], rows[-1] + 1))
        partition_numbers = {self._facts.writes.spots[row] for row in rows}
        self._facts.transactions.add(transaction, partition_numbers)
        return transaction

    def _succeed(self, transaction: Transaction, entry: Entry) -> None:
        # "replaced" means that another producer had taken over the transactional id before the commit.
        transaction.outcome, transaction.is_replaced = OK, bool(entry.get("replaced"))
        if not len(entry["offsets"]) == len(entry["leader_epochs"]) == len(transaction.rows):
            raise Malformed(f"the transaction has {len(transaction.rows)} values, and {entry['offsets']} as offsets")
        for row, offset, epoch in zip(transaction.rows, entry["offsets"], entry["leader_epochs"], strict=True):
            self._facts.writes.succeed(row, natural({"offset": offset}, "offset"), epoch, entry["time"])


def note_copies(facts: Facts, read: dict[str, Any]) -> None:
    """Note where each record is in the output topic of a copying group, from the run's last read at read_committed."""
    locations = facts.transactions.copies.shown[read["topic"]]
    for offset, value, _ in read["records"]:
        locations.setdefault(value, []).append((read["partition"], offset))
