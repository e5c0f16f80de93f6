"""Where a follower's check of its leader goes on after a fault. `test_last_copy` has real nodes."""

from functools import partial
from types import SimpleNamespace

import grpc
import pytest

from penstock.client.local.ports import free_ports
from penstock.node.partitions.repair import leader_check
from penstock.node.partitions.repair.copier import RangeCopier
from penstock.node.partitions.repair.leader_check import LeaderChecks
from tests.waiting import poll_until

pytestmark = pytest.mark.long

KEY, LEADER, END = (b"t" * 16, 0), 2, 4


class Leader:
    """Reads one offset for each call. `faults` has the numbers of the calls that go wrong, and how."""

    def __init__(self, faults):
        self.faults, self.asked = faults, []

    async def answer(self, asking, node, start, _end, **_):
        fault = self.faults.get(len(self.asked))
        self.asked.append(start)
        if fault in (None, "damage"):
            return SimpleNamespace(end=0 if fault else start + 1)
        asking.silent[node] = fault
        return None

    def new_copier(self, partition, log, _node):
        asking = RangeCopier(partition, log, {}, None, 1.0)
        asking._ask = partial(self.answer, asking)
        return asking


@pytest.mark.parametrize(
    ("faults", "asked"),
    [
        ({}, [0, 1, 2, 3]),
        ({0: "does not answer"}, [0, 0, 1, 2, 3]),
        ({2: "does not answer"}, [0, 1, 2, 2, 3, 0, 1, 2, 3]),
        ({2: "does not answer", 6: "does not answer"}, [0, 1, 2, 2, 3, 0, 1, 1, 2, 3]),
        ({2: "damage"}, [0, 1, 2, 2, 3, 0, 1, 2, 3]),
        ({2: "damage", 6: "does not answer"}, [0, 1, 2, 2, 3, 0, 1, 1, 2, 3]),
        ({2: "damage", 6: "damage"}, [0, 1, 2, 2, 3, 0, 1, 1, 2, 3, 0, 1, 2, 3]),
    ],
)
async def test_rule_75_a_leader_reads_its_log_again_after_each_damage_and_once_after_failed_calls(
    monkeypatch, faults, asked
):
    """A large log on an unsteady link would never be read to its end if each failed call began the check anew."""
    monkeypatch.setattr(leader_check, "PAUSE_MS", 0)
    follower = SimpleNamespace(leader=LEADER, leader_epoch=1, is_replicating=False)
    core = SimpleNamespace(follower=follower, log=SimpleNamespace(log_end_offset=END))
    partition = SimpleNamespace(name="t-0", leader_epoch=1, shell=SimpleNamespace(core=core, log=object()))
    leader = Leader(faults)
    checks = LeaderChecks(SimpleNamespace(find={KEY: partition}.get), leader.new_copier)

    async def is_whole():
        return checks.is_whole(KEY, 0)

    await poll_until(is_whole)
    assert leader.asked == asked


@pytest.mark.parametrize("is_follower", [True, False])
async def test_rule_75_a_check_that_cannot_ask_the_leader_lets_no_log_go(is_follower):
    """The channel was closed because the leader has another address, or the role has ended before the check began."""
    follower = SimpleNamespace(leader=LEADER) if is_follower else None
    core = SimpleNamespace(follower=follower, log=SimpleNamespace(log_end_offset=END))
    partition = SimpleNamespace(shell=SimpleNamespace(core=core, log=SimpleNamespace(key=KEY)))
    channel = grpc.aio.insecure_channel(f"127.0.0.1:{free_ports(1)[0]}")
    await channel.close()
    checks = LeaderChecks(None, lambda replica, log, node: RangeCopier(replica, log, {node: lambda: channel}, None, 1))
    assert await checks._check(partition, 0) is False
