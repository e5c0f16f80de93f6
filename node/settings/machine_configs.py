"""Derives the configuration files of a machine's nodes from that of one node, for `penstockd configure-machine`.

A large machine can run several nodes. Their files are written next to the original, so relative paths keep their
meaning. None is written unless all are valid. Data directories are never touched.
"""

import os
import shutil
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import tomli_w

from penstock.node.settings.config import ConfigError, Endpoint, NodeConfig, NodeLimits, from_table, read_table
from penstock.protocol.address import address_text

GIB = 1024**3
MIN_MEMORY_BYTES = GIB
"""The least memory that each node needs."""
AMPLE_MEMORY_BYTES = 2 * GIB
"""The memory per node for which the default buffers are sized. Memory beyond that serves as page cache."""
MIN_STORE_BYTES = GIB // 4
STORES_PERCENT = 90
"""The stores' share of the file system. The rest is for journals, metadata, and the space reserved for full disks."""
MAX_PORT = 65_535
_BUFFERS = ("tail_cache_bytes", "produce_node_bytes", "compaction_key_bytes", "store_journal_bytes")


@dataclass(frozen=True, slots=True)
class MachineLayout:
    """How many nodes a machine runs, how far apart their ids and ports are, and the memory and disk they share."""

    nodes: int
    id_step: int  # from one node's id to the next
    port_step: int  # from one node's ports to the next
    memory_bytes: int | None = None
    """The memory to divide. None means all of this machine's."""
    disk_bytes: int | None = None
    """The disk space to divide. None means the file's store_bytes, or else STORES_PERCENT of the file system."""


class NodeConfigFile(NamedTuple):
    """The configuration file of one node."""

    path: Path
    text: str
    config: NodeConfig


def derive(path: Path, layout: MachineLayout) -> list[NodeConfigFile]:
    """Return the files for the machine whose first node `path` describes. Raises ConfigError and OSError."""
    table = read_table(path)
    first_config = from_table(path, table)
    _check_first(path, table, first_config, layout)
    limits = _memory_limits(layout) | table.get("limits", {}) | {"store_bytes": _store_bytes(first_config, layout)}
    tables = [_node_table(table, layout, index) | {"limits": limits} for index in range(layout.nodes)]
    _check_ports(tables)
    _check_voters(path, first_config, [node_table["node_id"] for node_table in tables])
    files = [
        NodeConfigFile(
            path.with_name(f"node-{node_table['node_id']}.toml"),
            tomli_w.dumps(node_table),
            from_table(path, node_table),
        )
        for node_table in tables
    ]
    if any(file.path.resolve() == path.resolve() for file in files):
        raise ConfigError(f"{path} would be replaced by the file of a node: rename it, for example to machine.toml")
    return files


def write(files: Sequence[NodeConfigFile], *, force: bool) -> None:
    """Write the files. Raises OSError, and ConfigError if one exists and differs, unless `force`."""
    differing = [
        str(file.path) for file in files if file.path.exists() and file.path.read_bytes() != file.text.encode()
    ]
    if differing and not force:
        raise ConfigError(f"other settings are in {', '.join(differing)}: use --force to replace them")
    for file in files:
        file.path.write_bytes(file.text.encode())


def _check_first(path: Path, table: Mapping[str, Any], first_config: NodeConfig, layout: MachineLayout) -> None:
    if not first_config.machine:
        raise ConfigError(f'{path}: machine: is required: add machine = "NAME", with a name that no other machine has')
    # With a step of 100, machine 1 has the ids 1, 101, 201 and machine 2 has 2, 102, 202. So a first id of 101 could
    # clash. A step of 1 gives each machine a range of ids instead.
    if first_config.node_id > layout.id_step > 1:
        text = (
            f"is above --id-step {layout.id_step}, so another machine may get the same ids: use a greater step on all"
        )
        raise ConfigError(f"{path}: node_id: {text}")
    if Path(table.get("security", {}).get("audit_log", "")).is_absolute():
        raise ConfigError(f"{path}: security.audit_log: all nodes would write to this file: make the path relative")
    if first_config.store_dir.exists():
        own = first_config.data_dir / f"node-{first_config.node_id}"
        raise ConfigError(
            f"{first_config.data_dir} has the data of a node: stop that node, and move all of it into {own}"
        )


def _memory_limits(layout: MachineLayout) -> dict[str, int]:
    """Return the sizes of a node's buffers: the defaults, scaled down to its share of the memory, in whole MiB."""
    total = layout.memory_bytes or os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    share = min(_share("memory", total, layout.nodes, MIN_MEMORY_BYTES), AMPLE_MEMORY_BYTES)
    mib = 1024**2
    return {name: getattr(NodeLimits(), name) * share // AMPLE_MEMORY_BYTES // mib * mib for name in _BUFFERS}


def _store_bytes(first_config: NodeConfig, layout: MachineLayout) -> int:
    total = layout.disk_bytes or first_config.limits.store_bytes
    if not total:
        existing = next(folder for folder in (first_config.data_dir, *first_config.data_dir.parents) if folder.exists())
        total = shutil.disk_usage(existing).total * STORES_PERCENT // 100
    return _share("disk", total, layout.nodes, MIN_STORE_BYTES)


def _share(what: str, total: int, nodes: int, least: int) -> int:
    if total // nodes < least:
        text = f"each node needs {least / GIB:g} GiB of {what}, and there are {total / GIB:.1f} for {nodes}"
        raise ConfigError(f"{text}: use fewer --nodes, or more --{what}-gib")
    return total // nodes


def _node_table(first_table: dict[str, Any], layout: MachineLayout, index: int) -> dict[str, Any]:
    node_id = first_table["node_id"] + index * layout.id_step
    port_shift = index * layout.port_step
    addresses = _shifted_tables(first_table, port_shift)
    if "listeners" in first_table:
        addresses["listeners"] = {
            name: _shifted_tables(one, port_shift) for name, one in first_table["listeners"].items()
        }
    return (
        first_table
        | addresses
        | {"node_id": node_id, "data_dir": str(Path(first_table["data_dir"], f"node-{node_id}"))}
    )


def _shifted_tables(table: Mapping[str, Any], port_shift: int) -> dict[str, Any]:
    sections = [section for section in ("listen", "advertise") if section in table]
    return {
        section: {name: _shifted(text, port_shift) for name, text in table[section].items()} for section in sections
    }


def _shifted(text: str, port_shift: int) -> str:
    address = Endpoint.parse(text)
    if address.port + port_shift > MAX_PORT:
        raise ConfigError(
            f"{text} would become port {address.port + port_shift}: use lower ports, or a smaller --port-step"
        )
    return address_text(address.host, address.port + port_shift)


def _check_ports(tables: Sequence[Mapping[str, Any]]) -> None:
    for section in ("listen", "advertise"):
        owners: dict[int, int] = {}
        for table in tables:
            # What a named listener advertises is on another host, such as a router, with ports of its own.
            named = table.get("listeners", {}).values() if section == "listen" else ()
            for text in (text for one in (table, *named) for text in one.get(section, {}).values()):
                port, node_id = Endpoint.parse(text).port, table["node_id"]
                if owners.setdefault(port, node_id) != node_id:
                    clash = f"nodes {owners[port]} and {node_id} would both have port {port} in [{section}]"
                    raise ConfigError(f"{clash}: use another --port-step")


def _check_voters(path: Path, first_config: NodeConfig, node_ids: Sequence[int]) -> None:
    """Refuse several voters among this machine's nodes, and voters that share a host address."""
    hosts = Counter(address.host for address in first_config.voters.values() if not address.is_loopback)
    same_host = [node_id for node_id, address in first_config.voters.items() if hosts[address.host] > 1]
    for colocated_voters in ([node_id for node_id in node_ids if node_id in first_config.voters], same_host):
        if len(colocated_voters) > 1:
            raise ConfigError(
                f"{path}: voters: {colocated_voters} would share a machine: name one node of each machine at most"
            )
