"""What clients and their operators run into while all nodes work. The cluster has TLS and access control."""

import os
import re
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from penstock.client import TransactionAbortedError, blocking
from penstock.client.certificates.folder import CertificateFolder, CertificateLifetimes
from penstock.client.local import security
from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.cluster.remedies.operating import LIMITS, Operator, follows, operating
from tests.nodes import formatted
from tests.waiting import wait_until

pytestmark = pytest.mark.nightly
MIB = 1024 * 1024


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    made = formatted(tmp_path_factory.mktemp("remedies"), make_plan(free_ports(6), secure=True, limits=LIMITS | CALM))
    with operating(made) as operator, pytest.MonkeyPatch.context() as patched:
        for name, value in made.client_environment.items():
            patched.setenv(name, value)
        (made.home / "tls").symlink_to(security.FOLDER)
        operator.wait_healthy()
        operator.run("penstock topic create orders --partitions 1")
        operator.keep("kept", [1, 2, 3])
        yield made


@pytest.fixture
def operator(cluster: DevCluster) -> Operator:
    made = Operator(cluster)
    made.kept.append("kept")
    return made


@follows("a topic does not exist", "a login is refused")
def test_a_topic_is_missing_or_hidden(operator: Operator) -> None:
    read = "penstock consume invoices --exit-at-end"
    assert "does not exist" in operator.run(read, code=1)
    operator.run("penstock topic create invoices")
    operator.run(read)

    operator.run("penstock certificates create tls --user billing")
    tls = operator.cluster.home / "tls"
    billing = {"PENSTOCK_TLS_CERTIFICATE": f"{tls}/billing.pem", "PENSTOCK_TLS_KEY": f"{tls}/billing-key.pem"}
    read = "penstock consume orders --exit-at-end"
    operator.run(read, code=1, **billing)
    assert operator.type("penstock whoami", **billing).startswith("billing")
    advice = operator.type("penstock acl check", code=1).partition("to allow it: ")[2]
    logs = [operator.cluster.data_dir(node_id) / "audit.log" for node_id in operator.cluster.node_ids]
    wait_until(lambda: [log for log in logs if log.exists() and re.search('refusal.*"billing"', log.read_text())])
    operator.run(advice)
    wait_until(partial(operator.run, read, code=None, **billing), lambda text: "penstock:" not in text)


@follows("a record or a batch is too large")
def test_a_record_is_too_large(operator: Operator) -> None:
    operator.page_says("`max_batch_bytes`", "from 8 MiB up to 32 MiB")
    (operator.cluster.home / "film").write_bytes(film := os.urandom(31 * MIB))
    operator.run("penstock topic create films --partitions 1")
    send = "penstock produce films --whole-file film"
    assert "RECORD_TOO_LARGE" in operator.run(send, code=1)
    operator.run(f"penstock topic alter films --config max_batch_bytes={32 * MIB}")
    operator.run(send)
    with blocking.Consumer(operator.cluster.bootstrap, topics=["films"], start="earliest") as consumer:
        assert [record.value == film for record in wait_until(partial(consumer.poll, timeout=1))] == [True]


@follows("a certificate has expired")
def test_all_certificates_have_expired(operator: Operator) -> None:
    cluster = operator.cluster
    processes = [cluster.process(node_id) for node_id in cluster.node_ids]
    lifetimes = CertificateLifetimes(timedelta(seconds=20), security.AUTHORITY_LIFETIME)
    with blocking.Producer(cluster.bootstrap) as connected:
        operator.run("penstock topic create renewals --partitions 1")
        connected.send_and_wait("renewals", b"before")
        CertificateFolder(cluster.home / "tls", datetime.now(UTC).replace(microsecond=0), lifetimes).add([], [])
        wait_until(partial(operator.run, "penstock topic list", code=None), lambda text: "expired" in text)
        connected.send_and_wait("renewals", b"meanwhile")
        operator.type("penstock certificates create")
    operator.type("penstock cluster health")
    assert operator.read("renewals") == ["before", "meanwhile"]
    assert [cluster.process(node_id) for node_id in cluster.node_ids] == processes


@follows("a reader of committed records stops")
def test_a_transaction_stays_open(operator: Operator) -> None:
    def hang(producer: blocking.Producer) -> None:
        with producer.transaction() as transaction:
            transaction.send_and_wait("paid", b"forgotten")
            operator.write("paid", b"behind")
            assert "behind" not in operator.run(read, code=10)
            operator.health_says("TRANSACTION_OPEN", "penstock transaction abort shop")
            operator.type("penstock transaction abort", fill={"ID": "shop"})
            wait_until(partial(operator.run, read, code=None), lambda text: text.split() == ["behind"])

    operator.run("penstock topic create paid --partitions 1")
    read = "penstock consume paid --group shipping --exit-at-end"
    with (
        blocking.Producer(operator.cluster.bootstrap, transactional_id="shop", transaction_timeout_ms=600_000) as shop,
        pytest.raises(TransactionAbortedError),
    ):
        hang(shop)


@follows("a group lags", "a group keeps rebalancing")
def test_a_member_of_a_group_hangs(operator: Operator) -> None:
    member = partial(
        blocking.Consumer, operator.cluster.bootstrap, group="billing", topics=["orders"], start="earliest"
    )
    with member(client_id="stuck", max_poll_interval_ms=20_000) as stuck:
        operator.write("orders", b"first")
        wait_until(partial(stuck.poll, timeout=1))
        operator.write("orders", b"second")
        assert "stuck" in operator.type("penstock group describe", fill={"GROUP": "billing"})
        history = partial(operator.type, "penstock group history", fill={"GROUP": "billing"})
        wait_until(history, lambda text: "max_poll_interval_ms" in text, every_s=0.5)
    assert "second" in operator.read("orders", "--group billing")


@follows("workers get no jobs")
def test_a_worker_holds_the_only_job(operator: Operator) -> None:
    operator.run("penstock topic create mails --partitions 1")
    operator.write("mails", b"hello")
    worker = partial(blocking.Consumer, operator.cluster.bootstrap, queue="mailing", topics=["mails"])
    with worker(client_id="holder") as holder, worker() as idle:
        wait_until(partial(holder.poll, timeout=1))
        assert not idle.poll(timeout=1)
        assert "holder" in operator.type("penstock queue describe", fill={"QUEUE": "mailing"})


@follows("the disks keep filling", "old records are not deleted", "A node cannot know that its clock is wrong")
def test_old_records_stay(operator: Operator) -> None:
    operator.run("penstock topic create events --partitions 1")
    now_ms, day_ms = int(time.time() * 1_000), 86_400_000
    with blocking.Producer(operator.cluster.bootstrap) as producer:
        for value, stamp_ms in ((b"old", -9 * day_ms), (b"future", 3_000_000), (b"behind", -8 * day_ms), (b"new", 0)):
            producer.send_and_wait("events", value, timestamp_ms=now_ms + stamp_ms)
    described = operator.type("penstock topic describe", "events")
    assert "retention_ms" in described
    assert "cleanup_policy" in described
    operator.run(f"penstock topic alter events --config retention_ms={7 * day_ms} --yes")
    wait_until(partial(operator.read, "events"), lambda values: values == ["future", "behind", "new"])
    operator.type("penstock topic trim", "events", "--before", 2)
    wait_until(partial(operator.read, "events"), lambda values: values == ["new"])


@follows("a token has expired", "all administrators' tokens")
def test_the_token_of_an_administrator_has_expired(operator: Operator) -> None:
    """The certificate is that of a user without rights, so that only tokens make an administrator."""
    home = operator.cluster.home

    def save(file: str, printed: str) -> dict[str, str]:
        (token,) = re.findall(r"(?m)^\S{30,}$", printed)
        (home / file).write_text(token)
        return guest | {"PENSTOCK_TOKEN_FILE": str(home / file)}

    operator.run("penstock certificates create tls --user guest")
    guest = {"PENSTOCK_TLS_CERTIFICATE": f"{home}/tls/guest.pem", "PENSTOCK_TLS_KEY": f"{home}/tls/guest-key.pem"}
    ended = save("ended.token", operator.run("penstock user token create admin --expires 2s"))
    wait_until(partial(operator.run, "penstock whoami", code=None, **ended), lambda text: "expired" in text)
    assert "expired" in operator.run("penstock cluster health", code=1, **ended)
    operator.type("penstock user token create", fill={"USER": "admin"}, code=1, **ended)

    rescue = save("rescue.token", operator.type("penstockd add-administrator", on=2, **ended))
    renewed = save("admin.token", operator.type("penstock user token create", fill={"USER": "admin"}, **rescue))
    wait_until(partial(operator.run, "penstock whoami", code=None, **renewed), lambda text: text.startswith("admin"))
    operator.run("penstock user list", **renewed)


@follows("an offset is out of range")
def test_a_group_is_behind_the_start_of_its_topic(operator: Operator) -> None:
    operator.run("penstock topic create clicks --partitions 1")
    operator.write("clicks", b"read")
    read = "penstock consume clicks --group counting --exit-at-end"
    assert operator.read("clicks", "--group counting") == ["read"]
    operator.write("clicks", b"deleted", b"left")
    operator.run("penstock topic trim clicks --before 2")
    assert "OFFSET_BELOW_START" in operator.run(read, code=1)
    operator.type("penstock group seek billing --to earliest", fill={"billing": "counting", "--dry-run": "--yes"})
    assert operator.run(read).split() == ["left"]


@follows("a topic, by mistake")
def test_a_topic_is_deleted_by_mistake(operator: Operator) -> None:
    backups = operator.cluster.home / "backups"
    operator.run("penstock topic create bills --partitions 1")
    operator.write("bills", b"paid")
    assert operator.read("bills", "--group accounting") == ["paid"]
    operator.write("bills", b"open")
    operator.run(f"penstock backup create {backups} --topics bills")
    operator.run("penstock topic delete bills --yes")
    names = {"/backups/main": backups, "orders": "bills"}
    operator.type("penstock backup restore /backups/main --topics orders --dry-run", fill=names)
    assert "does not exist" in operator.run("penstock consume bills --exit-at-end", code=1)
    operator.type("penstock backup restore /backups/main --topics orders$", fill=names)
    assert operator.read("bills") == ["paid", "open"]
    assert operator.read("bills", "--group accounting") == ["open"]
