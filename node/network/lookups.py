"""Looks up host names in a node's own threads."""

from collections.abc import Awaitable, Callable
from functools import partial

from penstock.node.process.threads import Work, in_thread
from penstock.protocol.address import Address
from penstock.protocol.loop_grpc.dialing import InThread, look_up

in_lookup_thread: InThread = partial(in_thread, Work.LOOKUP)


async def connect_by_name[Connected](
    address: Address, connect_to: Callable[[str, int], Awaitable[Connected]]
) -> Connected:
    """Call a function of the event loop with each IP address of a host, until one connects. Raises OSError.

    The error is ConnectionRefusedError only if all addresses refuse.
    """
    errors = []
    for target in await look_up(address, in_lookup_thread):
        host, port, *ipv6 = target.address
        try:
            return await connect_to(f"{host}%{ipv6[1]}" if ipv6 and ipv6[1] else host, port)  # with its scope
        except OSError as error:
            errors.append(error)
    raise min(errors, key=lambda error: isinstance(error, ConnectionRefusedError))
