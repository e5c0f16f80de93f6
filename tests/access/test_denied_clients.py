"""What producers and consumers are told that lack a right, from the beginning or from some moment on."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from penstock.client import (
    AccessDeniedError,
    Acl,
    AclFilter,
    Admin,
    Consumer,
    DeadLetter,
    PenstockError,
    Producer,
    Retry,
    TopicPartition,
    UnauthenticatedError,
)
from penstock.client.local.cluster import DevCluster
from tests.access.callers import Caller
from tests.access.clients import as_user

pytestmark = pytest.mark.long

TIMEOUT_S = 60


@pytest.fixture
async def admin(secured: DevCluster, root: Caller) -> AsyncIterator[Admin]:
    async with as_user(Admin(secured.bootstrap), root.token) as opened:
        yield opened


class User:
    """A user with a name of its own, and what it may do."""

    def __init__(self, admin: Admin, name: str, token: str, bootstrap: str) -> None:
        self.admin = admin
        self.name = name
        self.token = token
        self.bootstrap = bootstrap

    def client(self, kind: Any, **settings: Any) -> Any:
        return as_user(kind(self.bootstrap, **settings), self.token)

    async def may(self, *rights: str) -> None:
        """Grant rights, written as `read topic orders`."""
        await self.admin.add_acls([Acl(f"User:{self.name}", *right.split()) for right in rights])

    async def may_not(self, right: str) -> None:
        """Take a right away."""
        assert await self.admin.remove_acls([Acl(f"User:{self.name}", *right.split())])


@pytest.fixture
async def user(admin: Admin, secured: DevCluster, request: pytest.FixtureRequest) -> AsyncIterator[User]:
    name = request.node.name.removeprefix("test_").replace("_", "-")
    made = await admin.create_token(name)
    yield User(admin, name, made.token, secured.bootstrap)
    await admin.remove_acls([AclFilter(principal=f"User:{name}")])


async def error_of(work: Any) -> PenstockError:
    with pytest.raises(PenstockError) as raised:
        async with asyncio.timeout(TIMEOUT_S):
            await work
    return raised.value


async def next_error(consumer: Consumer, seen: list[bytes]) -> PenstockError:
    """Poll until it raises. What it reads before goes to `seen`."""
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            try:
                seen += [record.value for record in await consumer.poll(timeout=1)]
            except PenstockError as error:
                return error


def says(error: PenstockError, user: User, operation: str, kind: str, name: str) -> bool:
    assert isinstance(error, AccessDeniedError), error
    return error.metadata == {
        "user": user.name,
        "operation": operation,
        "resource_type": kind,
        "resource": name,
    } and error.message.startswith(f"user {user.name!r} may not {operation} {kind.lower().replace('_', ' ')} {name!r}")


async def test_a_producer_without_the_right(admin: Admin, user: User) -> None:
    await admin.create_topic("closed")
    async with user.client(Producer) as producer:
        for topic in ("closed", "nowhere"):  # it does not learn which of them exists
            assert says(await error_of(producer.send_and_wait(topic, b"x")), user, "WRITE", "TOPIC", topic)
        await user.may("describe topic closed")
        assert says(await error_of(producer.send_and_wait("closed", b"x")), user, "WRITE", "TOPIC", "closed")
        await user.may("write topic closed")
        assert (await producer.send_and_wait("closed", b"x")).offset == 0


async def test_a_producer_that_loses_the_right(admin: Admin, user: User) -> None:
    await admin.create_topic("lost")
    await user.may("write topic lost")
    async with user.client(Producer, linger_ms=0) as producer:
        for _ in range(3):
            await producer.send_and_wait("lost", b"before")
        await user.may_not("write topic lost")
        for _ in range(3):
            assert says(await error_of(producer.send_and_wait("lost", b"never")), user, "WRITE", "TOPIC", "lost")
        await user.may("write topic lost")
        assert (await producer.send_and_wait("lost", b"after")).offset == 3


async def test_a_producer_whose_token_is_revoked(admin: Admin, user: User) -> None:
    await admin.create_topic("revoked")
    await user.may("write topic revoked")
    async with user.client(Producer, linger_ms=0) as producer:
        await producer.send_and_wait("revoked", b"x")
        (found,) = [one for one in await admin.list_users() if one.name == user.name]
        await admin.revoke_token(found.tokens[0].token_id, user.name)
        for _ in range(3):  # the node confirmed the end of the token, so it has read nothing of this
            assert isinstance(await error_of(producer.send_and_wait("revoked", b"never")), UnauthenticatedError)
    async with user.client(Producer) as producer:
        assert isinstance(await error_of(producer.send_and_wait("revoked", b"x")), UnauthenticatedError)


async def test_a_consumer_without_the_right(admin: Admin, user: User) -> None:
    await admin.create_topic("unread")
    consumer = user.client(Consumer, topics=["unread"])
    assert says(await error_of(consumer.open()), user, "READ", "TOPIC", "unread")
    async with user.client(Consumer) as consumer:
        place = {TopicPartition("unread", 0): "earliest"}
        assert says(await error_of(consumer.assign(place)), user, "READ", "TOPIC", "unread")
        await user.may("describe topic unread")
        await consumer.assign(place)
        assert says(await next_error(consumer, []), user, "READ", "TOPIC", "unread")


async def test_a_consumer_goes_on_with_the_others(admin: Admin, user: User, secured: DevCluster, root: Caller) -> None:
    for topic in ("kept", "taken"):
        await admin.create_topic(topic)
        await user.may(f"read topic {topic}")
    async with (
        as_user(Producer(secured.bootstrap), root.token) as producer,
        user.client(Consumer, topics=["kept", "taken"], start="earliest") as consumer,
    ):
        await user.may_not("read topic taken")
        seen: list[bytes] = []
        assert says(await next_error(consumer, seen), user, "READ", "TOPIC", "taken")
        await producer.send_and_wait("kept", b"after")
        while b"after" not in seen:
            seen += [record.value for record in await consumer.poll(timeout=TIMEOUT_S)]


async def test_a_member_goes_on_with_the_topics_that_it_may_read(
    admin: Admin, user: User, secured: DevCluster, root: Caller
) -> None:
    for topic in ("joined", "barred"):
        await admin.create_topic(topic)
    async with as_user(Producer(secured.bootstrap), root.token) as producer:
        await producer.send_and_wait("joined", b"one")
    settings = {"group": "members", "topics": ["barred", "joined"], "start": "earliest"}
    async with user.client(Consumer, **settings) as consumer:
        assert says(await next_error(consumer, []), user, "READ", "GROUP", "members")
        await user.may("read group members")
        assert says(await next_error(consumer, []), user, "READ", "TOPIC", "barred")
        error = await next_error(consumer, [])  # now no topic is left
        assert says(error, user, "READ", "TOPIC", "joined")
        await user.may("read topic joined")
        seen: list[bytes] = []
        assert says(await next_error(consumer, seen), user, "READ", "TOPIC", "barred")
        while not seen:
            seen += [record.value for record in await consumer.poll(timeout=TIMEOUT_S)]
        await consumer.commit()


async def test_a_member_commits_what_it_may_still_read(
    admin: Admin, user: User, secured: DevCluster, root: Caller
) -> None:
    async with as_user(Producer(secured.bootstrap), root.token) as producer:
        for topic in ("going-on", "ending"):
            await admin.create_topic(topic)
            await user.may(f"read topic {topic}")
            await producer.send_and_wait(topic, b"one")
    await user.may("read group both")
    settings = {"group": "both", "topics": ["going-on", "ending"], "start": "earliest", "auto_commit": False}
    async with user.client(Consumer, **settings) as consumer:
        seen: list[str] = []
        while len(seen) < 2:
            seen += [record.topic for record in await consumer.poll(timeout=TIMEOUT_S)]
        await user.may_not("read topic ending")
        assert says(await error_of(consumer.commit()), user, "READ", "TOPIC", "ending")
    described = await admin.describe_group("both")
    committed = {one.topic: one.committed and one.committed.offset for one in described.partitions}
    assert committed["going-on"] == 1
    assert not committed.get("ending")


async def test_a_pattern_leaves_out_what_may_not_be_read(
    admin: Admin, user: User, secured: DevCluster, root: Caller
) -> None:
    reads = Acl(f"User:{user.name}", "read", "topic", "pattern-", prefixed=True)
    but_not = Acl(f"User:{user.name}", "all", "topic", "pattern-b", denies=True)
    await user.may("read group patterns")
    seen: list[bytes] = []
    async with (
        as_user(Producer(secured.bootstrap), root.token) as producer,
        user.client(Consumer, group="patterns", pattern="pattern-.*", start="earliest") as consumer,
    ):

        async def read_until(count: int) -> None:
            async with asyncio.timeout(TIMEOUT_S):
                while len(seen) < count:
                    seen.extend([record.value for record in await consumer.poll(timeout=1)])

        async def write(topic: str, value: bytes) -> None:
            await producer.send_and_wait(topic, value)

        for topic in ("pattern-a", "pattern-b", "pattern-c"):
            await admin.create_topic(topic)
            await write(topic, topic[-1:].encode())
        await user.may("read topic pattern-a")
        await read_until(1)
        await admin.add_acls([reads, but_not])
        await read_until(2)
        assert seen == [b"a", b"c"]
        await write("pattern-b", b"b2")
        await write("pattern-a", b"a2")
        await read_until(3)
        assert seen[2:] == [b"a2"]
        await admin.remove_acls([but_not])
        await read_until(5)
    assert seen[3:] == [b"b", b"b2"]


async def test_a_transaction_without_the_right(admin: Admin, user: User) -> None:
    await admin.create_topic("ledger")
    producer = user.client(Producer, transactional_id="billing")
    assert says(await error_of(producer.open()), user, "WRITE", "TRANSACTIONAL_ID", "billing")
    await user.may("write transactional_id billing")
    async with user.client(Producer, transactional_id="billing") as producer:

        async def write() -> None:
            async with producer.transaction() as transaction:
                await transaction.send("ledger", b"x")

        assert says(await error_of(write()), user, "WRITE", "TOPIC", "ledger")
        await user.may("write topic ledger")
        await write()
        await user.may_not("write topic ledger")
        assert says(await error_of(write()), user, "WRITE", "TOPIC", "ledger")
        await user.may("write topic ledger")
        await write()
        transaction = producer.transaction()
        await transaction.__aenter__()
        await transaction.send_and_wait("ledger", b"x")
        await user.may_not("write topic ledger")
        assert says(await error_of(transaction.__aexit__(None, None, None)), user, "WRITE", "TOPIC", "ledger")
        await user.may("write topic ledger")
        await write()


async def test_offsets_are_not_told_without_the_right(admin: Admin, user: User) -> None:
    await admin.create_topic("secret")
    async with user.client(Admin) as asking:
        assert says(await error_of(asking.list_offsets("secret")), user, "DESCRIBE", "TOPIC", "secret")
        assert says(await error_of(asking.describe_topic("secret")), user, "DESCRIBE", "TOPIC", "secret")
        await user.may("describe topic secret")
        assert [one.offset for one in await asking.list_offsets("secret")] == [0]


async def test_a_worker_that_may_only_read(user: User) -> None:
    name, dead = user.name, f"{user.name}-dead"
    for topic in (name, dead):
        await user.admin.create_topic(topic, partitions=1)
    async with as_user(Producer(user.bootstrap), (await user.admin.create_token("root")).token) as producer:
        await producer.send_and_wait(name, b"job")
    await user.may(f"read topic {name}")
    async with user.client(Consumer, queue=name, topics=[name]) as consumer:

        async def stop(_: object) -> None:
            consumer.stop()

        assert f"may not READ group '{name}'" in str(await error_of(consumer.process(stop)))
        await user.may(f"read group {name}")
        error = await error_of(consumer.process(stop, on_failure=DeadLetter(dead)))
        assert isinstance(error, AccessDeniedError)
        assert f"can run `penstock queue create {name} --dead-letter-topic {dead}`" in error.message
        assert (await consumer.process(stop, on_failure=Retry())).processed == 1
        await user.may_not(f"read group {name}")
        assert isinstance(await error_of(consumer.process(stop)), AccessDeniedError)
