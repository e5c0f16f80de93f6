"""Small changes to bytes, for tests that compare compiled code with Python's."""

import random


def changed(data: bytes, rng: random.Random) -> bytes:
    """Return the bytes with one of them changed, or with some left out, repeated or added."""
    at, until = sorted((rng.randrange(len(data) + 1), rng.randrange(len(data) + 1)))
    return rng.choice(
        (
            data[:at] + bytes([rng.choice((0, 1, 0x7F, 0x80, 0xFF, rng.randrange(256)))]) + data[at + 1 :],
            data[:at] + data[until:],
            data[:at],
            data[:until] + data[at:],
            data[:at] + rng.randbytes(rng.randint(1, 11)) + data[at:],
        )
    )
