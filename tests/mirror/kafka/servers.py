"""Small servers on loopback."""

import asyncio
import contextlib

import h11


@contextlib.asynccontextmanager
async def serving(handle, tls=None):
    async def guarded(reader, writer):
        handlers.add(asyncio.current_task())
        with contextlib.suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            await handle(reader, writer)
        writer.transport.abort()

    handlers = set()
    server = await asyncio.start_server(guarded, "127.0.0.1", 0, ssl=tls)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for task in handlers:
            task.cancel()
        await asyncio.gather(*handlers)


@contextlib.asynccontextmanager
async def identity_provider(status, body):
    """Yield its URL, and the requests that it gets."""
    requests = []

    async def handle(reader, writer):
        http, events = h11.Connection(h11.SERVER), []
        while not isinstance(event := http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                http.receive_data(await reader.read(4_096))
            else:
                events.append(event)
        head, content = events[0], b"".join(one.data for one in events[1:])
        requests.append((head.method, head.target, dict(head.headers)[b"authorization"], content))
        for part in (h11.Response(status_code=status, headers=[]), h11.Data(body.encode()), h11.EndOfMessage()):
            writer.write(http.send(part))
        writer.close()
        await writer.wait_closed()

    async with serving(handle) as address:
        yield f"http://{address}/token?v=2", requests
