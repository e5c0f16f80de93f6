"""`penstock backup unregister`: makes the cluster forget what backups to a location have reported."""

import asyncio
from typing import Annotated

import typer

from penstock.backup.calls.cluster import BackupAdmin
from penstock.backup.errors import BackupError
from penstock.cli.common.output import EXIT_OK, show
from penstock.cli.settings import Settings, command
from penstock.protocol.backup_reports import reported_location
from penstock.protocol.printable import printable, shell_word

ReportedPlace = Annotated[
    str, typer.Argument(metavar="PLACE", help="A folder, or s3://BUCKET/PREFIX.", show_default=False)
]


def register_unregister(app: typer.Typer) -> None:
    """Add the command to those of `penstock backup`."""
    command(app, "unregister", "bootstrap", "timeout", changes=True)(unregister)


def unregister(settings: Settings, place: ReportedPlace) -> int:
    """End the warnings and metrics of a backup service or a location that is retired.

    No backup is touched. Stop the service first, since its next run reports again. Exit code 1 if the cluster has no
    report of PLACE.

    \b
    Example: penstock backup unregister /backups/old
    """

    async def run() -> str:
        async with settings.admin(BackupAdmin) as cluster:
            await settings.check_identity(cluster)
            location = _known(place, [report.location for report in await cluster.list_backup_reports()])
            await cluster.unregister_location(location)
            return location

    location = asyncio.run(run())
    show(settings, {"unregistered": location}, f"{printable(location)} is unregistered; its backups are untouched")
    return EXIT_OK


def _known(place: str, locations: list[str]) -> str:
    """Return the location that is meant. One that is typed as reported may be a path of another operating system."""
    for location in (place, reported_location(place)):
        if location in locations:
            return location
    others = f"it has reports of {', '.join(map(shell_word, sorted(locations)))}" if locations else "it has none at all"
    raise BackupError(f"the cluster has no report of {shell_word(reported_location(place))}; {others}")
