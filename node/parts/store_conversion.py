"""Converts the store of an older version before the node starts. `storage.conversion` does the work."""

import logging
from functools import partial

from penstock.node.parts.platform import HostPlatform, store_options
from penstock.node.parts.probe_responder import ProbeResponder
from penstock.node.settings.config import NodeConfig
from penstock.storage.conversion import convert, needs_conversion

_log = logging.getLogger("penstock.node.parts.store_conversion")


async def convert_if_needed(config: NodeConfig, platform: HostPlatform, probe_responder: ProbeResponder) -> None:
    """Raises StorageError. If there is work, `probe_responder` answers probes until the caller closes it."""
    if not needs_conversion(config.store_dir):
        return

    def end() -> None:
        _log.warning("stopping while the store is converted; the next start goes on with it")
        platform.end_orderly()

    platform.catch_signals(end)
    await probe_responder.open("converts its store")
    await platform.in_thread(partial(convert, config.store_dir, store_options(config), node_id=config.node_id))
