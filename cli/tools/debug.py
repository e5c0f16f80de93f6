"""`penstock debug`: collects what a bug report needs into one file."""

import asyncio
import io
import json
import os
import platform
import sys
import tarfile
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, is_dataclass
from http.client import HTTPException
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Annotated, Any

import typer
import webencodings

from penstock import __version__
from penstock._build import commit
from penstock.cli.common.output import EXIT_FAILED, EXIT_OK, EXIT_UNHEALTHY, OutputTable, ask, say, show
from penstock.cli.settings import Settings, command, home
from penstock.cli.tools.metrics_page import read_page
from penstock.cli.tools.redaction import without_secrets
from penstock.client import Admin, PenstockError
from penstock.client.local.cluster import DevCluster, DevClusterError
from penstock.client.local.plan import HOST
from penstock.client.network.connection import parse_bootstrap
from penstock.client.security.settings import CredentialSettings, settings_from
from penstock.protocol.address import host_of, without_protocol

# ---- Gathers the parts of a debug bundle: what the cluster says of itself, and files of nodes. Never reads records.
#
# An unavailable part is left out, and the bundle says why. So a bundle can be made even if the cluster is down.

MAX_FILE_BYTES = 8 * 1024 * 1024
"""If a log is longer than this, only its end is included."""
MAX_GROUPS = 100
"""At most this many groups are described with their members and lag: the first ones by name."""
MAX_QUEUES = 100
"""The same limit for queues, which are described with their workers and partitions."""
PACKAGES = ("grpcio", "protobuf", "lmdb", "pysyncobj", "uvloop")

type Parts = dict[str, str]
"""The text of each file in the bundle."""


async def from_cluster(admin: Admin, errors: dict[str, str]) -> Parts:
    """Ask the cluster. Adds why a part is missing to `errors`."""
    fetchers: Mapping[str, Callable[[], Awaitable[Any]]] = {
        "cluster.json": admin.describe_cluster,
        "health.json": admin.health,
        "brokers.json": admin.broker_usage,
        "stores.json": admin.list_logs,
        "groups.json": lambda: _groups(admin),
        "queues.json": lambda: _queues(admin),
        "transactions.json": admin.list_transactions,
    }
    parts = {}
    for name, fetch in fetchers.items():
        try:
            parts[name] = json.dumps(_plain(await fetch()), indent=1, ensure_ascii=False)
        except PenstockError as error:
            errors[name] = without_secrets(str(error))
    return parts


async def _groups(admin: Admin) -> list[Any]:
    groups = await admin.list_groups()
    described = [await admin.describe_group(group.group_id) for group in groups[:MAX_GROUPS]]
    return [*described, *groups[MAX_GROUPS:]]


async def _queues(admin: Admin) -> list[Any]:
    queues = await admin.list_queues()
    described = [one if one.error else await admin.describe_queue(one.name) for one in queues[:MAX_QUEUES]]
    return [*described, *queues[MAX_QUEUES:]]


async def from_addresses(addresses: Mapping[str, str], node_hosts: Collection[str], errors: dict[str, str]) -> Parts:
    """Read the metrics of nodes. `addresses` maps the name of each part to a URL."""
    parts, credentials = {}, settings_from(os.environ) or CredentialSettings()
    for name, url in addresses.items():
        try:
            parts[name] = await asyncio.to_thread(read_page, url, credentials, node_hosts, MAX_FILE_BYTES)
        except (OSError, ValueError, HTTPException, PenstockError) as error:
            errors[name] = f"{without_secrets(url)}: {error}"
    return parts


def from_files(files: Mapping[str, Path], errors: dict[str, str]) -> Parts:
    """Read logs and configuration files, without secrets. `files` maps the name of each part to a path."""
    parts = {}
    for name, path in files.items():
        try:
            with path.open("rb") as file:
                decoder = webencodings.IncrementalDecoder("utf-8")
                head = decoder.decode(file.read(4))  # with the mark, if there is one
                start = max(4, path.stat().st_size - MAX_FILE_BYTES) // 2 * 2  # at a code unit of UTF-16
                file.seek(start)
                text = head + decoder.decode(file.read(), final=True)
                # Without its zero bytes, the secrets in UTF-16 that has no mark are found too.
                text = text.replace("\0", "")
                parts[name] = without_secrets(text.split("\n", 1)[-1] if start > 4 else text)  # a cut line lacks a name
        except OSError as error:
            errors[name] = f"{path}: {error.strerror}"
    return parts


def environment() -> dict[str, Any]:
    """Describe this machine and its software."""
    return {
        "penstock": __version__,
        "commit": commit() or None,
        "python": sys.version,
        "system": platform.platform(),
        "packages": {name: _version(name) for name in PACKAGES},
    }


def _version(package: str) -> str | None:
    try:
        return version(package)
    except PackageNotFoundError:
        return None


def _plain(value: Any) -> Any:
    """Convert a value to types that JSON can hold."""
    if is_dataclass(value) and not isinstance(value, type):
        return _plain(asdict(value))
    if isinstance(value, Mapping):
        return {str(key): _plain(one) for key, one in value.items()}
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Iterable) and not isinstance(value, str):
        return [_plain(one) for one in value]
    return value if value is None or isinstance(value, int | float) else without_secrets(str(value))


# ---- The command.

app = typer.Typer(help="What a report of a problem needs.", no_args_is_help=True, rich_markup_mode=None)

Files = Annotated[list[Path] | None, typer.Option("--file", metavar="FILE", help="Log or configuration of a node.")]
Metrics = Annotated[
    list[str] | None, typer.Option("--metrics", metavar="URL", help="Metrics of a node, like http://HOST:9464/metrics.")
]


@command(app, "bundle", "bootstrap", "timeout")
def bundle(
    settings: Settings,
    output: Annotated[
        Path | None, typer.Option("--output", "-o", help="The file to write. Default: penstock-debug-TIME.tar.gz")
    ] = None,
    files: Files = None,
    metrics: Metrics = None,
) -> int:
    """Write one file with what a report of a problem needs: state, health and metrics of the cluster, and logs.

    It has no records, passwords, tokens or private keys. It does have the names of topics, groups, clients and hosts. A
    dev cluster's logs and metrics are found by themselves; for other clusters, name them with --file and --metrics.
    --metrics uses your CA and certificate. Your token goes only to the hosts of nodes, by https or on loopback. Exit
    code 10: the file is written, but a part is missing.

    \b
    Example: penstock debug bundle --file /var/log/penstock.log --metrics https://10.0.0.1:9464/metrics
    """
    path = output or Path(time.strftime("penstock-debug-%Y%m%dT%H%M%SZ.tar.gz", time.gmtime()))
    if path.exists():
        say(f"penstock: {path} exists already")
        return EXIT_FAILED
    paths, addresses = _of_dev_cluster(settings.servers())
    paths |= {f"files/{number}-{file.name}": file for number, file in enumerate(files or (), start=1)}
    addresses |= {f"metrics/{number}.txt": url for number, url in enumerate(metrics or (), start=1)}

    async def once(admin: Admin) -> int:
        errors: dict[str, str] = {}
        parts = await from_cluster(admin, errors)
        node_hosts = {host_of(without_protocol(entry)) for entry in parse_bootstrap(settings.servers())}
        if addresses and parts:  # else the cluster is down, and another call would only wait
            with suppress(PenstockError):
                node_hosts |= {broker.host for broker in await admin.list_brokers()}
        parts |= await from_addresses(addresses, node_hosts, errors) | from_files(paths, errors)
        parts["environment.json"] = json.dumps(environment(), indent=1)
        parts["missing.json"] = json.dumps(errors, indent=1, ensure_ascii=False)
        _write(path, parts)
        rows = [(name, len(text.encode()), None) for name, text in parts.items()]
        rows_missing = [(name, None, why) for name, why in errors.items()]
        document = {"file": str(path), "parts": list(parts), "missing": errors}
        show(
            settings, document, f"{path} is written", OutputTable(("part", "bytes", "missing"), [*rows, *rows_missing])
        )
        return EXIT_UNHEALTHY if errors else EXIT_OK

    return ask(settings, once)


def _of_dev_cluster(servers: str) -> tuple[dict[str, Path], dict[str, str]]:
    """Return the dev cluster's files and metrics addresses, if the command is directed at that cluster."""
    try:
        cluster = DevCluster.find(home() / "dev")
    except DevClusterError:
        return {}, {}
    if cluster is None or cluster.bootstrap != servers:
        return {}, {}
    files, addresses = {}, {}
    scheme = "https" if cluster.plan.secure else "http"
    for node in cluster.plan.nodes:
        files[f"node-{node.node_id}/node.log"] = cluster.log_path(node.node_id)
        files[f"node-{node.node_id}/node.toml"] = cluster.node_dir(node.node_id) / "node.toml"
        if node.metrics_port:
            addresses[f"node-{node.node_id}/metrics.txt"] = f"{scheme}://{HOST}:{node.metrics_port}/metrics"
    return files, addresses


def _write(path: Path, parts: Parts) -> None:
    """Write an archive that only its owner can read."""
    folder = path.name.removesuffix(".tar.gz")
    path.touch(mode=0o600, exist_ok=False)
    with tarfile.open(path, "w:gz") as archive:
        for name, text in parts.items():
            data = text.encode()
            entry = tarfile.TarInfo(f"{folder}/{name}")
            entry.size, entry.mtime, entry.mode = len(data), int(time.time()), 0o600
            archive.addfile(entry, io.BytesIO(data))
