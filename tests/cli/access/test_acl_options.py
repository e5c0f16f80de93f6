"""What people type for ACLs, in Penstock's way and in that of Kafka's tools."""

from typing import Any

import pytest
import typer

from penstock.cli.access.acl import AclOptions, parameters, selection
from penstock.cli.common.acl_text import (
    AclResourcePattern,
    grant_command,
    hint,
    operation_of,
    resource_of,
    resource_text,
)
from penstock.client import Acl, AclFilter
from penstock.client.errors import access_denied

pytestmark = pytest.mark.long

NOTHING = {one.name: one.default for one in parameters()}


def select(*principals: str, **given: Any) -> AclOptions:
    return selection(principals, {**NOTHING, **given})


def test_the_short_way() -> None:
    acls = select("alice", "Role:writers", read=["topic:orders", "group:billing-*"], host="10.0.0.1").acls()
    assert acls == [
        Acl(who, "read", *resource, prefixed=prefixed, host="10.0.0.1")
        for who in ("User:alice", "Role:writers")
        for resource, prefixed in ((("topic", "orders"), False), (("group", "billing-"), True))
    ]
    (acl,) = select("*", everything=["topic:a"], deny=True).acls()
    assert acl == Acl("User:*", "all", "topic", "a", denies=True)
    assert [acl.prefixed for acl in select("a", write=["topic:a", "topic:*"], prefixed=True).acls()] == [True, False]


def test_kafkas_way() -> None:
    acls = select(allow_principal=["User:bob"], operation=["Read", "AlterConfigs"], topic=["t"], group=["g"]).acls()
    assert {(acl.operation, acl.resource_type) for acl in acls} == {
        (operation, kind) for operation in ("read", "alter_configs") for kind in ("topic", "group")
    }
    acls = select(allow_principal=["User:bob"], consumer=True, producer=True, topic=["t"], group=["g"]).acls()
    assert [(acl.operation, acl.resource_type) for acl in acls] == [
        *((operation, "topic") for operation in ("write", "describe", "create", "read")),
        ("read", "group"),
    ]
    (acl,) = select(deny_principal=["User:bob"], topic=["t-"], pattern="PREFIXED").acls()
    assert acl == Acl("User:bob", "all", "topic", "t-", prefixed=True, denies=True)
    (acl,) = select(allow_principal=["User:bob"], cluster=True, operation=["Describe"]).acls()
    assert (acl.resource_type, acl.resource_name) == ("cluster", "kafka-cluster")


def test_the_same_arguments_remove_what_was_added() -> None:
    filters = select("alice", read=["topic:a*"], write=["cluster"]).filters()
    assert filters[0] == AclFilter(
        principal="User:alice",
        operation="read",
        resource_type="topic",
        resource_name="a",
        prefixed=True,
        denies=False,
    )
    assert len(filters) == 2
    assert select("alice").filters() == [AclFilter(principal="User:alice")]
    assert select(topic=["a"]).filters() == [AclFilter(resource_type="topic", resource_name="a", prefixed=False)]


def test_what_is_missing_is_said() -> None:
    for chosen, told in ((select(read=["topic:a"]), "for whom"), (select("alice"), "say what")):
        with pytest.raises(typer.BadParameter, match=told):
            chosen.acls()
    with pytest.raises(typer.BadParameter, match="say which"):
        select(host="10.0.0.1").filters()  # or it would remove all that there is for this address
    for text in ("orders", "topic:", "cluster:x", "stream:x", "queue:", ""):
        with pytest.raises(typer.BadParameter, match="is not a resource: topic:NAME"):
            resource_of(text)
    with pytest.raises(typer.BadParameter, match="alter-configs"):
        operation_of("eat")


def test_resources_are_read_as_they_are_shown() -> None:
    for text in ("topic:orders", "topic:orders-*", "topic:*", "transactional-id:a:b", "cluster"):
        kind, name, prefixed = resource_of(text)
        assert resource_text(Acl("User:a", "read", kind, name, prefixed=prefixed)) == text
    assert resource_of("topic:*") == AclResourcePattern("topic", "*")


def test_a_refusal_says_what_to_grant() -> None:
    assert hint(access_denied("alice", "WRITE", "orders")) == "penstock acl add alice --write topic:orders"
    refused = access_denied("CN=a b", "ALTER_CONFIGS", "kafka-cluster", "CLUSTER")
    assert hint(refused) == "penstock acl add 'CN=a b' --alter-configs cluster"
    assert hint(access_denied("ANONYMOUS", "WRITE", "orders")) is None
    assert grant_command("a", "all", "topic:x") == "penstock acl add a --all topic:x"


@pytest.mark.parametrize(
    ("name", "prefixed", "text"),
    [("tea", True, "tea*"), ("tea*", False, "tea* (literal)"), ("tea*", True, "tea**"), ("*", False, "*")],
)
def test_a_star_in_a_name_does_not_look_like_a_prefix(name: str, prefixed: bool, text: str) -> None:
    assert resource_text(Acl("User:a", "read", "group", name, prefixed=prefixed)) == f"group:{text}"
    assert resource_of(f"group:{text}") == AclResourcePattern("group", name, prefixed)
