"""Tiered storage in a chaos run: a folder as the remote store ("location"), and the backup service that fills it.

The service is `penstock backup create --every`. The nodes only read the folder.
"""

import itertools
from collections.abc import Sequence
from pathlib import Path

from penstock.chaos.mirror_options import PENSTOCK
from penstock.chaos.mirror_processes import MirrorProcess
from penstock.client import Admin, PenstockError

TIER = "tier"
"""The subfolder of a run that contains the location."""
SERVICE_OPTIONS = ("--every", "2s", "--keep", "1")


def location_in(run: Path) -> Path:
    """Return the nodes' `tier.location`. It is a symbolic link, so that a fault can replace it in one step."""
    return run / TIER / "location"


class Tier:
    """Creates the location and starts the service. Call `service.kill` in the end."""

    def __init__(self, run: Path, logs: Path, bootstrap: str) -> None:
        self.location = location_in(run)
        self.objects = self.location.with_name("objects")
        self.objects.mkdir(parents=True)
        self.link_to(self.objects)
        logs.mkdir(exist_ok=True)
        self._logs = (logs / f"backup-{number}.log" for number in itertools.count(1))
        self._bootstrap = bootstrap
        self._started: list[MirrorProcess] = []
        self.start_service()

    @property
    def service(self) -> MirrorProcess:
        """The process that was started last."""
        return self._started[-1]

    def start_service(self) -> None:
        """Start a process of the service."""
        arguments = ("backup", "create", str(self.location), *SERVICE_OPTIONS, "--bootstrap-server", self._bootstrap)
        self._started.append(MirrorProcess([*PENSTOCK, *arguments], next(self._logs)))

    def link_to(self, target: Path) -> None:
        """Point the location's symbolic link at `target`."""
        link = self.location.with_name("next")
        link.symlink_to(target)
        link.replace(self.location)

    async def doubts(self, topics: Sequence[str]) -> list[str]:
        """Return why reading these topics from offset 0 would not prove that their tiers work."""
        ended = [one for one in self._started if one.code is not None and not one.was_killed]
        doubts = [f"the backup service has ended by itself: see {one.log.name}" for one in ended]
        held_markers = self.objects.glob("backups/*.held")  # only unclean elections cause these, and no run has any
        doubts += [f"the backup service has found that a log has lost records: see {one.name}" for one in held_markers]
        try:
            async with Admin(self._bootstrap) as admin:
                logs = [log for node in await admin.list_logs(topics=topics) for log in node.logs]
                doubts += [one.message for one in (await admin.health()).problems if one.reason.startswith("TIER_")]
        except PenstockError as error:
            return [*doubts, f"the state of the tiers is not known: {error}"]
        all_on_disk = sorted({f"{log.topic}-{log.partition}" for log in logs if not log.log_start_offset})
        if all_on_disk or not logs:
            doubts.append(
                f"no record was read from the tier of {', '.join(all_on_disk or topics)}: a disk has them all"
            )
        return doubts
