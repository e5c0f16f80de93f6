"""`penstock mirror lock-schemas`, and the notice that other commands print about a locked registry.

While a mirror copies schemas from another cluster (the source), this cluster's schema registry is locked: programs
cannot register schemas in it. Promoting the registry unlocks it, and this command locks it again.
"""

import typer

from penstock.cli.common.output import EXIT_OK, show
from penstock.cli.mirror.clusters import OpenSource, with_target
from penstock.cli.settings import Settings, command
from penstock.mirror import schemas
from penstock.mirror.target import MirrorTarget

NO_REGISTRY = (
    "the schema registry here is a mirror, but no registry of the source is named, so records could arrive without "
    "their schemas. Name it with --schema-registry URL, or use --no-schemas if these topics need none"
)


async def lacks_registry(source: OpenSource, target: MirrorTarget) -> bool:
    """Return whether schemas are mirrored to the target, and this source cannot give them."""
    return source.schemas is None and not source.is_target and await schemas.is_locked(target)


def lock_schemas(settings: Settings) -> int:
    """Let a promoted schema registry follow its source again, as after a drill.

    It takes no new schemas from programs until the next `promote --schemas`. Start `run` afterwards.
    """

    async def work(target: MirrorTarget) -> int:
        was_locked = await schemas.is_locked(target)
        if not settings.dry_run:
            await schemas.lock_schemas(target)
        if was_locked:
            text = "The schema registry is locked already."
        elif settings.dry_run:
            text = "Nothing was changed; the schema registry would be locked."
        else:
            text = "The schema registry is locked. Start `penstock mirror run` now, or again if it runs."
        show(settings, {"was_locked": was_locked, "dry_run": settings.dry_run}, text)
        return EXIT_OK

    return with_target(settings, work)


def register(app: typer.Typer) -> None:
    """Add the command to `penstock mirror`."""
    command(app, "lock-schemas", "bootstrap", "timeout", "dry_run")(lock_schemas)
