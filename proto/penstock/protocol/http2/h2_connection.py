"""The connection of the library h2, without those of its costs that a peer could drive up. No IO.

Each class here overrides only public members of h2 or of its HPACK, and says which cost it removes.
"""

import re
from collections.abc import Iterable
from typing import Any, override

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes, Settings
from hpack import Decoder, Encoder, HeaderTuple, HPACKDecodingError

from penstock.protocol.http2.frames import MAX_HELD_BYTES
from penstock.protocol.http2.session import SessionLimits

KEPT_CLOSED_STREAMS = 16
"""So many closed streams stay whole in h2, and as many more as are open."""
_THREE_TABLE_SIZES = re.compile(rb"(?:[\x20-\x3e]|\x3f[\x80-\xff]{0,8}[\x00-\x7f]){3}")
"""A header block may begin with two changes of the table's size (RFC 7541, 4.2). hpack would read any number."""
KNOWN_BLOCKS = 4
_FEW_INDEXES = re.compile(rb"[\x81-\xfe]{1,32}")
"""A short header block that only names fields of the tables, and so changes none (RFC 7541, 6.1)."""


class _PlainEncoder(Encoder):
    """An encoder without Huffman's code, for which hpack's time is quadratic, and with a table that never grows."""

    @override
    def encode(self, headers: Any, huffman: bool = False) -> bytes:
        return super().encode(headers, huffman)

    @property
    @override
    def header_table_size(self) -> int:
        return self.header_table.maxsize

    @header_table_size.setter
    def header_table_size(self, value: int) -> None:
        """Give up the table if the peer wants a smaller one. So there is one change at most to remember."""
        if value < self.header_table.maxsize:
            self.header_table.maxsize = 0
            self.table_size_changes.append(0)


class FieldDecoder(Decoder):
    """A decoder that keeps the fields for the session, and shows h2 only the status of a response.

    h2 would end the whole connection for a wrong `content-length`, or for a request that has a status.
    """

    def __init__(self, *, is_client: bool) -> None:
        super().__init__(MAX_HELD_BYTES)  # a list above the announced limit and within this one ends only its stream
        self._is_client = is_client
        self.fields: list[HeaderTuple] = []
        """Those of the last header block."""
        self._known: dict[bytes, list[HeaderTuple]] = {}
        """The fields of a few blocks, for as long as the table is unchanged. Most calls repeat their blocks."""

    @override
    def decode(self, data: bytes, raw: bool = False) -> Iterable[HeaderTuple]:
        self.fields = self._known.get(data) or self._read(data)
        return [field for field in self.fields[:1] if self._is_client and field[0] == b":status"]

    def _read(self, data: bytes) -> list[HeaderTuple]:
        if _THREE_TABLE_SIZES.match(data):
            raise HPACKDecodingError("too many changes of the table's size")
        fields = list(super().decode(data, raw=True))
        if not _FEW_INDEXES.fullmatch(data):
            self._known.clear()
        elif len(self._known) < KNOWN_BLOCKS:
            self._known[data] = fields
        return fields


class LeanConnection(H2Connection):
    """A connection whose session enforces the limit of streams, because h2 would walk all of them for each new one."""

    decoder: FieldDecoder

    def __init__(self, limits: SessionLimits, *, is_client: bool) -> None:
        # h2's checks of fields would end the whole connection, and refuse values that gRPC allows.
        config = H2Configuration(
            client_side=is_client,
            validate_inbound_headers=False,
            validate_outbound_headers=False,
            normalize_inbound_headers=False,
            normalize_outbound_headers=False,
        )
        super().__init__(config)
        window_bytes, self.max_inbound_frame_size, header_list_bytes, streams = limits
        self.encoder, self.decoder = _PlainEncoder(), FieldDecoder(is_client=is_client)
        self.local_settings = Settings(
            client=is_client,
            initial_values={
                SettingCodes.INITIAL_WINDOW_SIZE: window_bytes,
                SettingCodes.MAX_FRAME_SIZE: self.max_inbound_frame_size,
                SettingCodes.MAX_HEADER_LIST_SIZE: header_list_bytes,
                SettingCodes.MAX_CONCURRENT_STREAMS: streams,
                SettingCodes.ENABLE_PUSH: 0,
            },
        )

    @property
    @override
    def open_inbound_streams(self) -> int:
        return 0

    @property
    @override
    def open_outbound_streams(self) -> int:
        return 0

    def drop_closed_streams(self, open_streams: int) -> None:
        """Let h2 drop its closed streams if they outnumber the open ones. It does that when it counts them."""
        if len(self.streams) > 2 * open_streams + KEPT_CLOSED_STREAMS:
            _ = super().open_inbound_streams


class ServerConnection(LeanConnection):
    """A server's connection, which remembers how few streams have ended. h2's default takes 7 MB."""

    MAX_CLOSED_STREAMS = 128
