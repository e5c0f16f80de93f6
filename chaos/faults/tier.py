"""Faults of tiered storage: of the backup service that uploads records, and of the "location", the remote store."""

import contextlib
import fcntl
import random
import signal
from collections.abc import Callable
from typing import ClassVar

from penstock.chaos.faults.base import Effect, Fault, FaultError, Hit, Injected, Params, Shape, Site
from penstock.chaos.faults.mirror import Undone
from penstock.chaos.faults.restarts import KillInTurn
from penstock.chaos.tier import Tier

NO_TIER = "there is a tier only in the scenarios `tiers` and `tiers-lasting`"


class _TierFault:
    """Common parts of these faults."""

    name: ClassVar[str]
    summary: ClassVar[str]

    def missing(self, site: Site) -> str | None:
        """As Fault."""
        return NO_TIER if site.tier is None else None

    def draw(self, rng: random.Random, shape: Shape) -> Params:
        """As Fault."""
        del rng, shape
        return {}

    async def inject(self, site: Site, params: Params) -> Injected:
        """As Fault."""
        del params
        if site.tier is None:
            raise FaultError(NO_TIER)
        return Undone(Effect(self.summary), self.begin(site.tier))

    def begin(self, tier: Tier) -> Callable[[], Hit]:
        """Inject the fault, and return the function that heals it."""
        raise NotImplementedError


class KillBackup(_TierFault):
    """The service ends at any step of a backup."""

    name = "kill-backup"
    summary = "kill -9 the backup service; start it again"

    def begin(self, tier: Tier) -> Callable[[], Hit]:
        """As _TierFault."""
        was_running = tier.service.kill()

        def undo() -> Hit:
            tier.start_service()
            return Hit(was_running, "the service was running and was gone" if was_running else "the service had ended")

        return undo


class FailLocation(_TierFault):
    """The location becomes a symbolic link to itself, so each access fails at once."""

    name = "fail-location"
    summary = "each access to the tier's location fails"

    def begin(self, tier: Tier) -> Callable[[], Hit]:
        """As _TierFault."""
        tier.link_to(tier.location)
        count = len([*tier.objects.glob("*/*")])

        def undo() -> Hit:
            tier.link_to(tier.objects)
            return Hit(count > 0, f"{count} objects were out of reach")

        return undo


class HangLocation(_TierFault):
    """This process takes a file lease (F_SETLEASE) on each object, so opening one blocks, on Linux for 45 s."""

    name = "hang-location"
    summary = "reads from the tier's location hang"

    def begin(self, tier: Tier) -> Callable[[], Hit]:
        """As _TierFault."""
        open_files, leased = contextlib.ExitStack(), []
        for path in tier.objects.glob("*/*"):
            with contextlib.suppress(FileNotFoundError, BlockingIOError):  # it was pruned, or is open just now
                file = open_files.enter_context(path.open("rb"))
                fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # the default, SIGIO, would end the runner
                fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
                leased.append(file)

        def undo() -> Hit:
            with open_files:
                # The kernel reports another lease type once some process waits to open the file.
                awaited = sum(fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK for file in leased)
            return Hit(awaited > 0, f"somebody waited for {awaited} of {len(leased)} objects")

        return undo


FAULTS: tuple[Fault, ...] = (KillBackup(), FailLocation(), HangLocation(), KillInTurn())
