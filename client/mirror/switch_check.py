"""Compares who may use the mirrored topics at both sites, for the reports that `mirror status` shows."""

from collections.abc import Callable

from penstock.client.mirror.partition import MirrorCoverage
from penstock.client.mirror.quotas import MirroredTopics
from penstock.client.mirror.source import MirrorSource
from penstock.client.mirror.target import MirrorTarget


class SwitchCheck:
    """The task that compares the sites. It writes its result to `coverage`, and `tell` hears of each change."""

    def __init__(
        self, source: MirrorSource, target: MirrorTarget, coverage: MirrorCoverage, tell: Callable[[str], None]
    ) -> None:
        self._source = source
        self._target = target
        self._coverage = coverage
        self._tell = tell
        self._topics: MirroredTopics | None = None

    def note_topics(self, topics: MirroredTopics) -> None:
        """Note the result of a comparison of the topics."""
        self._topics = topics

    async def run(self) -> None:
        """Compare until it is cancelled."""
