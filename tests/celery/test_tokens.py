"""Celery shows no token of a URL, and connections keep it."""

import pickle
from types import SimpleNamespace
from typing import Any

import pytest
from celery import Celery
from celery.app import utils
from celery.worker.consumer import Connection as ConnectionStep
from kombu import Connection

from penstock.client.celery import tokens
from penstock.client.celery.settings import settings_of

TOKEN = "s3cr3t_Token-1"
ONE = f"penstock://:{TOKEN}@127.0.0.1:1/shop"
TWO = f"{ONE};penstock://:{TOKEN}@127.0.0.1:2/shop"
URLS = [ONE, TWO, TWO.split(";"), f"{ONE};penstock://127.0.0.1:2", f"penstock://127.0.0.1:2;{ONE}"]


@pytest.fixture(autouse=True)
def _no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("CELERY_BROKER_URL", "CELERY_BROKER_READ_URL", "CELERY_BROKER_WRITE_URL"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.parametrize("url", URLS)
@pytest.mark.parametrize("name", ["broker_url", "broker_write_url", "CELERY_BROKER_URL", "CELERY_BROKER_WRITE_URL"])
def test_the_report_and_the_settings_have_no_token(name: str, url: Any) -> None:
    with Celery(set_as_current=False) as app:
        app.config_from_object({name: url}, namespace="CELERY" if name.isupper() else None)
        shown = app.bugreport() + repr(app.conf.table(with_defaults=True))
        assert "transport:penstock" in shown
        assert TOKEN not in shown
        assert settings_of(app.connection()).tls == (("token", TOKEN),)


@pytest.mark.parametrize("url", URLS)
def test_a_workers_stats_and_reprs_have_no_token(url: Any) -> None:
    connection = Connection(url)
    shown = [repr(connection), connection.as_uri(), repr(settings_of(connection))]
    shown.append(repr(ConnectionStep.info(None, SimpleNamespace(connection=connection))))
    assert TOKEN not in "".join(shown)


@pytest.mark.parametrize("url", URLS)
def test_failover_and_copies_keep_the_token(url: Any) -> None:
    connection = Connection(url)
    for _ in range(3):
        ConnectionStep.info(None, SimpleNamespace(connection=connection))
        for one in (connection, connection.clone(), pickle.loads(pickle.dumps(connection))):
            assert settings_of(one).tls == (("token", TOKEN),)
        connection.maybe_switch_next()


def test_only_tokens_are_hidden() -> None:
    others = {"url": "redis://:password@host", "plain": "penstock://a:1/x;penstock://b:2", "steps": (0, [3])}
    assert tokens.hide(others) == others
    assert tokens.hide("penstock://a:1;penstock://me:p@ss@b:2") == "penstock://a:1;penstock://me:********@b:2"


def test_celery_is_adapted_once() -> None:
    tokens.adapt()
    adapted = utils.filter_hidden_settings
    tokens.adapt()
    assert utils.filter_hidden_settings is adapted
