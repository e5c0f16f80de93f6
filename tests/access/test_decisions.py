"""Rights to all topics that a pattern matches, and to topics that a node does not know yet."""

from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.node.coordinators.group.membership.subscription import TopicPatternMatcher
from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authorizer import PERMISSIONS, Authorizer, CallerPermissions
from penstock.node.guard.access.decisions import allows_all
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.services.admin.topic_service import TopicService
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.access import AclInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import access_service_pb2 as pb
from penstock.v1.topic_service_pb2 import DeleteTopicRequest
from tests.node.requests.locators import lone_locator
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long

READ, TOPIC = pb.OPERATION_READ, pb.RESOURCE_TYPE_TOPIC
PARTS = st.sampled_from(["a", "b", "-", r"\.", ".", "[ab]", "(a|b)", "(?:ab)"])
QUANTIFIERS = st.sampled_from(["", "", "", "*", "+", "?", "{0,2}", "{2}"])
PATTERNS = st.lists(st.tuples(PARTS, QUANTIFIERS).map("".join), min_size=1, max_size=5).map("".join)


@given(st.data(), PATTERNS, st.sampled_from(["", "^"]))
def test_all_names_that_match_a_pattern_begin_alike(data: st.DataObject, pattern: str, start: str) -> None:
    matching = TopicPatternMatcher(start + pattern)
    name = data.draw(st.from_regex(pattern, fullmatch=True, alphabet=st.sampled_from("ab-.")))
    assert matching.has(name)
    assert name.startswith(matching.beginning)


@pytest.mark.parametrize("pattern", ["ab(?i)?", "ab+(?i)*", "ab+?(?i){0}", r"ab\Q\E*"])
def test_a_repetition_may_reach_back_to_a_letter(pattern: str) -> None:
    assert TopicPatternMatcher(pattern).has("a")
    assert TopicPatternMatcher(pattern).beginning == "a"


def acl(name: str, *, prefixed: bool = False, denies: bool = False) -> AclInfo:
    return AclInfo(TOPIC, name, prefixed, "User:a", "*", READ, denies)


@pytest.mark.parametrize(
    ("pattern", "acls", "allowed"),
    [
        ("team-.*", [acl("team-", prefixed=True)], True),
        ("team-a-.*", [acl("team-", prefixed=True)], True),
        ("team.*", [acl("team-", prefixed=True)], False),
        (".*", [acl("*")], True),
        (".*", [acl("a")], False),
        ("a", [acl("a")], False),
        (".*", [acl("*"), acl("secret", denies=True)], False),
        ("team-.*", [acl("*"), acl("secret", denies=True)], True),
        ("team-.*", [acl("*"), acl("team-a-", prefixed=True, denies=True)], False),
        ("team-a-.*", [acl("*"), acl("team-", prefixed=True, denies=True)], False),
        ("team-b-.*", [acl("*"), acl("team-a-", prefixed=True, denies=True)], True),
        ("a.*", [acl("*"), acl("*", denies=True)], False),
    ],
)
def test_a_pattern_needs_the_right_to_all_that_it_can_match(pattern: str, acls: list[AclInfo], allowed: bool) -> None:
    assert allows_all(acls, READ, TOPIC, TopicPatternMatcher(pattern)) is allowed


async def test_a_topic_that_is_new_to_a_node_is_not_deleted_without_the_right() -> None:
    """The controller knows it, but not who calls."""
    world = World.with_nodes()
    view = MetadataCache(world.image)
    world.create("secret", (1, 2, 3))
    topic_id = world.topic("secret").topic_id

    async def barrier(_: float) -> int:
        view.publish(world.image)
        await view.wait_for(world.index, 60.0)
        return world.index

    locator = lone_locator(1, view, SimpleNamespace(find=lambda _: None), lambda: True, barrier)
    controller: Any = None  # asking it would fail
    authorizer = Authorizer(lambda: view.image.access, (), NoAuditLog(), is_current=lambda: True)
    PERMISSIONS.set(CallerPermissions(authorizer, CallerIdentity("alice", "", "certificate")))
    service = TopicService(locator, controller, controller)
    with pytest.raises(PenstockError, match=f"user 'alice' may not DELETE topic '{topic_id.hex()}'"):
        await service.DeleteTopic(DeleteTopicRequest(topic_id=topic_id), controller)
