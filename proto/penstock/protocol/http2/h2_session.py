"""A client's HTTP/2 session by the library h2, which is pure Python. See `session.Session` for the methods. No IO.

h2 refuses every frame after a GOAWAY, although the streams that the server has taken may finish (RFC 9113, 6.8). So
this module finds where frames begin, and keeps that one kind from h2. It also holds what h2 would refuse to send yet:
data beyond a window, and streams beyond the server's limit.
"""

import struct
from contextlib import suppress

from h2 import events as h2_events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error, NoSuchStreamError
from h2.settings import SettingCodes, Settings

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
MAX_UNANSWERED_FRAMES = 10_000
"""The most frames other than DATA between two calls of `output`, plus two for each stream. h2 may queue an answer to
each, so this limits a server that asks but does not read."""
_FRAME_HEADER = struct.Struct(">IBI")
"""The length in three bytes and the type in one, the flags, and the stream (RFC 9113, 4.1)."""
_DATA_FRAME, _SETTINGS_FRAME, _GOAWAY_FRAME = 0, 4, 7
_GOAWAY_BYTES = 8
_LAST_STREAM = (1 << 31) - 1
_NOTHING = memoryview(b"")


class _Stream:
    """What a stream has yet to send, and which sides have ended it."""

    __slots__ = ("has_ended", "is_ending", "is_watched", "peer_has_ended", "unsent")

    def __init__(self) -> None:
        self.unsent = _NOTHING
        self.is_watched = self.is_ending = self.has_ended = self.peer_has_ended = False


class H2Session:
    """The client's end of a connection."""

    def __init__(self, events: Events, limits: SessionLimits) -> None:
        window_bytes, self._frame_bytes, header_list_bytes, streams = limits
        # h2's checks of fields would end the whole connection, and refuse values that gRPC allows.
        config = H2Configuration(
            validate_inbound_headers=False,
            validate_outbound_headers=False,
            normalize_inbound_headers=False,
            normalize_outbound_headers=False,
        )
        self._h2 = H2Connection(config)
        self._h2.local_settings = Settings(
            initial_values={
                SettingCodes.INITIAL_WINDOW_SIZE: window_bytes,
                SettingCodes.MAX_FRAME_SIZE: self._frame_bytes,
                SettingCodes.MAX_HEADER_LIST_SIZE: header_list_bytes,
                SettingCodes.MAX_CONCURRENT_STREAMS: streams,
                SettingCodes.ENABLE_PUSH: 0,
            }
        )
        self._h2.max_inbound_frame_size = self._frame_bytes
        self._h2.initiate_connection()
        self._h2.increment_flow_control_window(CONNECTION_WINDOW_BYTES)
        self._events = events
        self._header_list_bytes = header_list_bytes
        self._streams: dict[int, _Stream] = {}
        self._unopened: dict[int, bytes] = {}
        """The header blocks of those streams that h2 does not know yet, in the order of their numbers."""
        self._due: dict[int, _Stream] = {}
        """The open streams that have something to send, in the order of their turns."""
        self._next_number = 1
        self._partial = b""
        """The start of a frame that has not arrived whole."""
        self._unanswered_frames = self._unreturned_bytes = 0
        self._is_greeted = self._is_leaving = self._has_left = False

    # ---- receiving

    def receive(self, data: bytes | memoryview, _most_frames: int, /) -> tuple[int, int]:
        """Take all of the data: only servers ration frames."""
        if not self._has_left:
            try:
                self._take_frames(self._partial + data)
            except H2Error as error:
                raise ConnectionError(str(error) or type(error).__name__) from error
        return len(data), 0

    def _take_frames(self, data: bytes) -> None:
        start = at = 0
        while len(data) - at >= _FRAME_HEADER.size:
            first, _, stream = _FRAME_HEADER.unpack_from(data, at)
            size, kind = divmod(first, 256)
            self._check_frame(size, kind, stream)
            end = at + _FRAME_HEADER.size + size
            if end > len(data):
                break
            self._unanswered_frames += kind != _DATA_FRAME
            if kind == _GOAWAY_FRAME:
                self._pass_on(data[start:at])
                self._on_goaway(int.from_bytes(data[end - size : end - size + 4]) & _LAST_STREAM)
                start = end
            at = end
        self._partial = data[at:]
        self._pass_on(data[start:at])

    def _check_frame(self, size: int, kind: int, stream: int) -> None:
        if not self._is_greeted and kind != _SETTINGS_FRAME:
            raise ConnectionError("the first frame is not SETTINGS")
        self._is_greeted = True
        if size > self._frame_bytes:
            raise ConnectionError(f"a frame has {size} bytes, of {self._frame_bytes} at most")
        if kind == _GOAWAY_FRAME and (size < _GOAWAY_BYTES or stream & _LAST_STREAM):
            raise ConnectionError("a GOAWAY is malformed")
        if self._unanswered_frames > MAX_UNANSWERED_FRAMES + 2 * len(self._streams):
            raise ConnectionError("too many frames wait to be sent")

    def _on_goaway(self, last_taken: int) -> None:
        self._is_leaving = True
        self._events.append((GOAWAY, 0, 0))
        for number in [number for number in self._streams if number > last_taken or number in self._unopened]:
            self._close(number, ErrorCode.REFUSED_STREAM)

    def _pass_on(self, frames: bytes) -> None:
        events = self._h2.receive_data(frames)
        # h2 is already past all these frames, so nothing is sent on a stream until each event is noted.
        refused = [reset for event in events if (reset := self._on_event(event)) is not None]
        for number, code in refused:
            with suppress(NoSuchStreamError):  # a later frame has closed it
                self._h2.reset_stream(number, code)
        if self._unreturned_bytes > CONNECTION_WINDOW_BYTES // 2:
            self._h2.increment_flow_control_window(self._unreturned_bytes)
            self._unreturned_bytes = 0

    def _on_event(self, event: h2_events.Event) -> tuple[int, ErrorCode] | None:
        """Report an event of h2. Return a stream that must be reset, with the code."""
        if isinstance(event, h2_events.DataReceived):
            self._unreturned_bytes += event.flow_controlled_length
            if event.data:
                self._report(DATA, event.stream_id, event.data)
            if event.stream_ended:
                self._report(END, event.stream_id, 0)
        elif isinstance(event, h2_events.ResponseReceived | h2_events.TrailersReceived):
            return self._on_headers(event)
        elif isinstance(event, h2_events.StreamEnded):
            if (stream := self._streams.get(event.stream_id)) is not None:
                stream.peer_has_ended = True
                self._close_if_ended(event.stream_id, stream)
        elif isinstance(event, h2_events.StreamReset):
            self._close(event.stream_id, int(event.error_code))
        elif isinstance(event, h2_events.RemoteSettingsChanged):
            self._events.append((SETTINGS, 0, 0))
        elif isinstance(event, h2_events.PingAckReceived):
            self._events.append((PING_ACK, 0, 0))
        return None

    def _on_headers(
        self, event: h2_events.ResponseReceived | h2_events.TrailersReceived
    ) -> tuple[int, ErrorCode] | None:
        fields = event.headers
        block = b"".join([b"\n%b\0%b" % (name, value) for name, value in fields])
        if len(block) + 30 * len(fields) > self._header_list_bytes:  # RFC 9113, 6.5.2 counts 32 for each field
            code = ErrorCode.ENHANCE_YOUR_CALM
        elif block.count(b"\n") + block.count(b"\0") != 2 * len(fields):
            code = ErrorCode.PROTOCOL_ERROR
        else:
            self._report(LAST_HEADERS if event.stream_ended else HEADERS, event.stream_id, block)
            return None
        self._close(event.stream_id, code)
        return event.stream_id, code

    def _report(self, kind: int, number: int, value: object) -> None:
        if number in self._streams:
            self._events.append((kind, number, value))

    def _close_if_ended(self, number: int, stream: _Stream) -> None:
        if stream.has_ended and stream.peer_has_ended:
            self._close(number, ErrorCode.NO_ERROR)

    def _close(self, number: int, code: int) -> None:
        self._report(CLOSED, number, int(code))
        for streams in (self._streams, self._unopened, self._due):
            streams.pop(number, None)

    # ---- sending

    def output(self) -> bytes:
        """See Session. Streams take turns, a frame each."""
        self._unanswered_frames = size = 0
        try:
            self._open_streams()
            while self._due and size < FULL_OUTPUT_BYTES:
                before = size
                for number, stream in list(self._due.items()):
                    if size < FULL_OUTPUT_BYTES:
                        size += self._send_frame(number, stream)
                if size == before:
                    break
        except H2Error as error:
            raise ConnectionError(str(error) or type(error).__name__) from error
        return self._h2.data_to_send()

    def _open_streams(self) -> None:
        while self._unopened:
            if len(self._streams) - len(self._unopened) >= self._h2.remote_settings.max_concurrent_streams:
                return
            number = next(iter(self._unopened))
            fields = self._unopened.pop(number).split(b"\n")[1:]
            self._h2.send_headers(number, [field.partition(b"\0")[::2] for field in fields])
            self._mark(number, self._streams[number])

    def _send_frame(self, number: int, stream: _Stream) -> int:
        """Send the stream's next DATA, if the windows allow it. Return the size of the frame."""
        most_bytes = max(0, min(self._h2.local_flow_control_window(number), self._h2.max_outbound_frame_size))
        if stream.unsent and not most_bytes:
            return 0
        piece, stream.unsent = stream.unsent[:most_bytes], stream.unsent[most_bytes:] or _NOTHING
        stream.has_ended = stream.is_ending and not stream.unsent
        if piece:
            self._h2.send_data(number, piece, end_stream=stream.has_ended)
        else:
            self._h2.end_stream(number)
        del self._due[number]
        self._mark(number, stream)
        if stream.is_watched and not stream.unsent:
            stream.is_watched = False
            self._report(SENT, number, 0)
        self._close_if_ended(number, stream)
        return _FRAME_HEADER.size + len(piece)

    def _mark(self, number: int, stream: _Stream) -> None:
        if (stream.unsent or stream.is_ending) and not stream.has_ended and number not in self._unopened:
            self._due[number] = stream

    def request(self, block: bytes, /) -> int:
        """See Session."""
        number, self._next_number = self._next_number, self._next_number + 2
        self._streams[number], self._unopened[number] = _Stream(), block
        if self._is_leaving:
            self._close(number, ErrorCode.REFUSED_STREAM)
        return number

    def send(self, stream: int, head: bytes, body: bytes, /) -> None:
        """See Session."""
        if (found := self._streams.get(stream)) is not None:
            if found.unsent or found.is_ending:
                raise ValueError(f"stream {stream} still sends, or has been ended")
            found.unsent = memoryview(head + body)
            self._mark(stream, found)

    def end(self, stream: int, /) -> None:
        """See Session."""
        if (found := self._streams.get(stream)) is not None:
            found.is_ending = True
            self._mark(stream, found)

    def watch_unsent(self, stream: int, /) -> int:
        """See Session."""
        if (found := self._streams.get(stream)) is None:
            return 0
        found.is_watched = bool(found.unsent)
        return len(found.unsent)

    def _is_open(self, number: int) -> bool:
        return number in self._streams and number not in self._unopened

    def window(self, stream: int, /) -> int:
        """See Session."""
        return self._h2.remote_flow_control_window(stream) if self._is_open(stream) else -1

    def widen(self, stream: int, size: int, /) -> None:
        """See Session."""
        if self._is_open(stream) and not self._streams[stream].peer_has_ended:
            self._h2.increment_flow_control_window(size, stream)

    def reset(self, stream: int, code: int, /) -> None:
        """See Session."""
        if self._is_open(stream):
            self._h2.reset_stream(stream, code)
        self._close(stream, code)

    def ping(self) -> None:
        """See Session."""
        if not self._has_left:
            self._h2.ping(bytes(8))

    def goaway(self, reason: bytes, /) -> None:
        """See Session. h2 sends nothing after that, so the streams are dropped."""
        self._h2.close_connection(additional_data=reason)
        self._has_left = True
        for streams in (self._streams, self._unopened, self._due):
            streams.clear()

    def is_over(self) -> bool:
        """See Session."""
        return (self._is_leaving or self._has_left) and not self._streams
