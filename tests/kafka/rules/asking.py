"""Requests to a cluster of one node, and their answers as short texts that are the same for Kafka and for Penstock."""

import itertools
import time
from collections.abc import Iterable, Sequence
from typing import Any

from penstock.node.kafka.errors import ErrorCode
from tests.kafka.access.raw_client import RawClient

TOPIC, OF_TOPIC, NO_ID = 2, 1, bytes(16)
SET, DELETE, APPEND, SUBTRACT = range(4)
TIMEOUT_MS = 30_000
PASSING = {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.NOT_COORDINATOR}
Settings = Iterable[tuple[str, str | None]]


def _code(number: int) -> str:
    return "ok" if number == 0 else next((code.name for code in ErrorCode if code == number), str(number))


class Asker:
    """`lag_s`: how long a change takes to show after its answer, which is not at once with Kafka."""

    def __init__(self, client: RawClient, lag_s: float = 0) -> None:
        self._call, self._lag_s, self._numbers = client.call, lag_s, itertools.count()
        self.message = ""
        """Of the last answer about a topic."""

    def _changed(self, result: Any) -> str:
        self.message = result.error_message or ""
        if self._lag_s and not result.error_code:
            time.sleep(self._lag_s)
        return _code(result.error_code)

    def _new_topic(self, settings: Settings = ()) -> str:
        name = f"case-{next(self._numbers)}"
        assert self.create(name, settings=settings, validate_only=False).startswith("ok")
        return name

    # ---- topics

    def create(
        self,
        name: str = "new",
        shape: tuple[int, int] = (1, 1),
        assignments: Sequence[tuple[int, list[int]]] = (),
        settings: Settings = (),
        *,
        validate_only: bool = True,
    ) -> str:
        topics = [(name, *shape, assignments, list(settings))]
        (made,) = self._call("CreateTopics", topics=topics, timeout_ms=TIMEOUT_MS, validate_only=validate_only).topics
        code = self._changed(made)
        return code if made.error_code else f"ok {made.num_partitions}x{made.replication_factor}"

    def setting(self, *settings: tuple[str, str | None]) -> str:
        """Whether a new topic may have the settings, and how a topic shows them, each with the number of its type."""
        self.create("changed", validate_only=False)
        code = self.create(settings=settings)
        if not code.startswith("ok"):
            return code
        result = self._call("AlterConfigs", resources=[(TOPIC, "changed", settings)]).responses[0]
        return self._changed(result) + self._shown("changed")

    def _shown(self, name: str) -> str:
        configs = self._call("DescribeConfigs", resources=[(TOPIC, name, None)]).results[0].configs
        found = (one for one in configs if one.config_source == OF_TOPIC)
        return "".join(sorted(f" {one.name}={one.value!r}/{one.config_type}" for one in found))

    def create_beside(self, present: str, name: str) -> str:
        assert self.create(present, validate_only=False).startswith("ok")
        return self.create(name)

    def create_together(self, *names: str) -> str:
        topics = [(name, 1, 1, [], []) for name in names]
        made = self._call("CreateTopics", topics=topics, timeout_ms=TIMEOUT_MS, validate_only=True).topics
        return " ".join(sorted(_code(one.error_code) for one in made))

    def about(self, name: str) -> str:
        """What the requests that name a topic say about one that does not exist."""
        resources = [(TOPIC, name, [])]
        answers = (
            self._call("Metadata", 9, topics=[(NO_ID, name)], allow_auto_topic_creation=False).topics[0],
            self._call("DescribeTopicPartitions", topics=[(name,)]).topics[0],
            self._call("DescribeConfigs", resources=resources).results[0],
            self._call("IncrementalAlterConfigs", resources=resources).responses[0],
            self._call("CreatePartitions", topics=[(name, 2, None)], timeout_ms=TIMEOUT_MS).results[0],
            self._call("DeleteTopics", 5, topic_names=[name], timeout_ms=TIMEOUT_MS).responses[0],
            self._call("DescribeProducers", topics=[(name, [0])]).topics[0].partitions[0],
        )
        return " ".join(_code(one.error_code) for one in answers)

    def grow(self, count: int, replicas: list[list[int]] | None = None, times: int = 1, **options: bool) -> str:
        name = self._new_topic()
        topics = [(name, count, None if replicas is None else [(each,) for each in replicas])] * times
        results = self._call("CreatePartitions", topics=topics, timeout_ms=TIMEOUT_MS, **options).results
        codes = " ".join(self._changed(one) for one in results)
        return f"{codes} {len(self._call('Metadata', 9, topics=[(NO_ID, name)]).topics[0].partitions)}"

    def alter(self, api: str, before: Settings, steps: Sequence[tuple[Any, ...]], **options: bool) -> str:
        name = self._new_topic(before)
        code = self._changed(self._call(api, resources=[(TOPIC, name, steps)], **options).responses[0])
        return code + self._shown(name)

    def described(self, name: str) -> str:
        """Value and type of a setting that was not set."""
        self.create("plain", validate_only=False)
        configs = self._call("DescribeConfigs", resources=[(TOPIC, "plain", [name])]).results[0].configs
        return " ".join(f"{one.value!r} of type {one.config_type}" for one in configs) or "nothing"

    # ---- coordinators

    def _coordinated(self, kind: int, key: str, api: str, version: int, **fields: Any) -> str:
        """Ask as clients do: for the coordinator first, and again while it is not ready."""
        deadline = time.monotonic() + TIMEOUT_MS / 1000
        while True:
            code = self._call("FindCoordinator", 3, key=key, key_type=kind).error_code
            if not code:
                answer = self._call(api, version, **fields)
                code = (answer.topics[0].partitions[0] if api == "OffsetCommit" else answer).error_code
            if code not in PASSING or time.monotonic() > deadline:
                return _code(code)

    def commit(self, group: str = "committing", metadata: str | None = "", offset: int = 0) -> str:
        self.create("plain", validate_only=False)
        topics = [("plain", NO_ID, [(0, offset, -1, metadata)])]
        return self._coordinated(0, group, "OffsetCommit", 8, group_id=group, topics=topics)

    def join(self, group: str | None = None, session_ms: int = 10_000, rebalance_ms: int = 10_000, **more: Any) -> str:
        """As a static member, which is admitted at once. `client_id` is that of the request's header."""
        group = f"joining-{next(self._numbers)}" if group is None else group
        subscription = b"\0\0" + b"\0\0\0\1\0\5plain" + b"\xff\xff\xff\xff"
        fields = {"group_instance_id": "i", "protocol_type": "consumer", "protocols": [("range", subscription)]} | more
        times = {"session_timeout_ms": session_ms, "rebalance_timeout_ms": rebalance_ms}
        return self._coordinated(0, group, "JoinGroup", 7, group_id=group, **times, **fields)

    def heartbeat(self, group: str | None = None, **more: Any) -> str:
        """The first one of a member of KIP-848."""
        group = f"joining-{next(self._numbers)}" if group is None else group
        fields = {"member_id": "m", "rebalance_timeout_ms": 10_000, "subscribed_topic_names": ["plain"]} | more
        return self._coordinated(0, group, "ConsumerGroupHeartbeat", 1, group_id=group, topic_partitions=[], **fields)

    def begin(self, name: str | None = None, timeout_ms: int = 60_000, **more: Any) -> str:
        name = f"transacting-{next(self._numbers)}" if name is None else name
        fields = {"transactional_id": name, "transaction_timeout_ms": timeout_ms} | more
        return self._coordinated(1, name, "InitProducerId", 4, **fields)
