from collections.abc import Callable
from typing import TypeVar

H = TypeVar("H", bound=tuple[object, ...])

def checked_header(payload: bytes, kind: type[H], extend: Callable[[int, bytes], int], /) -> H | None: ...
def checked_kafka_header(payload: bytes, kind: type[H], extend: Callable[[int, bytes], int], /) -> H | None: ...
