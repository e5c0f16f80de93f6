"""`penstock topic keys`, `add-partitions` and `copy` on a real node, as users type them."""

import json
import re
import shlex
import shutil
import signal
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from functools import partialmethod
from pathlib import Path

import confluent_kafka
import pytest

from penstock.cli.copying.copier import TopicCopier
from penstock.client import Admin, Consumer, Record, TopicPartition, blocking
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.partitions.cleanup.policy import SMALL_BYTES
from penstock.protocol.keys import partition_of
from tests.cluster.conftest import CALM
from tests.commands import Commands
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.long

RECORDS = 3000
TERMINAL = "\x1b[31mred"
FORMULA = "=1+1"
GUIDE = (Path(__file__).parents[3] / "docs" / "keys.md").read_text()


@pytest.fixture(scope="module")
def boot(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A node that Kafka's clients can use, too."""
    port, *ports = free_ports(3)
    plan = make_plan(ports, limits=CALM | {"compaction_interval_ms": 200})
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=port),))
    with running(formatted(tmp_path_factory.mktemp("keys"), plan)) as cluster:
        fill(cluster.bootstrap)
        yield cluster.bootstrap
    if not request.session.testsfailed:
        shutil.rmtree(cluster.home)


def fill(bootstrap: str) -> None:
    """Make a topic with a heavy key, one without keys, one without records, and the one of docs/keys.md."""
    with blocking.Admin(bootstrap) as admin, blocking.Producer(bootstrap) as producer:
        for topic in ("skewed", "unkeyed", "empty"):
            admin.create_topic(topic, 4)
        for number in range(RECORDS):
            key = "eu" if number % 10 < 6 else [TERMINAL, FORMULA, f"customer {number}"][number % 10 % 3]
            producer.send("skewed", b"%d" % number, key=key.encode())
            producer.send("unkeyed", b"%d" % number)
        admin.create_topic("orders", 6)
        for number in range(1000):
            customer = b"customer-%d" % (number % 100 * 10 + number // 100)
            key = b"eu" if number % 100 < 61 else b"us" if number % 100 < 70 else customer
            producer.send("orders", b"two boxes of tea", key=key)


@pytest.fixture
def penstock(
    boot: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Commands]:
    monkeypatch.setenv("PENSTOCK_HOME", str(tmp_path))
    monkeypatch.setenv("PENSTOCK_BOOTSTRAP", boot)
    monkeypatch.setenv("COLUMNS", "80")
    commands = Commands(capsys)
    yield commands
    commands.end()


def read(boot: str, topic: str) -> list[Record]:
    """Return all committed records."""
    with blocking.Admin(boot) as admin, blocking.Consumer(boot, isolation="read_committed") as consumer:
        partitions = [TopicPartition(topic, one.partition) for one in admin.describe_topic(topic).partitions]
        consumer.assign(partitions, start="earliest")
        ends, records = consumer.end_offsets(partitions, "read_uncommitted"), []
        while any(consumer.position(partition) < end for partition, end in ends.items()):
            records += consumer.poll(10_000)
    return records


def by_key(records: list[Record]) -> dict[bytes | None, list[object]]:
    """Return what a copy must keep, in order."""
    found = defaultdict(list)
    for record in records:
        found[record.key].append((record.value, record.timestamp_ms, list(record.headers)))
    return found


def test_all_records_are_counted_exactly_and_the_heavy_key_is_named(penstock: Commands) -> None:
    found = penstock("topic", "keys", "skewed", "--all")
    assert (found["record_count"], found["records_read"], found["is_complete"]) == (RECORDS, RECORDS, True)
    heavy, at = found["keys"][0], partition_of(b"eu", 4)
    assert (heavy["key"], heavy["records_share"], heavy["partition"]) == ("eu", 0.6, at)
    assert found["advice"][0]["finding"] == "HEAVY_KEY"
    assert f"key `eu` has 60 % of the records: partition {at} will be the limit" in found["advice"][0]["text"]


def test_a_sample_says_nearly_the_same(penstock: Commands) -> None:
    found = penstock("topic", "keys", "skewed", "--sample", "900")
    assert not found["is_complete"]
    assert 600 <= found["records_read"] < RECORDS * 3 // 4
    assert found["record_count"] == RECORDS
    assert 0.5 < found["keys"][0]["records_share"] < 0.7


def test_a_terminal_and_a_spreadsheet_only_show_keys(penstock: Commands) -> None:
    shown = penstock.text("topic", "keys", "skewed")
    assert "\x1b" not in shown
    assert r"\x1b[31mred" in shown
    assert max(map(len, shown.splitlines())) <= 80
    assert f"\n'{FORMULA}," in penstock.text("topic", "keys", "skewed", "--format", "csv")
    assert f"\n{FORMULA}\t" in penstock.text("topic", "keys", "skewed", "--format", "tsv")


def test_topics_without_keys_or_records(penstock: Commands) -> None:
    found = penstock("topic", "keys", "unkeyed")
    assert (found["keyless_share"], found["different_keys"], found["keys"]) == (1, 0, [])
    assert "NO_KEYS" in [one["finding"] for one in found["advice"]]
    assert penstock("topic", "keys", "empty")["advice"][0]["finding"] == "EMPTY"
    assert "no records" in penstock.text("topic", "keys", "empty")


def test_partitions_are_added_without_a_question_only_if_no_order_is_lost(penstock: Commands, boot: str) -> None:
    with blocking.Admin(boot) as admin, blocking.Producer(boot) as producer:
        admin.create_topic("growing", 2)
        add = ("topic", "add-partitions", "growing", "--partitions")
        assert penstock.text(*add, "3").startswith("topic growing extended: 3 partitions")
        for number in range(300):
            producer.send("growing", b"", key=b"%d" % number)
        producer.flush()
        refused = penstock(*add, "6", code=2)["error"]
        assert "copy the topic: `penstock topic copy growing growing-6 --partitions 6`" in refused["message"]
        assert "queues" not in refused["message"]
        admin.create_queue("in-order", ["growing"], ordered=True)
        admin.create_queue("any-order", ["growing"])
        assert "Ordered queues (in-order) could give" in penstock(*add, "6", code=2)["error"]["message"]
        assert len(admin.describe_topic("growing").partitions) == 3
        moved = sum(partition_of(b"%d" % number, 3) != partition_of(b"%d" % number, 6) for number in range(300))
        assert penstock(*add, "6", "--dry-run")["moved_keys_share"] == round(moved / 300, 6)
        assert len(admin.describe_topic("growing").partitions) == 3
        penstock.text(*add, "6", "--yes")
        assert len(admin.add_partitions("growing", 7).partitions) == 7, "programs are not asked"


def test_a_killed_copy_goes_on_and_puts_each_key_into_one_partition_in_order(penstock: Commands, boot: str) -> None:
    def publish(begin: int, end: int) -> None:
        for number in range(begin, end):
            value = None if number % 50 == 0 else b"%d" % number
            headers, key = [("n", b"%d" % number), ("none", None)], b"%d" % (number % 97)
            producer.send("old", value, key=key, headers=headers, timestamp_ms=1_700_000_000_000 + number)
        producer.flush()

    def end_of(isolation: str) -> int:
        return sum(one.offset for one in admin.list_offsets("new", isolation=isolation))

    copy = ("topic", "copy", "old", "new", "--partitions", "5")
    with blocking.Admin(boot) as admin, blocking.Producer(boot) as producer:
        admin.create_topic("old", 2)
        publish(0, 4000)
        admin.add_partitions("old", 3)  # so keys have records in two partitions
        publish(4000, 8000)
        process = penstock.start(*copy, "--follow")
        while not any(topic.name == "new" for topic in admin.list_topics()):
            assert process.poll() is None
        while (copied := end_of("read_committed")) < 4000:
            assert process.poll() is None
        publish(8000, 9000)
        while end_of("read_uncommitted") <= copied:
            assert process.poll() is None
        process.send_signal(signal.SIGKILL)  # probably in the middle of a transaction
        process.wait()
        publish(9000, 9500)
    assert "to new (5 partitions)" in penstock.text(*copy)
    old, new = read(boot, "old"), read(boot, "new")
    assert len(new) == 9500
    assert by_key(new) == by_key(sorted(old, key=lambda record: record.timestamp_ms))
    assert all(record.partition == partition_of(record.key or b"", 5) for record in new)
    assert json.loads(penstock.text(*copy, "--format", "json"))["records"] == 0


def test_a_copy_that_follows_ends_in_order(penstock: Commands, boot: str) -> None:
    process = penstock.start("topic", "copy", "unkeyed", "followed", "--follow")
    with blocking.Admin(boot) as admin:
        while not any(topic.name == "followed" for topic in admin.list_topics()):
            assert process.poll() is None
        while sum(one.offset for one in admin.list_offsets("followed", isolation="read_committed")) < RECORDS:
            assert process.poll() is None
    process.send_signal(signal.SIGINT)
    out, err = process.communicate()
    assert (process.returncode, out.partition(" from")[0]) == (0, f"copied {RECORDS:,} records"), err
    assert sorted(record.value or b"" for record in read(boot, "followed")) == sorted(
        b"%d" % number for number in range(RECORDS)
    )


def test_records_of_others_are_not_mixed_with_a_copy_by_mistake(penstock: Commands, boot: str) -> None:
    with blocking.Admin(boot) as admin:
        admin.create_topic("taken")
    penstock.text("topic", "copy", "empty", "taken")
    with blocking.Producer(boot) as producer:
        producer.send_and_wait("taken", b"mine")
    assert "has records that no known copy" in penstock.text("topic", "copy", "unkeyed", "taken", code=2)
    assert [record.value for record in read(boot, "taken")] == [b"mine"]
    penstock.text("topic", "copy", "unkeyed", "taken", "--yes")
    assert len(read(boot, "taken")) == RECORDS + 1
    assert "itself" in penstock.text("topic", "copy", "taken", "taken", code=2)
    assert "instead of 3" in penstock.text("topic", "copy", "unkeyed", "taken", "--partitions", "3", code=1)


def test_a_copy_has_the_settings_of_its_source(penstock: Commands, boot: str) -> None:
    with blocking.Admin(boot) as admin:
        admin.create_topic("stamped", 2, config={"timestamp_type": "append", "retention_ms": 10**12})
        with blocking.Producer(boot) as producer:
            stamp = producer.send_and_wait("stamped", b"", key=b"k", timestamp_ms=5)
        assert "could copy up to 1 record" in penstock.text("topic", "copy", "stamped", "later", "--dry-run")
        assert not [topic for topic in admin.list_topics() if topic.name == "later"]
        penstock.text("topic", "copy", "stamped", "later")
        config = admin.describe_topic("later").config
    assert (config.retention_ms, config.timestamp_type) == (10**12, "create")
    assert stamp.offset == 0
    assert [record.timestamp_ms for record in read(boot, "later")] == [
        record.timestamp_ms for record in read(boot, "stamped")
    ]


def test_records_that_wait_for_those_of_an_open_transaction_are_not_passed_over(penstock: Commands, boot: str) -> None:
    copy = ("topic", "copy", "held", "ordered", "--partitions", "1")
    with (
        blocking.Admin(boot) as admin,
        blocking.Producer(boot) as producer,
        blocking.Producer(boot, transactional_id="slow", transaction_timeout_ms=900_000) as slow,
    ):
        admin.create_topic("held", 2)
        for time, partition in ((0, 0), (2, 0), (3, 0), (1, 1)):
            producer.send("held", b"%d" % time, partition=partition, timestamp_ms=time)
        producer.flush()
        with slow.transaction() as tx:
            tx.send_and_wait("held", b"4", partition=1, timestamp_ms=4)
            process = penstock.start(*copy)
            while not any(topic.name == "ordered" for topic in admin.list_topics()):
                assert process.poll() is None
            while admin.list_offsets("ordered", isolation="read_committed")[0].offset < 2:
                assert process.poll() is None
            process.send_signal(signal.SIGINT)
            out, err = process.communicate()
            assert (process.returncode, out.partition(" from")[0]) == (130, "copied 2 records"), err
            assert "run the same command again" in err
    penstock.text(*copy)
    assert [record.value for record in read(boot, "ordered")] == [b"0", b"1", b"2", b"3", b"4"]


def values(boot: str, topic: str) -> list[bytes | None]:
    return [record.value for record in read(boot, topic)]


def test_a_copy_ends_at_an_open_transaction_and_its_next_run_goes_on(penstock: Commands, boot: str) -> None:
    def copy(*options: object, code: int) -> tuple[int, bool]:
        done = penstock.run("topic", "copy", "waiting", "waited", *options, "--format", "json", code=code)
        assert ("open transaction" in done.err) == bool(code)
        return done.json["records"], done.json["is_complete"]

    with (
        blocking.Admin(boot) as admin,
        blocking.Producer(boot) as producer,
        blocking.Producer(boot, transactional_id="stuck", transaction_timeout_ms=900_000) as stuck,
    ):
        admin.create_topic("waiting", 1)
        producer.send_and_wait("waiting", b"before")
        with stuck.transaction() as tx:
            tx.send_and_wait("waiting", b"aborted")
            tx.abort()
        assert copy(code=0) == (1, True)
        with stuck.transaction() as tx:
            tx.send_and_wait("waiting", b"open")
            producer.send_and_wait("waiting", b"behind")
            with pytest.MonkeyPatch.context() as patch:  # a short --timeout would fail calls on a busy machine
                patch.setattr(TopicCopier, "run", partialmethod(impatiently, TopicCopier.run))
                assert copy(code=10) == (0, False)
    assert copy(code=0) == (2, True)
    assert values(boot, "waited") == [b"before", b"open", b"behind"]


def test_an_open_transaction_hides_nothing_from_keys_describe_and_trim(penstock: Commands, boot: str) -> None:
    with blocking.Admin(boot) as admin, blocking.Producer(boot, transactional_id="hiding") as producer:
        admin.create_topic("hidden", 1)
        with producer.transaction() as tx:
            tx.send_and_wait("hidden", b"open", key=b"k")
            assert penstock("topic", "keys", "hidden", "--all")["records_read"] == 1
            (described,) = penstock("topic", "describe", "hidden", "--offsets")["topics"]
            assert described["partitions"][0]["end_offset"] == 1
            assert penstock("topic", "trim", "hidden", "--everything", "--dry-run")["offsets"] == 1


async def impatiently(copier: TopicCopier, run, **options) -> None:
    await run(copier, **options | {"patience_s": 0})


def test_a_copy_does_not_go_on_behind_a_tombstone_that_has_expired(penstock: Commands, boot: str) -> None:
    def has_expired() -> bool:
        producer.send_and_wait("secrets", bytes(2 * SMALL_BYTES), key=b"eve")  # after less, compaction would pause
        keys = ("--property", "print.key=true", "--property", "print.value=false")
        return penstock.run("consume", "secrets", "--max-records", 1, "--from-beginning", *keys).out.split() == ["eve"]

    config = {"cleanup_policy": "compact", "delete_retention_ms": 1, "max_compaction_lag_ms": 1, "min_dirty_ratio": 0}
    with blocking.Admin(boot) as admin, blocking.Producer(boot) as producer:
        admin.create_topic("secrets", 1, config=config)
        producer.send_and_wait("secrets", b"secret", key=b"ada")
        penstock.run("topic", "copy", "secrets", "kept")
        producer.send_and_wait("secrets", None, key=b"ada")
        wait_until(has_expired, every_s=0.2)
        for _ in range(2):
            said = penstock.run("topic", "copy", "secrets", "kept", code=10).err
            assert "deleted keys would stay" in said
        group = re.findall("`penstock group seek (.*?) ", said)[0]
        (before,) = admin.group_offsets(group).values()
        penstock.run(*shlex.split(re.findall("`penstock (.*?)`", said)[0]))
        (after,) = admin.group_offsets(group).values()
        assert (after.offset, after.commit_time_ms > before.commit_time_ms) == (before.offset, True)


def test_a_copy_that_a_trim_has_passed_stays_incomplete_until_that_is_accepted(penstock: Commands, boot: str) -> None:
    def copy(code: int) -> tuple[int, int, bool]:
        found = penstock.run("topic", "copy", "trimmed", "gapped", "--format", "json", code=code).json
        return found["records"], found["lost_offsets"], found["is_complete"]

    def publish(partition: int, *numbers: int) -> None:
        for number in numbers:
            producer.send_and_wait("trimmed", b"%d" % number, partition=partition)

    with blocking.Admin(boot) as admin, blocking.Producer(boot) as producer:
        admin.create_topic("trimmed", 1)
        publish(0, 0, 1, 2)
        admin.trim_topic("trimmed", 1)
        assert copy(0) == (2, 0, True)
        publish(0, 3, 4, 5)
        admin.trim_topic("trimmed", 5)
        assert copy(10) == (1, 2, False)
        admin.add_partitions("trimmed", 2)
        publish(1, 6, 7)
        admin.trim_topic("trimmed", {1: 1})
        assert copy(10) == (1, 3, False)
    again = penstock.run("topic", "copy", "trimmed", "gapped", code=10)
    assert "gapped lacks 3 offsets" in again.err
    penstock.run(*shlex.split(re.findall("`penstock (.*?)`", again.err)[0]))
    assert copy(0) == (0, 0, True)
    assert values(boot, "gapped") == [b"1", b"2", b"5", b"7"]


@pytest.mark.parametrize(("config", "lost"), [({}, 2), ({"retention_ms": 10**12}, 0)], ids=["trimmed", "expired"])
def test_records_that_are_deleted_when_a_copy_begins(penstock: Commands, boot: str, monkeypatch, config, lost) -> None:
    source, target, enter = f"moving-{lost}", f"moved-{lost}", Consumer.__aenter__

    async def after_a_trim(consumer: Consumer) -> Consumer:
        async with Admin(boot) as admin:
            await admin.trim_topic(source, 2)
        return await enter(consumer)

    with blocking.Admin(boot) as admin, blocking.Producer(boot) as producer:
        admin.create_topic(source, 1, config=config)
        for value in (b"a", b"b", b"c"):
            producer.send_and_wait(source, value)
    with monkeypatch.context() as patch:
        patch.setattr(Consumer, "__aenter__", after_a_trim)
        found = penstock.run("topic", "copy", source, target, "--format", "json", code=10 if lost else 0).json
    assert (found["lost_offsets"], found["is_complete"], values(boot, target)) == (lost, not lost, [b"c"])


def test_the_guide_shows_what_the_commands_do(penstock: Commands) -> None:
    """But for the sizes on the disk, which depend on the batches."""
    examples = re.findall(r"^\$ penstock (.*)\n((?:.*\n)*?)```$", GUIDE, re.MULTILINE)
    assert len(examples) == 2
    for command, expected in examples:
        found = penstock.text(*shlex.split(command))
        assert _without_sizes(found) == _without_sizes(expected)


def _without_sizes(text: str) -> str:
    return re.sub(r"^( +\d+ +\d+) +\d+", r"\1", text, flags=re.MULTILINE)


def test_the_guides_programs_run(boot: str) -> None:
    programs = re.findall(r"^```python\n(.*?)^```$", GUIDE, re.MULTILINE | re.DOTALL)
    assert len(programs) == 2
    for program in programs:
        names = {"BOOTSTRAP": boot}
        exec(compile(program, "docs/keys.md", "exec"), names)
        names["main"]()


def test_kafkas_producers_place_keys_where_a_copy_has_them(penstock: Commands, boot: str) -> None:
    """Those of librdkafka need the setting that docs/keys.md names."""
    penstock.text("topic", "copy", "orders", "for-kafka", "--partitions", "7")
    copied = read(boot, "for-kafka")
    places = {record.key: record.partition for record in copied}
    later = confluent_kafka.Producer({"bootstrap.servers": boot, "partitioner": "murmur2_random"})
    for key in places:
        later.produce("for-kafka", b"later", key=key)
    assert later.flush(60) == 0
    records = read(boot, "for-kafka")
    assert len(records) == len(copied) + len(places)
    assert all(record.partition == places[record.key] for record in records)
    assert penstock("topic", "keys", "for-kafka", "--all")["elsewhere_share"] == 0
