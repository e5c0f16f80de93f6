"""What a replica does as time passes, and when it need not be looked at."""

from penstock.node.partitions.replication.events import LeaderAndIsr
from penstock.storage import CheckpointHighWatermark
from tests.node.partitions.replica import FollowerSlot, Replica, request


def test_a_follower_is_left_alone_but_for_its_checkpoint() -> None:
    replica = Replica()
    replica.send(request())
    replica.replicate()
    replica.lose()
    replica.flush()
    shell = replica.partition.shell
    shell.tick(0, checkpoint=False)
    assert shell.is_quiescent
    woken: list[None] = []
    shell.on_wake = lambda: woken.append(None)
    shell.run(lambda _: [])  # whatever the leader sends
    assert shell.is_quiescent
    assert not woken
    shell.tick(0, checkpoint=False)
    assert replica.queue == []
    shell.tick(0)
    assert replica.queue == [CheckpointHighWatermark(replica.log, 1)]


def test_a_leader_that_leads_again_tells_again_what_every_replica_has() -> None:
    told: list[None] = []

    class Slot(FollowerSlot):
        def passed(self, offset: int) -> None:
            told.append(None)

    replica = Replica()
    shell = replica.partition.shell
    replica.send(request())
    replica.replicate()
    shell.tick(0)
    shell.tick(200)
    assert shell.is_quiescent
    replica.lose()
    replica.flush()
    shell.on_view(LeaderAndIsr(1, 3, 3, (1, 2), frozenset({1, 2}), 1, 1), 1)
    replica.flush()
    shell.on_open(Slot(), replica._position(1))
    told.clear()
    shell.tick(400)
    assert told, "the offset that every replica has passed (rule 19)"
