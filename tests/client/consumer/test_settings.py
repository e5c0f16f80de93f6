"""The settings of a consumer and of process(): explicit keyword parameters, the same in both faces."""

import inspect
from collections.abc import Callable
from dataclasses import fields
from typing import Any, get_type_hints

import pytest

from penstock.client import Consumer, InvalidRequestError, RebalanceListener, Skip, Timestamp, blocking
from penstock.client.consumer.group.options import GroupConfig
from penstock.client.consumer.options import ConsumerConfig, ConsumerOptions
from penstock.client.consumer.processing.options import ProcessConfig
from tests.refusing import REFUSING

FACES = pytest.mark.parametrize("face", [Consumer, blocking.Consumer], ids=["asyncio", "blocking"])
OTHERS: ConsumerOptions = {
    "group": "billing",
    "topics": ("orders",),
    "pattern": "orders.*",
    "start": Timestamp(5),
    "listener": RebalanceListener(),
    "auto_commit": False,
    "auto_commit_interval_ms": 7,
    "instance_id": "one",
    "client_id": "two",
    "assignor": "range",
    "session_timeout_ms": 1_001,
    "rebalance_timeout_ms": 1_002,
    "max_poll_interval_ms": 1_003,
    "isolation": "read_uncommitted",
    "on_divergence": "continue",
    "check_crc": False,
    "prefetch_bytes": 1_004,
    "max_response_bytes": 1_005,
    "request_timeout_ms": 1_006,
    "credentials": None,
    "address_map": {"a:1": "b:2"},
    "rack": "a",
}
"""Another value than the default for each."""
SCHEMAS = {"value_schema", "key_schema", "on_undecodable"}
"""These also decide the types of keys and values."""
OF_QUEUES = {"queue", "ordered", "lease_ms", "auto_extend_ms"}
"""These exclude a group: queue/test_options.py."""


def settings_of(function: Callable[..., Any]) -> dict[str, Any]:
    """Defaults of the keyword-only parameters."""
    parameters = inspect.signature(function).parameters.values()
    named = [one for one in parameters if one.kind is inspect.Parameter.KEYWORD_ONLY]
    return {one.name: one.default for one in named if one.name not in SCHEMAS | OF_QUEUES}


@FACES
def test_each_setting_is_an_explicit_parameter_with_its_type_and_default(face: type) -> None:
    settings, hints = settings_of(face), get_type_hints(face.__init__)
    waits = {"request_timeout_ms": int | None}  # None: as long as the default, but not for a cluster that refuses
    options = get_type_hints(ConsumerOptions)
    assert options.keys() - settings.keys() == SCHEMAS | OF_QUEUES <= hints.keys()
    assert {name: hints[name] for name in settings} == {name: options[name] for name in settings} | waits
    config = Consumer(REFUSING).config
    assert config == ConsumerConfig()
    defaults = {field.name: field.default for kind in (ConsumerConfig, GroupConfig) for field in fields(kind)}
    assert settings == defaults | {"group": None, "request_timeout_ms": None}


@FACES
def test_each_setting_arrives(face: Any) -> None:
    consumer = face(REFUSING, **OTHERS)
    assert set(OTHERS) == set(settings_of(face))
    for name, value in OTHERS.items():
        holder = consumer.group_config if hasattr(consumer.group_config, name) else consumer.config
        assert getattr(holder, name) == value, name


@FACES
def test_a_wrong_setting_is_refused_by_name(face: Any) -> None:
    with pytest.raises(TypeError, match="isolaton"):
        face(REFUSING, isolaton="read_committed")
    with pytest.raises(InvalidRequestError, match="isolation is 'dirty'"):
        face(REFUSING, isolation="dirty")


@FACES
def test_process_has_explicit_parameters_too(face: Any) -> None:
    settings, hints = settings_of(face.process), get_type_hints(face.process)
    assert {name: hints[name] for name in settings} == get_type_hints(ProcessConfig)
    assert ProcessConfig(**settings) == ProcessConfig()


async def test_each_setting_of_process_arrives(monkeypatch: pytest.MonkeyPatch) -> None:
    options = {
        "concurrency": 2,
        "parse": str,
        "on_failure": Skip(),
        "max_in_flight": 3,
        "commit_interval_ms": 4,
        "keyless": "any",
        "cancel_lost": False,
        "tracing": True,
        "job_timeout_ms": 500,
        "stop_timeout_ms": 6,
        "context": "worker",
        "alter_queue": True,
    }
    assert set(options) == set(settings_of(Consumer.process))
    told = []

    async def run(handler: object, config: ProcessConfig) -> None:
        told.append(config)

    consumer = Consumer(REFUSING)
    monkeypatch.setattr(consumer.processor, "run", run)
    await consumer.process(print, **options)
    with blocking.Consumer(REFUSING) as other:
        monkeypatch.setattr(other.processor, "run", run)
        other.process(print, **options)
    assert told == [ProcessConfig(**options)] * 2
