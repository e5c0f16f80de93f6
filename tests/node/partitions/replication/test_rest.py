"""A leader without work is not asked at each tick. What it notes of time must not count the rest."""

from typing import Any

from tests.node.partitions.replica import Replica, request

LAG_MS = 10_000


class Proposing(Replica):
    lag_max_ms = LAG_MS

    def __init__(self) -> None:
        self.proposals: list[Any] = []
        super().__init__()

    def propose(self, replica: Any, proposal: Any) -> None:
        self.proposals.append(proposal)

    def pass_time(self, pass_ms: int) -> None:
        self.clock_ms += pass_ms
        self.partition.shell.tick(self.clock_ms)


def test_rule_29_a_follower_has_its_whole_time_for_what_comes_after_a_rest() -> None:
    replica = Proposing()
    replica.send(request())
    replica.replicate()
    replica.pass_time(200)  # writes the high watermark
    replica.flush()
    replica.pass_time(200)
    assert replica.partition.shell.leading().is_quiescent
    replica.pass_time(3_600_000)
    replica.send(request())
    replica.flush()
    replica.pass_time(200)
    replica.pass_time(LAG_MS - 1)
    assert replica.proposals == []
    replica.pass_time(1)
    assert [proposal.isr for proposal in replica.proposals] == [(1,)]
