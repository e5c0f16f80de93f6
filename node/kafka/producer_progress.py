"""Remembers which transaction a producer has reached on a connection, to show that a request is not late (rule 45).

A producer without KIP-890 sends one `client_key` in all its transactions. But a connection keeps the order: what comes
after an EndTxn on it was sent for a later transaction. So a request there is not late while the transaction that has
followed this EndTxn is the present one. That holds whichever nodes have coordinated or led meanwhile.

A connection remembers one producer. If several share it, the others are checked as if it had carried nothing.
Loop thread only. Rule numbers refer to docs/internals/replication-rules.md.
"""

from typing import NamedTuple

from penstock.node.kafka.api import ConnectionState, StateKey
from penstock.node.partitions.transaction_ports import TransactionKey


class ProducerProgress(NamedTuple):
    """What one connection shows of a producer that keeps its epoch."""

    client_key: TransactionKey
    begun: TransactionKey
    """No later request on the connection belongs to a transaction before this one. At first it is `client_key`."""
    added: TransactionKey | None = None
    """The transaction in which the connection's last AddPartitionsToTxn or AddOffsetsToTxn was granted."""

    def may_end(self, present: TransactionKey, *, committed: bool) -> bool:
        """Return whether an EndTxn on the connection cannot be that of a transaction before `present`.

        A producer commits only when its additions are answered, so an addition before a commit was not late. It may
        abort without waiting for them.
        """
        return present == self.begun or (committed and present == self.added)


_PROGRESS = StateKey[ProducerProgress]()


def progress_on(connection: ConnectionState, client_key: TransactionKey) -> ProducerProgress:
    """Return what the connection shows of a producer."""
    progress = connection.state.get(_PROGRESS)
    if progress is None or progress.client_key != client_key:
        return ProducerProgress(client_key, client_key)
    return progress


def note_addition(connection: ConnectionState, client_key: TransactionKey, present: TransactionKey) -> None:
    """Note that an AddPartitionsToTxn or AddOffsetsToTxn was granted."""
    connection.state[_PROGRESS] = progress_on(connection, client_key)._replace(added=present)


def note_end(connection: ConnectionState, client_key: TransactionKey, following: TransactionKey) -> None:
    """Note that an EndTxn has succeeded."""
    connection.state[_PROGRESS] = ProducerProgress(client_key, following)
