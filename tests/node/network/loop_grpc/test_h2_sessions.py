"""What the sessions by h2 add to that library: a peer can make them neither hold much nor work long."""

import gc
import tracemalloc
from collections.abc import Callable, Iterable

import pytest

from penstock.protocol.http2 import h2_server_session as module
from penstock.protocol.http2.connection import ALL_FRAMES
from penstock.protocol.http2.frames import MAX_HELD_BYTES
from penstock.protocol.http2.h2_server_session import H2ServerSession
from penstock.protocol.http2.h2_session import CONNECTION_WINDOW_BYTES, MAX_QUEUED_FRAMES
from penstock.protocol.http2.session import CLOSED, DATA, END, FULL_OUTPUT_BYTES, ErrorCode
from penstock.protocol.loop_grpc.headers import RESPONSE
from tests.node.network.loop_grpc import ends
from tests.node.network.loop_grpc.ends import call, frame, reset

MIB = 1 << 20
PADDED = 8
LAST = True
WIDE = frame(ends.SETTINGS, b"\0\4\x7f\0\0\0\0\5\0\xff\xff\xff") + frame(ends.WINDOW_UPDATE, b"\x7f\0\0\0")
"""Allows large windows and frames."""


class Server:
    """A session that a client has greeted."""

    def __init__(self, streams=1_000):
        self.events = []
        self.session = H2ServerSession(self.events, (4 * MIB, 4 * MIB, 64 << 10, streams))
        self.take(ends.PREFACE + frame(ends.SETTINGS))
        self.sent()
        self.events.clear()

    def take(self, data):
        rest = memoryview(data)
        while rest:
            rest = rest[self.session.receive(rest, ALL_FRAMES)[0] :]

    def sent(self):
        data, frames = self.session.output(), []
        while data:
            end = 9 + int.from_bytes(data[:3])
            frames.append(ends.Frame(data[3], data[4], int.from_bytes(data[5:9]), data[9:end]))
            data = data[end:]
        return frames

    def data(self):
        return b"".join(value for kind, _, value in self.events if kind == DATA)


def short_call(stream):
    return frame(ends.HEADERS, b"\x83", ends.END_HEADERS, stream)


def unknown_settings():
    for first in range(16, 4_000, 32):
        yield frame(ends.SETTINGS, b"".join(name.to_bytes(2) + bytes(4) for name in range(first, first + 32)))


def most_of_a_frame(kind, flags=0):
    whole = call(1, "Late") + frame(kind, b"\xff" * 2 * MIB, flags, 1)
    return (whole[at : at + 50_000] for at in range(0, 2 * MIB - 50_000, 50_000))


HOARDS: dict[str, Callable[[], Iterable[bytes]]] = {
    "streams that have ended": lambda: (short_call(n) + reset(n) for n in range(1, 4_000, 2)),
    "unknown settings": unknown_settings,
    "most of a large DATA": lambda: most_of_a_frame(ends.DATA),
    "most of a large DATA with padding": lambda: most_of_a_frame(ends.DATA, PADDED),
    "most of a large unknown frame": lambda: most_of_a_frame(99),
}


@pytest.fixture
def traced():
    tracemalloc.start()
    yield lambda: tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()


@pytest.mark.parametrize("hoard", HOARDS)
def test_a_session_does_not_grow_with(hoard, traced):
    server, pieces = Server(), list(HOARDS[hoard]())
    before = traced()
    for piece in pieces:
        server.take(piece)
        server.session.output()
        server.events.clear()
    assert traced() - before < 100_000
    assert not server.session.is_over()


def test_a_client_cannot_make_the_table_of_sent_fields_grow(traced):
    server = Server()
    server.take(frame(ends.SETTINGS, b"\0\1\x7f\0\0\0"))
    before = traced()
    for number in range(1, 100, 2):
        server.take(short_call(number))
        server.session.respond(number, RESPONSE + b"\ngrpc-message\0%10000d" % number, LAST)
        assert len(server.session.output()) > 10_000
    assert traced() - before < 100_000


def test_a_session_is_freed_without_the_garbage_collector(traced):
    gc.disable()
    try:
        before, server = traced(), Server()
        server.take(b"".join(map(short_call, range(1, 600, 2))) + frame(ends.HEADERS, bytes(100_000), 0, 601))
        del server
        assert traced() - before < 50_000
    finally:
        gc.enable()


@pytest.mark.parametrize(
    "sent",
    [
        frame(ends.HEADERS, bytes(MAX_HELD_BYTES + 1), 0, 1)[:9],
        frame(ends.HEADERS, bytes(MAX_HELD_BYTES), 0, 1) + frame(ends.CONTINUATION, b"\0", 0, 1),
        frame(ends.GOAWAY, bytes(MAX_HELD_BYTES + 1))[:9],
        frame(ends.HEADERS, b"\x40\1a" + ends.text(bytes(4_000)) + b"\xbe" * 100, ends.END_HEADERS, 1),
        frame(ends.HEADERS, b"\x20\x3f\xe1\x1f\x20\x83", ends.END_HEADERS, 1),
        frame(ends.HEADERS, b"\x83", 0, 1) + frame(99),
        b"".join(map(short_call, range(1, 2 * MAX_QUEUED_FRAMES + 100, 2))),
    ],
    ids=["block", "continued block", "goaway", "fields", "sizes of the table", "interrupted block", "unread refusals"],
)
def test_what_is_beyond_a_limit_ends_the_session_with_goaway(sent):
    server = Server(streams=1)
    server.take(sent)
    assert server.session.is_over()
    away = server.sent()[-1]
    assert away.kind == ends.GOAWAY
    assert int.from_bytes(away.payload[4:8]) != ErrorCode.NO_ERROR


def test_a_portion_has_few_frames_and_ends_after_a_large_header_block():
    server, ping = Server(), frame(ends.PING, bytes(8))
    assert server.session.receive(ping * 100, 8) == (8 * len(ping), 8 * module.FRAME_US)
    block = b"\x40\1a\0" + b"\xbe" * 1_500
    first, second = (frame(ends.HEADERS, block, ends.END_HEADERS, number) for number in (1, 3))
    taken, work_us = server.session.receive(first + second, 8)
    assert taken == len(first)
    assert work_us > 1_500 * module.FIELD_US


@pytest.mark.parametrize("size", [1, 7, 300, 10_000])
@pytest.mark.parametrize("padding", [None, 0, 255])
def test_data_is_reported_as_it_arrives_and_takes_its_whole_frame_from_the_window(size, padding):
    server, content = Server(), bytes(range(250)) * 4
    payload, flags = (content, 0) if padding is None else (bytes((padding,)) + content + bytes(padding), PADDED)
    server.take(call(1, "Late"))
    whole = frame(ends.DATA, payload, flags | ends.END_STREAM, 1)
    for at in range(0, len(whole) - 1, size):
        server.take(whole[:-1][at : at + size])
    assert (server.data(), server.events[-1][0]) == (content if padding else content[:-1], DATA)
    server.take(whole[-1:])
    assert (server.data(), server.events[-1][0]) == (content, END)
    assert server.session.window(1) == 4 * MIB - len(payload)


def test_discarded_data_is_not_answered_and_returns_to_the_connections_window():
    server, late = Server(), frame(ends.DATA, bytes(4 * MIB), 0, 1)
    server.take(call(1, "Late"))
    server.session.reset(1, ErrorCode.CANCEL)
    server.sent()
    count = CONNECTION_WINDOW_BYTES // 4 // (4 * MIB) + 1
    for _ in range(count):
        server.take(late)
    assert server.sent() == [(ends.WINDOW_UPDATE, 0, 0, (count * 4 * MIB).to_bytes(4))]


def test_discarded_data_has_a_limit(monkeypatch):
    monkeypatch.setattr(module, "GLITCH_BURST", 10)
    monkeypatch.setattr(module, "GLITCHES_PER_SECOND", 0)
    server = Server()
    server.take(call(1, "Late"))
    server.session.reset(1, ErrorCode.CANCEL)
    server.take(frame(ends.DATA, stream=1) * 10)
    assert not server.session.is_over()
    server.take(frame(ends.DATA, stream=1))
    assert server.session.is_over()


def test_after_too_many_resets_open_streams_finish_and_new_ones_are_refused(monkeypatch):
    monkeypatch.setattr(module, "RESET_BURST", 2)
    monkeypatch.setattr(module, "RESETS_PER_SECOND", 0)
    server = Server()
    server.take(call(1, "Wait", b"") + b"".join(short_call(n) + reset(n) for n in (3, 5, 7)) + short_call(9))
    away, refusal = server.sent()
    assert (away.kind, away.payload[:8]) == (ends.GOAWAY, b"\0\0\0\7\0\0\0\x0b")
    assert refusal == (ends.RST_STREAM, 0, 9, b"\0\0\0\7")
    assert not server.session.is_over()
    server.session.respond(1, RESPONSE, LAST)
    assert [one.kind for one in server.sent()] == [ends.HEADERS]
    assert (server.events[-1], server.session.is_over()) == ((CLOSED, 1, 0), True)


def test_an_output_is_small_however_large_the_clients_frames_may_be():
    server = Server()
    server.take(WIDE + call(1, "Pour"))
    server.session.respond(1, RESPONSE, not LAST)
    server.session.send(1, b"head", bytes(8 * MIB))
    assert FULL_OUTPUT_BYTES <= len(server.session.output()) < FULL_OUTPUT_BYTES + 100


def test_a_repeated_header_block_means_what_the_table_has_now():
    server, blocks = Server(), [b"\x40\1a\1x", b"\xbe", b"\xbe", b"\x40\1b\1y", b"\xbe"]
    server.take(b"".join(frame(ends.HEADERS, one, ends.END_HEADERS, 2 * n + 1) for n, one in enumerate(blocks)))
    assert [block for _, _, block in server.events] == [b"\na\0x"] * 3 + [b"\nb\0y"] * 2


def test_settings_that_let_streams_send_are_charged_for_their_frames():
    def window(size):
        return frame(ends.SETTINGS, b"\0\4" + size.to_bytes(4))

    server, streams = Server(), range(1, 200, 2)
    server.take(window(0) + b"".join(call(number, "Late") for number in streams))
    for number in streams:
        server.session.respond(number, RESPONSE, not LAST)
        server.session.send(number, b"head", b"an answer")
    server.sent()
    _, work_us = server.session.receive(window(1), ALL_FRAMES)
    assert sum(one.kind == ends.DATA for one in server.sent()) == len(streams)
    assert work_us > module.FRAME_US * len(streams)


def test_an_integer_without_an_end_is_refused():
    server = Server()
    server.take(frame(ends.HEADERS, b"\xff" * 130_000 + b"\1", ends.END_HEADERS, 1))
    assert [one.kind for one in server.sent()] == [ends.GOAWAY]
