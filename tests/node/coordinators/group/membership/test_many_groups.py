"""What a change of the metadata costs does not grow with the groups that it does not concern."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.coordinators.group.membership import core
from penstock.node.coordinators.group.membership.decision import RebalanceDecision, RebalanceInputs, decide
from penstock.node.coordinators.group.membership.dependencies import GroupMetadataDeltaCache
from penstock.node.coordinators.group.membership.subscription import MemberSubscription, SubscribableTopics
from penstock.node.process.scheduling import TURN_ITEMS
from penstock.raft.metadata.image import ConsumerGroupMetadata, GroupMemberInfo
from tests.node.coordinators.group.membership.core_driver import CoreDriver
from tests.node.coordinators.group.membership.metadata import create, grow, membership_request, metadata, parts
from tests.node.coordinators.group.membership.stand import Stand, turns

READERS = 1_000


def reader(group_id: str, topic: str) -> ConsumerGroupMetadata:
    member, target = membership_request("a", topic).member, parts(topic, 0)
    owner: GroupMemberInfo = replace(member, owned=dict.fromkeys(target, 1), target=target)
    return ConsumerGroupMetadata(
        group_id, 1, generation=1, assignor=1, members={"a": owner}, cause="joined", rebalanced_ms=1
    )


class Scene:
    """A coordinator has taken over READERS groups of topic t, one of topic u, and one without members."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.turn = 0
        self.decided: list[tuple[int, str]] = []
        patch.setattr(core, "decide", self._decide)
        world = metadata(t=1, u=1)
        groups = [reader(f"g{number}", "t") for number in range(READERS)]
        groups += [reader("of u", "u"), ConsumerGroupMetadata("empty", 1, emptied_ms=1)]
        world.image = replace(world.image, groups={group.group_id: group for group in groups})
        self.stand = Stand(world)

    def _decide(self, facts: RebalanceInputs) -> RebalanceDecision:
        self.decided.append((self.turn, facts.group.group_id))
        return decide(facts)


@pytest.fixture
async def scene(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    scene = Scene(monkeypatch)
    async with asyncio.timeout(60):
        while len(scene.decided) <= READERS:
            scene.turn += 1
            await asyncio.sleep(0)
    yield scene
    await scene.stand.close()


async def test_a_new_coordinator_looks_at_the_groups_with_members_in_portions(scene: Scene) -> None:
    assert max(Counter(turn for turn, _ in scene.decided).values()) <= TURN_ITEMS // core.MEMBER_ITEMS < READERS
    assert "empty" not in scene.stand.members._cores


async def test_a_topic_wakes_only_the_groups_that_read_it(scene: Scene) -> None:
    stand = scene.stand
    scene.decided.clear()
    stand.do(lambda: create(stand.world, "other", 1))
    stand.do(lambda: grow(stand.world, "u", 2))
    await turns()
    assert {group_id for _, group_id in scene.decided} == {"of u"}
    assert stand.world.image.groups["of u"].members["a"].target == parts("u", 0, 1)


def test_a_deleted_topic_is_taken_from_a_member_that_no_longer_subscribes_to_it() -> None:
    driver = CoreDriver(t=1, u=1)
    driver.join("a", "u")
    driver.settle()
    driver.core.on_subscribe(membership_request("a", "t"))
    driver.settle()
    assert driver.owned("a") == parts("t", 0) | parts("u", 0)
    driver.world.do(delete_topic=pb.DeleteTopic(topic_id=driver.world.topic("u").topic_id))
    driver.show()
    driver.settle()
    assert driver.owned("a") == parts("t", 0)


def test_a_topic_that_grows_while_its_reader_is_being_added_is_picked_up() -> None:
    driver = CoreDriver(t=1)
    stream = driver.join("a")
    change = driver.decide()
    assert change is not None
    driver.core.on_stream_end("a", stream)
    grow(driver.world, "t", 2)
    driver.show()
    driver.answer(change)
    driver.settle()
    assert driver.owned("a") == parts("t", 0, 1)


def test_the_difference_of_two_images_is_found_once() -> None:
    old = {name: ConsumerGroupMetadata(name, 1) for name in ("same", "changed", "deleted")}
    new = {"same": old["same"], "changed": ConsumerGroupMetadata("changed", 2), "new": ConsumerGroupMetadata("new", 2)}
    cache = GroupMetadataDeltaCache()
    assert cache.of(old, new) == (("changed", "new"), ("deleted",))
    assert cache.of(old, new) is cache.of(old, new)
    assert cache.of(new, old) == (("changed", "deleted"), ("new",))


@pytest.mark.parametrize(
    ("pattern", "names"),
    [("ab?", "a ab"), ("ab|b", "ab b"), ("(?i)AB", "ab"), ("a(?i)B", "ab"), ("ab{0}", "a"), (r"^a\.?b", "ab a.b")],
)
def test_a_pattern_is_tried_on_all_names_that_it_may_match(pattern: str, names: str) -> None:
    catalog = SubscribableTopics(ids={name: name.encode() for name in ("a", "ab", "a.b", "b")})
    assert MemberSubscription(pattern=pattern).selected(catalog) == set(names.encode().split())
