"""Lets the commands that run as services go on after SIGHUP. All others end by it, as when their terminal is closed.

Operators send SIGHUP to make a service read its files again, and systemd does not restart one that it has ended.
"""

import asyncio
import signal
from contextlib import suppress

from penstock.cli.common.output import say
from penstock.cli.common.terminal import outlive_terminal


def survive_hangups() -> None:
    """Log SIGHUP and go on, for as long as the running event loop lasts."""
    if not hasattr(signal, "SIGHUP"):
        return
    outlive_terminal()
    with suppress(RuntimeError):  # only the main thread handles signals
        asyncio.get_running_loop().add_signal_handler(
            signal.SIGHUP, say, "penstock: SIGHUP is ignored; SIGTERM stops the service"
        )
