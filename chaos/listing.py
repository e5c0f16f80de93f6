"""Lists all faults for `penstock-chaos list`, and why some are impossible here. It plans a cluster but starts none."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

from penstock.chaos import testbed as testbeds
from penstock.chaos.disks import DiskKind
from penstock.chaos.faults import registry
from penstock.chaos.faults.base import Group, Site
from penstock.chaos.local import LocalOptions


def listed_faults(folder: Path, cluster_file: Path | None) -> list[dict[str, Any]]:
    """Return group, name, summary and `missing` (None if it is possible) of each fault. Raises ClusterError."""
    return asyncio.run(_listed(folder, cluster_file))


async def _listed(folder: Path, cluster_file: Path | None) -> list[dict[str, Any]]:
    if cluster_file is not None:
        async with testbeds.external(cluster_file) as testbed:
            return _rows(testbed.site)
    async with testbeds.planned(folder, LocalOptions(spare=1, direct=True, machines=True), DiskKind.EXT4) as testbed:
        return _rows(testbed.site)


def _rows(site: Site) -> list[dict[str, Any]]:
    site = replace(site, groups=(Group("any", ()),))  # the scenario is not known here
    return [
        {"group": group, "name": fault.name, "summary": fault.summary, "missing": fault.missing(site)}
        for group, faults in registry.GROUPS.items()
        for fault in faults
    ]
