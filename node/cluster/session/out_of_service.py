"""Tells a node that has stopped serving for a moment from one that is out of service (rule 71). Pure.

During an election or a restart, a call does best to wait where it is. At a node that stays without a session it would
wait in vain, while other nodes could serve it. Rule numbers refer to docs/internals/replication-rules.md.
"""


class OutOfServiceDetector:
    """Counts the ticks for which a node has served nobody.

    Ticks are counted rather than time, since a process that has stood still has had no chance to renew its session.
    """

    def __init__(self, patience_ticks: int, alone_ticks: int) -> None:
        """The first limit counts only the ticks at which a controller is known, so that other nodes can serve."""
        self._patience_ticks, self._alone_ticks = patience_ticks, alone_ticks
        self._ticks = self._ticks_with_controller = 0

    def observe(self, *, is_serving: bool, knows_controller: bool) -> None:
        """Call this at each tick, and when the node begins to serve."""
        self._ticks = 0 if is_serving else self._ticks + 1
        self._ticks_with_controller = 0 if is_serving else self._ticks_with_controller + knows_controller

    def is_out_of_service(self) -> bool:
        """Return whether the node should refuse at once what would wait for another node."""
        return self._ticks_with_controller > self._patience_ticks or self._ticks > self._alone_ticks
