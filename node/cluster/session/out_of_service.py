"""Tells a node that has stopped serving for a moment from one that is out of service (rule 71). Pure.

During an election or a restart, a call does best to wait where it is. At a node that stays without a session it would
wait in vain, while other nodes could serve it. Rule numbers refer to docs/replication-rules.md.
"""


class OutOfServiceDetector:
    """Counts the ticks for which a node has served nobody.

    Ticks are counted rather than time, since a process that has stood still has had no chance to renew its session.
    """

    def __init__(self, patience_ticks: int) -> None:
        self._patience_ticks = patience_ticks
        self._ticks = 0

    def observe(self, *, is_serving: bool) -> None:
        """Call this at each tick, and when the node begins to serve."""
        self._ticks = 0 if is_serving else self._ticks + 1

    def is_out_of_service(self) -> bool:
        """Return whether the node should refuse at once what would wait for another node."""
        return self._ticks > self._patience_ticks
