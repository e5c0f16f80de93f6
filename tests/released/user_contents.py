"""Users and ACLs that a mirror has copied into a release's cluster (see contents.py)."""

from collections.abc import Iterator
from typing import Any

from penstock.client import Acl, TopicPartition, blocking
from penstock.testing import LocalBroker
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1.mirror_service_pb2_grpc import MirrorServiceStub
from tests.released.calls import ask
from tests.waiting import wait_until

COPIED, REMOVED_HERE = "copied", "removed-here"
NEXT_COPY = "next-copy"
"""The topic whose record is the request that the mirror would make next."""


def fill(bootstrap: str, admin: blocking.Admin) -> None:
    """Copy two users, and remove one of them here. Then the source revokes a token, which is not copied yet."""
    with LocalBroker() as broker, blocking.Admin(broker.bootstrap) as source:
        source.alter_user(COPIED, password="not a secret", roles=["readers"])
        source.alter_user(REMOVED_HERE, password="not a secret")
        source.add_acls([Acl("Role:readers", "read", "topic", "mirrored")])
        source.create_token(COPIED, description="stays")
        revoked = source.create_token(COPIED, description="revoked")
        ask(bootstrap, MirrorServiceStub, "CopyAccess", _read(broker.bootstrap))
        admin.delete_user(REMOVED_HERE)
        source.revoke_token(revoked.details.token_id, COPIED)
        request = _read(broker.bootstrap)
    admin.create_topic(NEXT_COPY, 1, 3)
    with blocking.Producer(bootstrap) as producer:
        producer.send(NEXT_COPY, request.SerializeToString())


def _read(source: str) -> pb.CopyAccessRequest:
    found = ask(source, MirrorServiceStub, "ReadAccess", pb.ReadAccessRequest())
    return pb.CopyAccessRequest(users=found.users, acls=found.acls)


def describe(admin: blocking.Admin) -> Iterator[tuple[str, Any]]:
    """Give the users' tokens, and the origin of all that is a copy."""
    for user in admin.list_users():
        yield f"user {user.name} tokens", [[each.token_id, each.description, each.created_ms] for each in user.tokens]
        tokens = [each.copied_from for each in user.tokens]
        yield f"user {user.name} copies live", [user.copied_from, user.copied_roles, user.has_copied_password, tokens]
    yield "acl copies live", [each.copied_from for each in admin.list_acls()]


def check_that_the_copy_goes_on(bootstrap: str) -> None:
    """The revocation arrives, and the user that was removed here stays away."""
    with blocking.Consumer(bootstrap) as consumer:
        consumer.assign([TopicPartition(NEXT_COPY, 0)], start="earliest")
        request = pb.CopyAccessRequest.FromString(next(iter(consumer)).value or b"")
    answer = ask(bootstrap, MirrorServiceStub, "CopyAccess", request)
    assert answer.change_count == 1, answer
    assert {each.principal for each in answer.left_out} == {f"User:{REMOVED_HERE}"}, answer
    with blocking.Admin(bootstrap) as admin:

        def tokens() -> list[str]:
            return [each.description for user in admin.list_users() if user.name == COPIED for each in user.tokens]

        wait_until(tokens, lambda found: found == ["stays"], what="the token is revoked")
