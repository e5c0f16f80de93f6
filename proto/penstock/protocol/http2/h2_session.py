"""An HTTP/2 session by the library h2, which is pure Python. See `session.Session` for the methods. No IO.

h2 refuses every frame after a GOAWAY, although the streams that the server has taken may finish (RFC 9113, 6.8). So
this module keeps that kind of frame from h2. It also holds what h2 would refuse to send yet: data beyond a window, and
streams beyond the server's limit. h2 gets one frame at a time, so its streams and those here are always in step.
"""

from collections import OrderedDict

from h2 import events as h2_events
from h2.exceptions import H2Error

from penstock.protocol.http2.frames import ACK, LAST_STREAM, Frame, FrameReader, Kind
from penstock.protocol.http2.h2_connection import LeanConnection
from penstock.protocol.http2.session import (
    CLOSED,
    DATA,
    END,
    FULL_OUTPUT_BYTES,
    GOAWAY,
    HEADERS,
    LAST_HEADERS,
    PING_ACK,
    SENT,
    SETTINGS,
    ErrorCode,
    Events,
    SessionLimits,
)

CONNECTION_WINDOW_BYTES = 1 << 30
"""It is refilled on arrival: only the windows of streams hold senders back."""
MAX_QUEUED_FRAMES = 10_000
"""The most frames that wait for `output`, plus two for each stream. This limits a peer that asks but does not read."""
MAX_SETTINGS = 32
"""The most entries in one SETTINGS."""
_SETTING_BYTES = 6
_KNOWN_SETTINGS = range(1, 7)
"""Those of RFC 9113, 6.5.2. h2 would keep all others for as long as the connection lasts."""
_NOTHING = memoryview(b"")


class Stream:
    """What a stream has yet to send, in that order, and which sides have ended it."""

    __slots__ = ("body", "has_ended", "head", "headers", "is_ending", "is_watched", "peer_has_ended", "trailers")

    def __init__(self, headers: bytes = b"") -> None:
        self.headers, self.head, self.body, self.trailers = headers, b"", _NOTHING, b""
        self.is_watched = self.is_ending = self.has_ended = self.peer_has_ended = False

    @property
    def unsent_bytes(self) -> int:
        """The size of the data that waits."""
        return len(self.head) + len(self.body)

    def take(self, size: int) -> bytes | memoryview:
        """Remove and return the next data, of this size at most."""
        head, self.head = self.head[:size], self.head[size:]
        size -= len(head)
        body, self.body = self.body[:size], self.body[size:] or _NOTHING
        return head + body if head else body


class H2Session:
    """The client's end of a connection, and what the server's end has in common with it."""

    def __init__(self, events: Events, limits: SessionLimits) -> None:
        _, frame_bytes, self._header_list_bytes, _ = limits
        self._events, self._reader = events, FrameReader(frame_bytes)
        self._streams: dict[int, Stream] = {}
        self._unopened = OrderedDict[int, Stream]()
        """The streams that h2 does not know yet, in the order of their numbers."""
        self._due = OrderedDict[int, Stream]()
        """The open streams that have headers or their end to send, which no window holds back."""
        self._flowing = OrderedDict[int, Stream]()
        """The open streams that have data to send, in the order of their turns. One leaves if its window is used up."""
        self._queued: list[bytes] = []
        """The frames for the next `output`."""
        self._next_number = 1
        self._unreturned_bytes = 0
        self._is_leaving = self._has_left = False
        self._h2 = self._connect(limits)
        self._h2.initiate_connection()
        self._h2.increment_flow_control_window(CONNECTION_WINDOW_BYTES)
        self._collect()

    def _connect(self, limits: SessionLimits) -> LeanConnection:
        return LeanConnection(limits, is_client=True)

    def _collect(self) -> int:
        """Queue what h2 has written, and return its size."""
        if frames := self._h2.data_to_send():
            self._queued.append(frames)
        return len(frames)

    # ---- receiving

    def receive(self, data: bytes | memoryview, _most_frames: int, /) -> tuple[int, int]:
        """Take all of the data: only servers ration frames."""
        rest = memoryview(data)
        try:
            while rest and not self._has_left:
                frame, size = self._reader.take(rest)
                rest = rest[size:]
                if frame is not None:
                    self._on_frame(frame)
        except H2Error as error:
            raise ConnectionError(str(error) or type(error).__name__) from error
        return len(data), 0

    def _on_frame(self, frame: Frame) -> None:
        if frame.kind == Kind.GOAWAY:
            self._on_goaway(int.from_bytes(frame.payload[:4]) & LAST_STREAM)
        elif frame.kind == Kind.SETTINGS and not frame.flags & ACK:
            self._pass_on(frame._replace(payload=_known_settings(frame.payload)))
        elif frame.kind <= Kind.CONTINUATION:
            self._pass_on(frame)

    def _on_goaway(self, last_taken: int) -> None:
        self._is_leaving = True
        self._events.append((GOAWAY, 0, 0))
        for number in [number for number in self._streams if number > last_taken or number in self._unopened]:
            self._close(number, ErrorCode.REFUSED_STREAM)

    def _pass_on(self, frame: Frame) -> None:
        for event in self._h2.receive_data(frame.serialize()):
            self._on_event(event)
        if self._collect() and len(self._queued) > MAX_QUEUED_FRAMES + 2 * len(self._streams):
            raise ConnectionError("too many frames wait to be sent")

    def _on_event(self, event: h2_events.Event) -> None:
        match event:
            case h2_events.DataReceived():
                self._on_data(event)
            case h2_events.StreamEnded() if (stream := self._streams.get(event.stream_id)) is not None:
                stream.peer_has_ended = True
                self._close_if_ended(event.stream_id, stream)
            case h2_events.RequestReceived() | h2_events.ResponseReceived() | h2_events.TrailersReceived():
                self._on_headers(event.stream_id, is_last=event.stream_ended is not None)
            case h2_events.WindowUpdated() if (stream := self._streams.get(event.stream_id)) is not None:
                self._mark(event.stream_id, stream)
            case h2_events.StreamReset():
                self._close(event.stream_id, int(event.error_code))
            case h2_events.RemoteSettingsChanged():
                self._events.append((SETTINGS, 0, 0))
                for number, stream in self._streams.items():  # their windows may have grown
                    self._mark(number, stream)
            case h2_events.PingAckReceived():
                self._events.append((PING_ACK, 0, 0))

    def _on_data(self, event: h2_events.DataReceived) -> None:
        if event.data:
            self._report(DATA, event.stream_id, event.data)
        if event.stream_ended:
            self._report(END, event.stream_id, 0)
        self._unreturned_bytes += event.flow_controlled_length
        if self._unreturned_bytes > CONNECTION_WINDOW_BYTES // 2:
            self._h2.increment_flow_control_window(self._unreturned_bytes)
            self._unreturned_bytes = 0

    def _on_headers(self, number: int, *, is_last: bool) -> None:
        fields = self._h2.decoder.fields
        block = b"".join([b"\n%b\0%b" % field for field in fields])
        if len(block) + 30 * len(fields) > self._header_list_bytes:  # RFC 9113, 6.5.2 counts 32 for each field
            self.reset(number, ErrorCode.ENHANCE_YOUR_CALM)
        elif block.count(b"\n") + block.count(b"\0") != 2 * len(fields):
            self.reset(number, ErrorCode.PROTOCOL_ERROR)
        else:
            self._report(LAST_HEADERS if is_last else HEADERS, number, block)

    def _report(self, kind: int, number: int, value: object) -> None:
        if number in self._streams:
            self._events.append((kind, number, value))

    def _close_if_ended(self, number: int, stream: Stream) -> None:
        if stream.has_ended and stream.peer_has_ended:
            self._close(number, ErrorCode.NO_ERROR)

    def _close(self, number: int, code: int) -> None:
        self._report(CLOSED, number, int(code))
        for streams in (self._streams, self._unopened, self._due, self._flowing):
            streams.pop(number, None)
        self._h2.drop_closed_streams(len(self._streams))

    def _leave(self) -> None:
        """Drop all streams, after a GOAWAY that ends the connection."""
        self._has_left = True
        for streams in (self._streams, self._unopened, self._due, self._flowing):
            streams.clear()

    # ---- sending

    def output(self) -> bytes:
        """See Session. Streams take turns, a frame each."""
        size = 0
        try:
            while size < FULL_OUTPUT_BYTES and self._send_next(FULL_OUTPUT_BYTES - size):
                size += self._collect()
        except H2Error as error:
            raise ConnectionError(str(error) or type(error).__name__) from error
        queued, self._queued = self._queued, []
        return b"".join(queued)

    def _send_next(self, most_bytes: int) -> bool:
        """Give the next stream its turn, for so much data at most. False: none can send."""
        if (
            self._unopened
            and len(self._streams) - len(self._unopened) < self._h2.remote_settings.max_concurrent_streams
        ):
            self._send_headers_or_end(*self._unopened.popitem(last=False))
        elif self._due:
            self._send_headers_or_end(*self._due.popitem(last=False))
        elif self._flowing and self._h2.outbound_flow_control_window > 0:
            self._send_data(*self._flowing.popitem(last=False), most_bytes)
        else:
            return False
        return True

    def _send_headers_or_end(self, number: int, stream: Stream) -> None:
        if stream.headers:
            block, stream.headers = stream.headers, b""
        else:
            block = stream.trailers
            stream.has_ended = True
        if block:
            fields = [field.partition(b"\0")[::2] for field in block.split(b"\n")[1:]]
            self._h2.send_headers(number, fields, end_stream=stream.has_ended)
        else:
            self._h2.end_stream(number)
        self._mark(number, stream)
        self._close_if_ended(number, stream)

    def _send_data(self, number: int, stream: Stream, most_bytes: int) -> None:
        most_bytes = min(most_bytes, self._h2.local_flow_control_window(number), self._h2.max_outbound_frame_size)
        if most_bytes <= 0:
            return
        piece = stream.take(most_bytes)
        is_all = not stream.unsent_bytes
        stream.has_ended = is_all and stream.is_ending and not stream.trailers
        self._h2.send_data(number, piece, end_stream=stream.has_ended)
        if is_all and stream.is_watched:
            stream.is_watched = False
            self._report(SENT, number, 0)
        self._mark(number, stream)
        self._close_if_ended(number, stream)

    def _mark(self, number: int, stream: Stream) -> None:
        """Put a stream in line for what it has to send next."""
        if stream.has_ended or number in self._unopened:
            return
        if stream.unsent_bytes and not stream.headers:
            self._flowing[number] = stream
        elif stream.headers or stream.is_ending:
            self._due[number] = stream

    def request(self, block: bytes, /) -> int:
        """See Session."""
        number, self._next_number = self._next_number, self._next_number + 2
        self._streams[number] = self._unopened[number] = Stream(block)
        if self._is_leaving:
            self._close(number, ErrorCode.REFUSED_STREAM)
        return number

    def send(self, stream: int, head: bytes, body: bytes, /) -> None:
        """See Session."""
        if (found := self._streams.get(stream)) is not None:
            if found.unsent_bytes or found.is_ending:
                raise ValueError(f"stream {stream} still sends, or has been ended")
            found.head, found.body = head, memoryview(body)
            self._mark(stream, found)

    def end(self, stream: int, trailers: bytes = b"", /) -> None:
        """See Session and ServerSession."""
        if (found := self._streams.get(stream)) is not None and not found.is_ending:
            found.is_ending, found.trailers = True, trailers
            self._mark(stream, found)

    def watch_unsent(self, stream: int, /) -> int:
        """See Session."""
        if (found := self._streams.get(stream)) is None:
            return 0
        found.is_watched = bool(found.unsent_bytes)
        return found.unsent_bytes

    def _is_open(self, number: int) -> bool:
        return number in self._streams and number not in self._unopened

    def window(self, stream: int, /) -> int:
        """See Session."""
        return self._h2.remote_flow_control_window(stream) if self._is_open(stream) else -1

    def widen(self, stream: int, size: int, /) -> None:
        """See Session."""
        if self._is_open(stream) and not self._streams[stream].peer_has_ended:
            self._h2.increment_flow_control_window(size, stream)
            self._collect()

    def reset(self, stream: int, code: int, /) -> None:
        """See Session."""
        if self._is_open(stream) and not self._h2.streams[stream].closed:  # the frame at hand may have closed it
            self._h2.reset_stream(stream, code)
            self._collect()
        self._close(stream, code)

    def ping(self) -> None:
        """See Session."""
        if not self._has_left:
            self._h2.ping(bytes(8))
            self._collect()

    def goaway(self, reason: bytes, /) -> None:
        """See Session. h2 sends nothing after that, so the streams are dropped."""
        self._h2.close_connection(additional_data=reason)
        self._collect()
        self._leave()

    def is_over(self) -> bool:
        """See Session."""
        return self._has_left or (self._is_leaving and not self._streams and not self._queued)


def _known_settings(payload: bytes | memoryview) -> bytes:
    if len(payload) > MAX_SETTINGS * _SETTING_BYTES or len(payload) % _SETTING_BYTES:
        raise ConnectionError("a SETTINGS is malformed, or has too many entries")
    entries = (payload[at : at + _SETTING_BYTES] for at in range(0, len(payload), _SETTING_BYTES))
    return b"".join(entry for entry in entries if int.from_bytes(entry[:2]) in _KNOWN_SETTINGS)
