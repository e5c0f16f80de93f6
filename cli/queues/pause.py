"""`penstock queue pause` and `resume`: stop a queue from giving out jobs, and let it go on."""

from dataclasses import asdict

import typer

from penstock.cli.common.output import EXIT_OK, OutputTable, show
from penstock.cli.queues.queue import Name, ask_about_queues
from penstock.cli.settings import Format, Settings, command
from penstock.client import Admin
from penstock.protocol.printable import command_line, printable
from penstock.protocol.wording import counted


def pause(settings: Settings, name: Name) -> int:
    """Give no more jobs to any worker, until `queue resume`. Running jobs finish, and no job loses an attempt.

    Producers, delays and retention go on.

    \b
    Example: penstock queue pause mailing
    """

    async def once(admin: Admin) -> int:
        result = await admin.pause_queue(name, validate_only=settings.dry_run)
        state = "is paused already" if result.was_paused else "could be paused" if settings.dry_run else "paused"
        lines = [f"queue {printable(name)} {state}"]
        if result.leased:
            leases = command_line("penstock queue leases", name)
            lines.append(f"  workers still hold {counted(result.leased, 'job')}: see `{leases}`")
        return _show(settings, name, asdict(result), lines)

    return ask_about_queues(settings, once)


def resume(settings: Settings, name: Name) -> int:
    """Let a paused queue give out jobs again. Waiting workers get them at once.

    \b
    Example: penstock queue resume mailing
    """

    async def once(admin: Admin) -> int:
        was_paused = await admin.resume_queue(name, validate_only=settings.dry_run)
        state = f"{'could be ' * settings.dry_run}resumed" if was_paused else "is not paused"
        return _show(settings, name, {"was_paused": was_paused}, [f"queue {printable(name)} {state}"])

    return ask_about_queues(settings, once)


def _show(settings: Settings, name: str, result: dict[str, int], lines: list[str]) -> int:
    table = OutputTable(tuple(result), [tuple(str(value).lower() for value in result.values())])
    document = {"queue": name, **result, "dry_run": settings.dry_run}
    show(settings, document, *([table] if settings.format is Format.TSV else lines))
    return EXIT_OK


def register(app: typer.Typer) -> None:
    """Add the commands to `penstock queue`."""
    command(app, "pause", "bootstrap", "timeout", "dry_run")(pause)
    command(app, "resume", "bootstrap", "timeout", "dry_run")(resume)
