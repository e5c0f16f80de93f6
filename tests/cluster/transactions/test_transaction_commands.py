"""What operators and wrong programs do with transactions, on a real node: `penstock transaction`, Admin, bad input."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from penstock.client import (
    Admin,
    Consumer,
    InvalidRequestError,
    PenstockError,
    Producer,
    ProducerFencedError,
    TransactionAbortedError,
    blocking,
)
from penstock.client.local.cluster import DevCluster
from penstock.protocol.reasons import Reason
from tests.cluster.conftest import CALM
from tests.commands import Commands
from tests.waiting import wait_until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def boot(start_cluster: Callable[..., DevCluster]) -> str:
    bootstrap = start_cluster(1, **CALM).bootstrap
    with blocking.Admin(bootstrap) as admin:
        admin.create_topic("orders")
    return bootstrap


@pytest.fixture
def penstock(
    boot: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Commands]:
    monkeypatch.setenv("PENSTOCK_HOME", str(tmp_path))
    monkeypatch.setenv("PENSTOCK_BOOTSTRAP", boot)
    commands = Commands(capsys)
    yield commands
    commands.end()


@pytest.mark.own_cluster  # it lists all transactions, and reads the whole topic
def test_an_open_transaction_is_found_and_aborted(penstock: Commands, boot: str) -> None:
    read = ("consume", "orders", "--from-beginning", "--exit-at-end")

    def write(producer: blocking.Producer) -> None:
        with producer.transaction() as tx:
            tx.send_and_wait("orders", b"forgotten")
            assert penstock.text(*read, "--isolation", "read_uncommitted") == "forgotten\n"
            assert penstock.text(*read) == ""
            while not (open_ones := penstock("transaction", "list", "--state", "open")["transactions"]):
                pass  # as below
            (found,) = open_ones
            assert (found["transactional_id"], found["participants"]) == ("shop", 1)
            assert penstock("transaction", "list", "--longer-than", "3600")["transactions"] == []
            assert "orders" in penstock.text("transaction", "describe", "shop")
            penstock.text("transaction", "abort", "shop", "--yes")

    with blocking.Producer(boot, transactional_id="shop") as producer:
        with pytest.raises(TransactionAbortedError, match="operator"):
            write(producer)
        with producer.transaction() as tx:
            tx.send("orders", b"kept")
    assert penstock.text(*read, "--isolation", "read_uncommitted") == "forgotten\nkept\n"
    assert penstock.text(*read) == "kept\n"


def test_admin_finds_and_aborts_too(boot: str) -> None:
    with (
        blocking.Admin(boot) as admin,
        blocking.Producer(boot, transactional_id="mill") as producer,
        producer.transaction() as tx,
    ):
        tx.send_and_wait("orders", b"forgotten")
        while not (open_ones := admin.list_transactions(["open"]).transactions):
            pass  # it is known when it has been open for a second
        (found,) = open_ones
        described = admin.describe_transaction("mill")
        assert (found.transactional_id, described.summary.state) == ("mill", "open")
        assert [(one.topic, one.partition, one.ended) for one in described.participants] == [("orders", 0, False)]
        admin.abort_transaction("mill")
        assert admin.list_transactions(["open"]).transactions == ()
        tx.abort()


def test_a_deleted_id_fences_its_producer_and_can_be_used_again(penstock: Commands, boot: str) -> None:
    with blocking.Admin(boot) as admin, blocking.Producer(boot, transactional_id="spare") as former:
        with former.transaction() as tx:
            tx.send_and_wait("orders", b"dropped")
            wait_until(lambda: admin.describe_transaction("spare").summary.state == "open")
            for option in ("--dry-run", "--yes"):
                assert "transaction abort" in penstock.text("transaction", "delete", "spare", option, code=1)
            tx.abort()
        assert penstock.text("transaction", "delete", "spare", "--dry-run") == "spare would be deleted\n"
        assert penstock.text("transaction", "delete", "spare", "--yes") == "spare was deleted\n"
        assert "spare" not in penstock.text("transaction", "list")
        for call in (admin.describe_transaction, admin.delete_transactional_id):
            with pytest.raises(PenstockError, match="was deleted"):
                call("spare")
        with pytest.raises(ProducerFencedError), former.transaction() as tx:
            tx.send("orders", b"of a zombie")
        with blocking.Producer(boot, transactional_id="spare") as producer, producer.transaction():
            assert admin.describe_transaction("spare").summary.state == "empty"


def test_an_unknown_id_is_named(penstock: Commands, boot: str) -> None:
    for verb in ("describe", "abort"):
        assert "nobody" in penstock.text("transaction", verb, "nobody", *(["--yes"] if verb == "abort" else []), code=1)
    with blocking.Admin(boot) as admin:
        for call in (admin.describe_transaction, admin.abort_transaction):
            with pytest.raises(PenstockError, match="nobody") as refused:
                call("nobody")
            assert refused.value.reason is Reason.UNKNOWN_TRANSACTIONAL_ID


async def test_wrong_use_is_refused_and_the_transaction_goes_on(boot: str) -> None:
    """Also with a commit of nothing."""
    async with Producer(boot, transactional_id="wrong") as producer, Admin(boot) as admin:
        before = await admin.describe_transaction("wrong")
        async with producer.transaction():
            pass
        assert (await admin.describe_transaction("wrong")).summary == before.summary
        with pytest.raises(InvalidRequestError, match=r"tx\.send"):
            await producer.send("orders", b"outside")
        async with producer.transaction() as tx:
            await tx.send("orders", b"inside")
            with pytest.raises(InvalidRequestError, match="is open"):
                await producer.transaction().__aenter__()
            async with Consumer(boot, topics="orders") as alone:
                with pytest.raises(InvalidRequestError, match="no group"):
                    await tx.commit_offsets(alone)
            async with Consumer(boot, topics="orders", group="automatic") as automatic:
                with pytest.raises(InvalidRequestError, match="auto_commit=False"):
                    await tx.commit_offsets(automatic)
    async with Consumer(boot, topics="orders", isolation="read_committed") as consumer:
        found = [record.value async for record in _until(consumer, b"inside")]
    assert b"outside" not in found


async def test_a_consumer_in_a_transaction_commits_nothing_beside_it(boot: str) -> None:
    """It would stay committed if the transaction is aborted, and records would be lost."""
    producer = Producer(boot, transactional_id="beside")
    consumer = Consumer(boot, topics="orders", group="beside", auto_commit=False)
    async with producer, consumer:
        async with producer.transaction(consumer):
            with pytest.raises(InvalidRequestError, match=r"tx\.commit_offsets"):
                await consumer.commit()
            with pytest.raises(InvalidRequestError, match=r"tx\.commit_offsets"):
                consumer.commit_soon()
        await consumer.commit()
        async with producer.transaction(consumer) as tx:
            await tx.abort()
        await consumer.commit()


async def _until(consumer: Consumer, value: bytes):
    async with asyncio.timeout(60):
        async for record in consumer:
            yield record
            if record.value == value:
                return


async def test_an_id_that_two_programs_use_belongs_to_the_last(boot: str) -> None:
    """They would take it from each other for ever if both started again: each is told to stop."""
    async with Producer(boot, transactional_id="twice") as first, Producer(boot, transactional_id="twice") as second:
        async with second.transaction() as tx:
            await tx.send("orders", b"second")

        async def write() -> None:
            async with first.transaction() as tx:
                await tx.send("orders", b"first")

        for _ in range(2):
            with pytest.raises(PenstockError, match="stop this one") as refused:
                await write()
            assert refused.value.reason is Reason.PRODUCER_FENCED
        async with second.transaction() as tx:
            await tx.send("orders", b"second again")
