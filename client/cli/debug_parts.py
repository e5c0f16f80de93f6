"""Gathers the parts of a debug bundle: what the cluster says of itself, and files of nodes. Never reads records.

A part that cannot be had is left out, and the bundle says why. So there is one for a cluster that is down, too.
"""

import asyncio
import json
import platform
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import asdict, is_dataclass
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, TypeAlias
from urllib.request import urlopen

from penstock import __version__
from penstock._build import commit
from penstock.client import Admin, PenstockError
from penstock.client.cli.redaction import without_secrets

MAX_FILE_BYTES = 8 * 1024 * 1024
"""Of a longer log, its end is taken."""
MAX_GROUPS = 100
"""Groups that are described with their members and lag: the first ones by name."""
METRICS_TIMEOUT_S = 5.0
PACKAGES = ("grpcio", "protobuf", "lmdb", "pysyncobj", "uvloop")

Parts: TypeAlias = dict[str, str]
"""The text of each file in the bundle."""


async def from_cluster(admin: Admin, errors: dict[str, str]) -> Parts:
    """Ask the cluster. Adds why a part is missing to `errors`."""
    asked: Mapping[str, Callable[[], Awaitable[Any]]] = {
        "cluster.json": admin.describe_cluster,
        "health.json": admin.health,
        "brokers.json": admin.broker_usage,
        "stores.json": admin.list_logs,
        "groups.json": lambda: _groups(admin),
        "transactions.json": admin.list_transactions,
    }
    parts = {}
    for name, ask in asked.items():
        try:
            parts[name] = json.dumps(_plain(await ask()), indent=1, ensure_ascii=False)
        except PenstockError as error:
            errors[name] = str(error)
    return parts


async def _groups(admin: Admin) -> list[Any]:
    groups = await admin.list_groups()
    described = [await admin.describe_group(group.group_id) for group in groups[:MAX_GROUPS]]
    return [*described, *groups[MAX_GROUPS:]]


async def from_addresses(addresses: Mapping[str, str], errors: dict[str, str]) -> Parts:
    """Read the metrics of nodes. `addresses`: URLs by the name of their part."""
    parts = {}
    for name, url in addresses.items():
        try:
            parts[name] = await asyncio.to_thread(_page, url)
        except (OSError, ValueError) as error:
            errors[name] = f"{url}: {error}"
    return parts


def _page(url: str) -> str:
    if not url.startswith(("http://", "https://")):
        raise ValueError("must begin with http:// or https://")
    with urlopen(url, timeout=METRICS_TIMEOUT_S) as answer:  # noqa: S310  checked above
        return str(answer.read(MAX_FILE_BYTES).decode("utf-8", "replace"))


def from_files(files: Mapping[str, Path], errors: dict[str, str]) -> Parts:
    """Read logs and configuration files, without secrets. `files`: by the name of their part."""
    parts = {}
    for name, path in files.items():
        try:
            with path.open("rb") as file:
                file.seek(max(0, path.stat().st_size - MAX_FILE_BYTES))
                parts[name] = without_secrets(file.read().decode("utf-8", "replace"))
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
    """Return what JSON can hold."""
    if is_dataclass(value) and not isinstance(value, type):
        return _plain(asdict(value))
    if isinstance(value, Mapping):
        return {str(key): _plain(one) for key, one in value.items()}
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Iterable) and not isinstance(value, str):
        return [_plain(one) for one in value]
    return value if value is None or isinstance(value, str | int | float) else str(value)
