"""The command lines with which a chaos run calls `penstock mirror`, and the parsing of their output. Pure."""

import json
from dataclasses import dataclass
from typing import Any

from penstock.chaos.mirror_options import MirrorOptions
from penstock.chaos.workload.process import WorkloadError

DONE = (0, 10)
"""Exit codes of success. 10: the topics are promoted, but the source has grown or could not be asked afterwards."""


@dataclass(frozen=True, slots=True)
class MirrorCommands:
    """The arguments after `penstock mirror`."""

    source: str
    target: str
    """The target's addresses, comma separated."""
    options: MirrorOptions

    def run(self) -> list[str]:
        """Return the arguments that copy all topics from the source to the target."""
        return ["run", "--from", self.source, "--bootstrap-server", self.target]

    def move_group(self, group: str) -> list[str]:
        """Return the arguments that move a consumer group to the target."""
        return ["move-group", group, "--from", self.source, "--bootstrap-server", self.target]

    def promote(self, topics: list[str]) -> list[str]:
        """Return the arguments that make the topics writable at the target, by force if the source is lost."""
        in_order = ["--from", self.source, "--quiet-time", f"{self.options.quiet_s:g}"]
        mode = ["--force", "--yes"] if self.options.loses_source else in_order
        return ["promote", *topics, *mode, "--bootstrap-server", self.target, "--format", "json"]


def stated_ends(output: str) -> list[dict[str, Any]]:
    """Parse the end offsets that `promote` printed into the history's field `stated`. Raises WorkloadError."""
    try:
        document = json.loads(output)
        if document.get("forced"):
            return [
                _stated(one["topic"], one["partition"], one["end"], one["source_end"], one["complete_ms"])
                for one in document["partitions"]
            ]
        ends = document["ends"].items()
        return [
            _stated(topic, index, end, end, None) for topic, topic_ends in ends for index, end in enumerate(topic_ends)
        ]
    except (ValueError, KeyError, TypeError) as error:
        raise WorkloadError(f"the output of `penstock mirror promote` cannot be read: {error!r}") from error


def _stated(topic: str, index: int, end: int | None, source_end: int | None, ago_ms: int | None) -> dict[str, Any]:
    complete_s = None if ago_ms is None else ago_ms / 1000
    return {"topic": topic, "partition": index, "end": end, "source_end": source_end, "complete_s": complete_s}
