"""Fixtures of the tests of process()."""

import pytest

from penstock.client.consumer import seen_notes


@pytest.fixture(autouse=True)
def _short_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    """The end of a run waits for its poll: not as long as an application's may."""
    monkeypatch.setattr("penstock.client.consumer.processing.run.TICK_S", 0.02)


@pytest.fixture(autouse=True)
def _nothing_seen() -> None:
    """The process remembers that an earlier test has asked for the end of a topic of the same name."""
    seen_notes._seen.clear()
