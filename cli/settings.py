"""The global options of the `penstock` command line, such as --bootstrap-server, combined into one Settings.

They may come before the command's name or after it. This module defines which command accepts which option. An option
that a command cannot use is refused, never ignored.
"""

import functools
import inspect
import os
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, Concatenate

import typer

from penstock.cli.options import Format as Format
from penstock.cli.options import address_mapping as address_mapping
from penstock.cli.options import parameters_for
from penstock.cli.security import OPTIONS, tls_environment
from penstock.client import Admin, InvalidRequestError
from penstock.client.local.cluster import DevCluster, DevClusterError
from penstock.protocol.printable import printable
from penstock.protocol.reasons import Reason

DEFAULT_BOOTSTRAP = "127.0.0.1:9092"
DEFAULT_TIMEOUT_S = 30.0


@dataclass(frozen=True, slots=True)
class Settings:
    """The global options of one command; None or False if not given."""

    bootstrap: str | None = None
    address_map: str | None = None
    cluster_id: str | None = None
    tls_ca: str | None = None
    tls_certificate: str | None = None
    tls_key: str | None = None
    token_file: str | None = None
    format: Format | None = None
    timeout: float | None = None
    dry_run: bool = False
    yes: bool = False
    watch: bool = False
    changes: bool = False
    """Whether the command changes something in a cluster. This field is not an option."""

    @property
    def is_json(self) -> bool:
        """Whether results and errors are JSON."""
        return self.format is Format.JSON

    @property
    def timeout_s(self) -> float:
        """Timeout of one call to the cluster, in seconds."""
        return DEFAULT_TIMEOUT_S if self.timeout is None else self.timeout

    def servers(self) -> str:
        """Return bootstrap addresses: the option, $PENSTOCK_BOOTSTRAP, the running dev cluster, or 127.0.0.1:9092."""
        return self._named_servers or _running_dev_cluster()[0] or DEFAULT_BOOTSTRAP

    @property
    def _named_servers(self) -> str | None:
        return self.bootstrap or os.environ.get("PENSTOCK_BOOTSTRAP")

    def tls(self) -> AbstractContextManager[None]:
        """Give all clients in this context the TLS settings: from the options, the environment or the dev cluster."""
        options = {name: value for field, name in OPTIONS.items() if (value := getattr(self, field))}
        return tls_environment(options, {} if self._named_servers else _running_dev_cluster()[1])

    @property
    def addresses(self) -> dict[str, str]:
        """The addresses to connect to instead of advertised ones."""
        return address_mapping(self.address_map)

    def admin[AnyAdmin: Admin](self, kind: type[AnyAdmin] = Admin) -> AnyAdmin:  # type: ignore[assignment]  # python/mypy#3737
        """Create an admin client.

        The client fails soon if the cluster refuses connections. It keeps trying only if --timeout is given, or if it
        connects to a dev cluster whose processes are running, because that cluster is then still starting.
        """
        servers = self.servers()
        waits = self.timeout is not None or servers == _running_dev_cluster()[0]
        timeout_ms = int(self.timeout_s * 1000) if waits else None
        return kind(servers, timeout_ms=timeout_ms, address_map=self.addresses)

    async def check_cluster(self, then: Callable[[Admin], Awaitable[None]] | None = None) -> None:
        """Return when a node answers. Raises the errors of `admin`. For commands whose client is no Admin.

        `then` may ask more with the same connection.
        """
        async with self.admin() as admin:
            await self.check_identity(admin)
            await admin.list_brokers()
            if then is not None:
                await then(admin)

    async def check_identity(self, admin: Admin) -> None:
        """Raise InvalidRequestError if the user has named another cluster than the one that was reached.

        A user who has named none is told which cluster it is, before anything is asked or changed.
        """
        expected = self.cluster_id or os.environ.get("PENSTOCK_CLUSTER_ID")
        if not expected:
            if self.changes and self.format in {None, Format.TABLE}:
                print(f"cluster {printable(await admin.cluster_id())}", file=sys.stderr, flush=True)
            return
        reached = await admin.cluster_id()
        if reached != expected:
            text = f"{self.servers()} belongs to the cluster {reached!r}, not to {expected!r} as --cluster-id or "
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"{text}PENSTOCK_CLUSTER_ID says. Nothing was done")


def home() -> Path:
    """Return Penstock's folder for this user: $PENSTOCK_HOME, or penstock/ in the XDG state directory.

    Raises DevClusterError if the user has no home directory, as in some containers.
    """
    penstock_home = os.environ.get("PENSTOCK_HOME")
    if penstock_home:
        return Path(penstock_home)
    state = os.environ.get("XDG_STATE_HOME")
    try:
        return (Path(state) if state else Path.home() / ".local" / "state") / "penstock"
    except RuntimeError as error:
        raise DevClusterError("this user has no home directory; set PENSTOCK_HOME") from error


def dev_cluster() -> DevCluster | None:
    """Return the cluster of `penstock dev`, if there is one in its usual folder."""
    try:
        return DevCluster.find(home() / "dev")
    except DevClusterError:
        return None  # `penstock dev` reports the problem


def _running_dev_cluster() -> tuple[str | None, Mapping[str, str]]:
    """Return the running dev cluster's addresses, and the environment that clients need for TLS."""
    cluster = dev_cluster()
    if cluster is None or not any(cluster.is_running(node_id) for node_id in cluster.node_ids):
        return None, {}
    return cluster.bootstrap, cluster.client_environment


def command[**P](
    app: typer.Typer,
    name: str,
    *options: str,
    records: bool = False,
    sheet: bool = False,
    maps_addresses: bool = True,
    changes: bool | None = None,
) -> Callable[[Callable[Concatenate[Settings, P], int]], Callable[Concatenate[Settings, P], int]]:
    """Register a command. Its function takes Settings first and returns the exit code.

    The command accepts --format and the global options in `options`, which are names of fields of Settings. If it
    prints `records`, it also accepts their formats, and CSV if its table may go into a spreadsheet (`sheet`). A command
    that connects accepts the options for TLS, and --address-map, if `maps_addresses` is true. One that
    `changes` something says which cluster it has reached; the default is true for commands that take --dry-run or
    --yes.
    """
    refused_formats = set() if records else {Format.JSONL} if sheet else {Format.JSONL, Format.CSV}
    connects = "bootstrap" in options
    for_clients = (*(("address_map",) if maps_addresses else ()), "cluster_id", *OPTIONS) if connects else ()
    accepted = ("format", *options, *for_clients)
    is_change = not {"dry_run", "yes"}.isdisjoint(options) if changes is None else changes

    def register(function: Callable[Concatenate[Settings, P], int]) -> Callable[Concatenate[Settings, P], int]:
        own_parameters = list(inspect.signature(function).parameters.values())[1:]
        context = inspect.Parameter("context", inspect.Parameter.KEYWORD_ONLY, annotation=typer.Context)

        @functools.wraps(function)
        def call(*, context: typer.Context, **arguments: Any) -> int:
            given = {option: arguments.pop(option) for option in accepted}
            settings = replace(_merge(context, given), changes=is_change)
            if settings.format in refused_formats:
                raise typer.BadParameter(f"--format {settings.format} does not apply to `{context.command_path}`")
            with settings.tls() if connects else nullcontext():
                return function(settings, **arguments)  # type: ignore[call-arg]  # as typer parsed them

        keyword_parameters = [parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY) for parameter in own_parameters]
        signature = inspect.Signature(
            [context, *keyword_parameters, *parameters_for(accepted, records=records, sheet=sheet)]
        )
        call.__signature__ = signature  # type: ignore[attr-defined]  # typer reads it
        app.command(name)(call)
        return function

    return register


def _merge(context: typer.Context, given: dict[str, Any]) -> Settings:
    outer_settings = Settings(**context.obj)
    for field in fields(Settings):
        if field.name not in given and getattr(outer_settings, field.name) != field.default:
            option = "bootstrap-server" if field.name == "bootstrap" else field.name.replace("_", "-")
            raise typer.BadParameter(f"--{option} does not apply to `{context.command_path}`")
    if given.get("format") is not None:
        given["format"] = Format(given["format"])
    return replace(
        outer_settings, **{name: value for name, value in given.items() if value != getattr(Settings(), name)}
    )
