"""Bytes that are almost right."""

import random


def changed(data: bytes, rng: random.Random) -> bytes:
    """Return the bytes with one of them changed, with some left out, repeated or added, or with a padded number."""
    at, until = sorted((rng.randrange(len(data) + 1), rng.randrange(len(data) + 1)))
    if rng.random() < 0.4 and (places := _ends_of_numbers(data)):
        return padded(data, rng.choice(places), rng.randint(1, 10))
    return rng.choice(
        (
            data[:at] + bytes([rng.choice((0, 1, 0x7F, 0x80, 0xFF, rng.randrange(256)))]) + data[at + 1 :],
            data[:at] + data[until:],
            data[:at],
            data[:until] + data[at:],
            data[:at] + rng.randbytes(rng.randint(1, 11)) + data[at:],
        )
    )


def padded(data: bytes, at: int, more: int) -> bytes:
    """Return the bytes with so many more in the number whose last byte is `at`. Its value stays."""
    return data[:at] + bytes([data[at] | 0x80]) + b"\x80" * (more - 1) + b"\x00" + data[at + 1 :]


def _ends_of_numbers(data: bytes) -> list[int]:
    """Return where the tags, lengths and numbers of a message end, as far as it is one. Lengths come thrice."""
    ends, at = [], 0

    def number():
        nonlocal at
        start = at
        while data[at] & 0x80:
            at += 1
        ends.append(at)
        at += 1
        return sum((byte & 0x7F) << 7 * place for place, byte in enumerate(data[start:at]))

    try:
        while True:
            kind = number() & 7
            value = number() if kind in (0, 2) else 0
            ends += ends[-1:] * 2 * (kind == 2)
            at += {1: 8, 2: value, 5: 4}.get(kind, 0)
    except IndexError:
        return ends
