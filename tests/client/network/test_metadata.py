"""How a client keeps what it knows about the cluster up to date."""

from collections.abc import Iterator

import pytest

from penstock.client import Consumer
from penstock.client.network import metadata as metadata_module
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.client.conftest import until
from tests.client.reference_server import Cluster


async def test_a_refresh_that_no_broker_answered_is_repeated_soon(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody asks for it again: who needs a new leader waits for the news."""
    monkeypatch.setattr(metadata_module, "REFRESH_INTERVAL_MS", 3_600_000)
    async with Consumer(cluster.bootstrap()) as consumer:
        metadata = consumer._runtime.session.metadata
        refresh, failures = metadata.refresh, iter([Reason.NOT_SERVING, Reason.OUTCOME_UNKNOWN])
        refreshed = False

        async def fails_twice(timeout_ms: int, *, at_controller: bool = False) -> None:
            nonlocal refreshed
            _raise_next(failures)
            await refresh(timeout_ms, at_controller=at_controller)
            refreshed = True

        monkeypatch.setattr(metadata, "refresh", fails_twice)
        metadata.refresh_soon()
        await until(lambda: refreshed)


def _raise_next(reasons: Iterator[Reason]) -> None:
    for reason in reasons:
        raise PenstockError(reason, "injected")
