"""A node answers at the edges of Kafka's rules as Kafka does, but for the differences that docs/kafka.md states."""

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import grpc
import pytest

from penstock.cli import run
from penstock.client import InvalidRequestError, blocking
from penstock.node.kafka.errors import ErrorCode
from penstock.testing import LocalBroker
from penstock.testing.broker import LIMITS
from penstock.v1 import topic_service_pb2 as pb
from penstock.v1.topic_service_pb2_grpc import TopicServiceStub
from tests.cluster.conftest import CALM
from tests.kafka.access.raw_client import RawClient
from tests.kafka.rules.asking import NO_ID, OF_TOPIC, TOPIC, Asker
from tests.kafka.rules.cases import KINDS, LONG, Case, recorded

pytestmark = pytest.mark.long

INVALID, UNKNOWN = "INVALID_TOPIC_EXCEPTION", "UNKNOWN_TOPIC_OR_PARTITION"
_LONG_IDS = ("'g'*250", "'g'*1000", "'ü'*1000", "'g'*32000")
DIFFERENCES = {
    # Defaults, and the reserved names.
    "described('max.message.bytes')": "'8388608' of type 3",
    "described('retention.ms')": "'-1' of type 5",
    "create('__offsets')": INVALID,
    # Limits that cannot be met by capping.
    **{f"{method}({name})": "INVALID_GROUP_ID" for method in ("commit", "join") for name in _LONG_IDS},
    "commit('')": "INVALID_GROUP_ID",
    **{f"heartbeat({name})": "INVALID_GROUP_ID" for name in ("'h'*250", "'h'*1000", "'ö'*1000", "'h'*32000")},
    **{f"begin({name})": "INVALID_REQUEST" for name in _LONG_IDS},
    **{
        f"{call}='i'*{length})": "INVALID_REQUEST"
        for call in ("join(group_instance_id", "heartbeat(instance_id", "heartbeat(member_id")
        for length in (250, 1000)
    },
    "commit(metadata='€'*4096)": "OFFSET_METADATA_TOO_LARGE",
    # Other versions or setups of Kafka take these.
    "setting(('segment.bytes', '14'))": "ok segment.bytes='14'/3",
    "setting(('segment.bytes', '1048575'))": "ok segment.bytes='1048575'/3",
    "setting(('remote.storage.enable', 'true'))": "ok remote.storage.enable='true'/1",
    "setting(('message.timestamp.difference.max.ms', '1'))": "ok message.timestamp.difference.max.ms='1'/5",
    "join(session_ms=5999)": "ok",
    "heartbeat(member_id='')": "ok",
    # These are taken too: their meaning is clear.
    "setting(('max.compaction.lag.ms', '-1'))": "ok max.compaction.lag.ms='-1'/5",
    "setting(('message.timestamp.before.max.ms', '-1'))": "ok message.timestamp.before.max.ms='-1'/5",
    f"setting(('min.compaction.lag.ms', '{LONG}'), ('max.compaction.lag.ms', '{LONG - 1}'))": (
        f"ok max.compaction.lag.ms='{LONG - 1}'/5 min.compaction.lag.ms='{LONG}'/5"
    ),
    "create_beside('a.b', 'a_b')": "ok 1x1",
    "create_beside('c_d.e', 'c.d_e')": "ok 1x1",
    "grow(2, [])": "ok 2",
    **{f"heartbeat({what})": "ok" for what in ("'  '", "instance_id=''", "rack_id=''", "rebalance_timeout_ms=-1")},
    # Refused by both, here with a code that says more.
    "about('')": " ".join([*[INVALID] * 4, UNKNOWN, UNKNOWN, INVALID]),
    "heartbeat('')": "INVALID_GROUP_ID",
    "create(shape=(10001, 1))": "INVALID_PARTITIONS",
    "create(shape=(2147483647, 1))": "INVALID_PARTITIONS",
}


@pytest.fixture(scope="module")
def broker() -> Iterator[LocalBroker]:
    with patch.dict(LIMITS, CALM):
        started = LocalBroker().start()
    with closing(started):
        yield started


@pytest.fixture(scope="module")
def asker(broker: LocalBroker) -> Iterator[Asker]:
    with RawClient(int(broker.bootstrap.rpartition(":")[2])) as client:
        yield Asker(client)


def test_each_case_has_kafkas_answer() -> None:
    kafkas = recorded()
    assert kafkas.keys() == {str(one) for kind in KINDS for one in kind()}
    assert all(kafkas[case] != ours for case, ours in DIFFERENCES.items())


@pytest.mark.parametrize("kind", KINDS)
def test_the_answers_are_kafkas(asker: Asker, kind: Callable[[], Iterator[Case]]) -> None:
    expected = recorded() | DIFFERENCES
    answers = {str(one): one.answer(asker) for one in kind()}
    wrong = [f"{case} -> {ours}, not {expected[case]}" for case, ours in answers.items() if ours != expected[case]]
    assert not wrong, "\n".join(wrong)


def test_refusals_use_the_names_that_the_caller_used(asker: Asker, broker: LocalBroker) -> None:
    lags = {"min.compaction.lag.ms": "6", "max.compaction.lag.ms": "5"}
    expected = "max.compaction.lag.ms 5 ms is below min.compaction.lag.ms 6 ms"
    assert asker.create(settings=lags.items()) == "INVALID_CONFIG"
    assert asker.message == expected
    assert asker.alter("AlterConfigs", [], list(lags.items())) == "INVALID_CONFIG"
    assert asker.message == expected
    with blocking.Admin(broker.bootstrap) as admin:
        with pytest.raises(InvalidRequestError, match=expected):
            admin.create_topic("lags", config=lags)
        with pytest.raises(InvalidRequestError, match=r"retention\.ms is 'x'"):
            admin.alter_topic(broker.new_topic(), {"retention.ms": "x"})


def test_a_negative_offset_takes_the_committed_one_away(asker: Asker, broker: LocalBroker) -> None:
    with blocking.Admin(broker.bootstrap) as admin:
        for offset, expected in ((0, [0]), (-2, [])):
            assert asker.commit("resetting", offset=offset) == "ok"
            assert [one.committed.offset for one in admin.describe_group("resetting").partitions] == expected
    assert asker.join("busy") == "ok"
    assert asker.commit("busy", offset=-1) == asker.commit("busy", offset=0) == "UNKNOWN_MEMBER_ID"


@pytest.mark.parametrize(
    ("commits", "expected"),
    [
        ([{0: 3, 1: -1}, {1: 7}], {0: 3, 1: 7}),
        ([{0: 3}, {1: 7}, {1: -1}], {0: 3}),
        ([{0: 3}, {0: -1}, {0: 4}], {0: 4}),
    ],
)
def test_negative_offsets_keep_their_turn(
    asker: Asker, broker: LocalBroker, commits: list[dict[int, int]], expected: dict[int, int]
) -> None:
    name = broker.new_topic(partitions=2)
    assert asker.commit(name) == "ok"
    requests = [
        {"group_id": name, "topics": [(name, NO_ID, [(index, offset, -1, "") for index, offset in one.items()])]}
        for one in commits
    ]
    with RawClient(int(broker.bootstrap.rpartition(":")[2])) as client:
        answers = client.together("OffsetCommit", 8, requests)
    assert {one.error_code for answer in answers for one in answer.topics[0].partitions} == {0}
    with blocking.Admin(broker.bootstrap) as admin:
        rows = admin.describe_group(name).partitions
    assert {one.partition: one.committed.offset for one in rows if one.topic == name} == expected


def test_rule_20_a_member_that_has_dropped_its_id_sets_no_offset(asker: Asker, broker: LocalBroker) -> None:
    """librdkafka keeps its generation after UNKNOWN_MEMBER_ID, which every other cluster answers."""
    name = broker.new_topic()
    assert asker.commit(name) == asker.begin(name) == "ok"
    with RawClient(int(broker.bootstrap.rpartition(":")[2])) as client:
        began = client.call("DescribeTransactions", transactional_ids=[name]).transaction_states[0]
        plain = {"generation_id_or_member_epoch": 3, "topics": [(name, NO_ID, [(0, 15, -1, "")])]}
        staged = plain | {"topics": [(name, NO_ID, [(0, 0, -1, "")])], "transactional_id": name}
        producer = {"producer_id": began.producer_id, "producer_epoch": began.producer_epoch}
        answers = [
            client.call("OffsetCommit", 8, group_id=name, **plain),
            client.call("TxnOffsetCommit", 3, group_id=name, **staged, **producer),
        ]
    assert [answer.topics[0].partitions[0].error_code for answer in answers] == [ErrorCode.UNKNOWN_MEMBER_ID] * 2
    with blocking.Admin(broker.bootstrap) as admin:
        assert [one.topic for one in admin.describe_group(name).partitions] == ["plain"]


def test_settings_of_kafka_3_are_kept(asker: Asker) -> None:
    """MirrorMaker copies them from such a cluster."""
    answer = asker.setting(("message.format.version", "2.8-IV1"), ("message.downconversion.enable", "false"))
    assert answer == "ok message.downconversion.enable='false'/1 message.format.version='2.8-IV1'/2"


def test_what_a_topic_has_can_be_written_back(broker: LocalBroker) -> None:
    """Earlier versions kept any value, and AlterConfigs must repeat all that is to stay."""
    config = pb.TopicConfig(explicit=["compression.type=none", "segment.size=5"])
    with grpc.insecure_channel(broker.bootstrap) as channel:
        TopicServiceStub(channel).CreateTopic(pb.CreateTopicRequest(name="earlier", config=config), timeout=30)
    settings = [("compression.type", "none"), ("segment.size", "5"), ("retention.ms", "5000")]
    with RawClient(int(broker.bootstrap.rpartition(":")[2])) as client:
        (result,) = client.call("AlterConfigs", resources=[(TOPIC, "earlier", settings)]).responses
        assert result.error_message is None
        (found,) = client.call("DescribeConfigs", resources=[(TOPIC, "earlier", None)]).results
    assert {(one.name, one.value) for one in found.configs if one.config_source == OF_TOPIC} == set(settings)


@pytest.mark.parametrize("policy", ["compact", ""])
def test_a_topic_with_a_retention_without_effect_is_copied(
    asker: Asker, broker: LocalBroker, policy: str, capsys: pytest.CaptureFixture[str]
) -> None:
    name = f"kept-{policy}"
    settings = [("cleanup.policy", policy), ("retention.ms", "5000"), ("retention.bytes", "7000")]
    assert asker.create(name, settings=settings, validate_only=False) == "ok 1x1"
    assert run(["topic", "copy", name, f"{name}-copy", "--bootstrap-server", broker.bootstrap]) == 0
    assert "has no effect" in "".join(capsys.readouterr())
    with blocking.Admin(broker.bootstrap) as admin:
        config = admin.describe_topic(f"{name}-copy").config
    assert (config.cleanup_policy, config.retention_ms, config.retention_bytes) == (policy or "none", None, 0)


def test_a_retention_beside_compact_is_restored_from_a_backup(
    asker: Asker, broker: LocalBroker, tmp_path: Path
) -> None:
    settings = [("cleanup.policy", "compact"), ("retention.ms", "5000")]
    assert asker.create("__changelog", settings=settings, validate_only=False) == "ok 1x1"
    there = ["--bootstrap-server", broker.bootstrap]
    assert run(["backup", "create", str(tmp_path), *there]) == 0
    with blocking.Admin(broker.bootstrap) as admin:
        admin.delete_topic("__changelog")
        assert run(["backup", "restore", str(tmp_path), "--topics", "__changelog", *there]) == 0
        config = admin.describe_topic("__changelog").config
    assert (config.cleanup_policy, config.retention_ms, config.restoring) == ("compact", 5000, "")
