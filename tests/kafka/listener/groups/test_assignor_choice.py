"""Who assigns in a classic group, and how a running group goes from the server's assignor to its members' own."""

import asyncio

import pytest

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.groups.assignor_choice import SERVER_ONLY, Assigner, assigner_for
from penstock.node.kafka.groups.classic_apis import CHOICE_MS, heartbeat, join_group, sync_group
from penstock.node.kafka.groups.consumer_protocol import write_subscription
from penstock.node.kafka.messages.heartbeat import HeartbeatRequest
from penstock.node.kafka.messages.join_group import JoinGroupRequestProtocol
from penstock.node.kafka.messages.sync_group import SyncGroupRequest
from tests.kafka.listener.groups.assignments import read_assignment
from tests.kafka.listener.groups.test_apis import JOIN, Client, stand  # noqa: F401 - a fixture
from tests.node.coordinators.group.membership.metadata import GROUP
from tests.node.coordinators.group.membership.stand import Stand

pytestmark = pytest.mark.long

# ruff: noqa: F811 - the fixture is imported

ALL = {"t": [0, 1, 2, 3]}


@pytest.mark.parametrize(
    ("members", "assigner"),
    [
        ([["own", "range"]], Assigner.MEMBERS),
        ([["range", "own"]], Assigner.SERVER),
        ([["own", "range"], ["own", "range"], ["range", "own"]], Assigner.MEMBERS),
        ([["own", "range"], ["range", "own"], ["range", "own"]], Assigner.SERVER),
        ([["own"], ["range", "own"], ["range", "own"]], Assigner.MEMBERS),
        ([["own", "range"], ["range"]], Assigner.SERVER),
        ([["own", "range"], ["other", "range"]], Assigner.SERVER),
        ([["own", "range"], ["other", "sticky"]], Assigner.SERVER),
        ([["own", "range"], None, SERVER_ONLY], Assigner.SERVER),
        ([["own", "range"], None], Assigner.UNDECIDED),
    ],
)
def test_a_group_takes_the_common_assignor_that_most_prefer(members: list, assigner: Assigner) -> None:
    assert assigner_for(members) is assigner


class Member:
    """A consumer with a connection of its own, at the coordinator of `first`."""

    def __init__(self, first: Client, number: int, *assignors: str) -> None:
        self.id, self.assignors, self.generation = f"m-{number:08}-0000-0000-0000-{0:012}", assignors, 0
        self.move_to(first, number)

    def move_to(self, first: Client, number: int) -> None:
        self.client = Client.__new__(Client)
        vars(self.client).update(vars(first), connection=type(first.connection)(number, "127.0.0.1", opened_ms=1))

    def begin_join(self, owned: dict | None = None) -> asyncio.Task:
        metadata = write_subscription(["t"], owned or {})
        protocols = [JoinGroupRequestProtocol(name, metadata) for name in self.assignors]
        return asyncio.create_task(self.client.ask(join_group, JOIN._replace(member_id=self.id, protocols=protocols)))

    async def join(self, owned: dict | None = None) -> dict:
        """Return what the server assigns."""
        joined = await self.begin_join(owned)
        assert (joined.error_code, joined.leader) == (ErrorCode.NONE, "")
        self.generation = joined.generation_id
        synced = await self.client.ask(sync_group, SyncGroupRequest(GROUP, self.generation, self.id))
        return read_assignment(synced.assignment)

    async def must_join(self) -> bool:
        code = (await self.client.ask(heartbeat, HeartbeatRequest(GROUP, self.generation, self.id))).error_code
        assert code in {ErrorCode.NONE, ErrorCode.REBALANCE_IN_PROGRESS}
        return code != ErrorCode.NONE


async def rest() -> None:
    for _ in range(200):
        await asyncio.sleep(0)


async def assign_by_themselves(stand: Stand, first: Client, *joins: asyncio.Task) -> None:
    await rest()
    assert not stand.world.image.groups[GROUP].members
    stand.now_ms += 1_000
    first.client_assigned.tick(stand.now_ms)
    answers = await asyncio.gather(*joins)
    assert {(one.error_code, one.protocol_name) for one in answers} == {(ErrorCode.NONE, "own")}
    assert sorted(len(one.members) for one in answers) == [*[0] * (len(joins) - 1), len(joins)]


async def test_members_that_prefer_their_own_assignor_get_it_and_others_who_share_one_may_join(stand: Stand) -> None:
    first = Client(stand)
    joins = [Member(first, 1, "own", "range").begin_join()]
    await rest()
    joins += [Member(first, 2, "own").begin_join(), Member(first, 3, "range", "own").begin_join()]
    await assign_by_themselves(stand, first, *joins)


@pytest.mark.parametrize("is_cooperative", [False, True])
async def test_rule_21_the_members_assign_only_when_each_has_given_up_what_the_server_assigned(
    stand: Stand, is_cooperative: bool
) -> None:
    first = Client(stand)
    old, new = Member(first, 1, "range", "own"), Member(first, 2, "own")
    assert await old.join() == ALL
    waiting = new.begin_join()
    await rest()
    assert await old.must_join()
    if is_cooperative:
        assert await old.join(ALL) == {}
        await rest()
        assert await old.must_join()
    assert not first.client_assigned.has_members(GROUP)
    await assign_by_themselves(stand, first, waiting, old.begin_join())


async def test_the_members_begin_to_assign_when_the_last_one_without_their_assignor_has_left(stand: Stand) -> None:
    first = Client(stand)
    old, new = Member(first, 1, "range"), Member(first, 2, "own", "range")
    await old.join()
    joining = asyncio.create_task(new.join())
    await rest()
    assert [await old.join(), await joining] == [{"t": [0, 1]}, {"t": [2, 3]}]
    assert not await new.must_join()
    stand.members.act(GROUP, lambda core, now_ms: core.on_leave(old.id, "", now_ms, returning=False))
    await rest()
    assert await new.must_join()
    await assign_by_themselves(stand, first, new.begin_join())


@pytest.mark.parametrize("is_shared", [True, False])
async def test_a_new_coordinator_asks_the_members_for_their_assignors(stand: Stand, is_shared: bool) -> None:
    old = Member(Client(stand), 1, "range", *["own"] * is_shared)
    await old.join()
    successor = Stand(stand.world)
    first = Client(successor)
    old.move_to(first, 2)
    assert not await old.must_join()
    waiting = Member(first, 3, "own").begin_join()
    await rest()
    assert await old.must_join()
    if is_shared:
        await assign_by_themselves(successor, first, waiting, old.begin_join())
    else:
        assert await old.join() == ALL
        await successor.pass_time(CHOICE_MS)
        successor.members._notify_waiters()
        assert (await waiting).error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        await rest()
        assert list(successor.world.image.groups[GROUP].members) == [old.id]
    await successor.close()


async def test_the_server_goes_on_assigning_beside_a_member_of_grpc(stand: Stand) -> None:
    first = Client(stand)
    await stand.joined(Member(first, 1).id)
    assert (await Member(first, 2, "own").begin_join()).error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    joining = Member(first, 3, "own", "range").begin_join()
    await rest()
    assert [member.topics for member in stand.world.image.groups[GROUP].members.values()] == [("t",), ("t",)]
    joining.cancel()
