"""What the transport learns from a program's app: the scheme of its URL, and its limits for sending."""

import threading
import uuid
from typing import Any

import pytest
from celery import Celery, signals

from penstock.client.celery import apps
from penstock.client.celery.settings import Settings, settings_of

TRANSPORT = "penstock.client.celery:Transport"


@pytest.fixture(autouse=True)
def _no_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apps, "_worker_made", threading.Event())


def read(url: str = "penstock://{}", **settings: Any) -> Settings:
    """Read the settings of an app. Nothing connects, and no other test's app has this host."""
    app = Celery(set_as_current=False)
    app.conf.update(broker_url=url.format(f"h{uuid.uuid4().hex}"), broker_transport=TRANSPORT, **settings)
    return settings_of(app.connection_for_write())


@pytest.mark.parametrize("scheme", ["redis", "rediss", "amqp", "sentinel"])
def test_a_url_of_another_broker_is_refused_by_name(scheme: str) -> None:
    with pytest.raises(ValueError, match=f"begins with {scheme}://") as raised:
        read(scheme + "://:secret@{}:6379/0")
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("url", ["{}", "grpc://{}:1", "confluentkafka://{}:1", "amqp://{}:9092"])
def test_a_url_that_has_worked_is_not_refused(url: str) -> None:
    assert read(url).prefix == "celery"


def test_a_program_may_read_from_redis_while_it_moves() -> None:
    app = Celery(set_as_current=False)
    app.conf.update(broker_read_url="redis://moving:6379", broker_write_url="penstock://moving:1")
    assert settings_of(app.connection_for_write()).bootstrap == ("moving:1",)


@pytest.mark.parametrize(
    ("settings", "limit_ms"),
    [
        ({}, None),
        ({"broker_connection_timeout": None}, None),
        ({"task_publish_retry_policy": {"max_retries": None}}, None),
        ({"broker_connection_timeout": 2.5}, 2_000),
        ({"broker_connection_timeout": 4}, 4_000),
        ({"task_publish_retry": False}, 4_000),
        ({"task_publish_retry_policy": {"max_retries": 3}}, 4_000),
        ({"broker_transport_options": {"max_retries": 5}}, 4_000),
        ({"broker_transport_options": {"socket_timeout": 33, "max_retries": 1}}, 30_000),
        ({"broker_transport_options": {"socket_timeout": 30, "socket_connect_timeout": 0.2}}, 1_000),
        ({"broker_transport_options": {"socket_timeout": "5"}}, None),
        ({"broker_transport_options": {"publish_timeout_ms": 9_500}, "broker_connection_timeout": 2}, 9_500),
    ],
)
def test_only_what_a_program_has_set_limits_an_attempt(settings: dict[str, Any], limit_ms: int | None) -> None:
    assert read(**settings).attempt_ms() == limit_ms


def test_connections_with_other_limits_share_their_mailboxes() -> None:
    assert read("penstock://shared:7/limits", broker_connection_timeout=1) == read("penstock://shared:7/limits")


def test_a_worker_is_bound_only_by_the_transports_own_option() -> None:
    assert apps._note_worker in signals.worker_init._live_receivers(None)
    apps._note_worker()
    assert read(broker_connection_timeout=2, task_publish_retry=False).attempt_ms(few_retries=True) is None
    assert read(broker_transport_options={"publish_timeout_ms": 9_500}).attempt_ms() == 9_500
