"""Pauses that double up to a limit. Pure: the caller supplies the chance, and does the waiting."""

from typing import Protocol

INITIAL_BACKOFF_MS = 25
MAX_BACKOFF_MS = 1_000


class RandomSource(Protocol):
    """What jitter needs of `random.Random`."""

    def random(self) -> float:
        """Return a number from 0 up to 1."""


def doubled[Pause: (int, float)](first: Pause, longest: Pause, times: int) -> Pause:
    """Return the pause after it has doubled so many times. It serves callers that count their failures themselves."""
    return min(longest, first * (1 << min(times, 30)))


def jittered(pause: float, chance: float) -> float:
    """Return 50 to 100 % of a pause for a `chance` from 0 to 1, so that callers do not retry all at once."""
    return pause * (0.5 + chance / 2)


class Backoff:
    """A pause that doubles each time it is taken. With `rng` it has jitter, which draws one number for each pause."""

    def __init__(
        self, rng: RandomSource | None = None, initial_ms: int = INITIAL_BACKOFF_MS, max_ms: int = MAX_BACKOFF_MS
    ) -> None:
        self._rng = rng
        self._initial_ms = initial_ms
        self._max_ms = max_ms
        self._failures = 0

    @property
    def pause_ms(self) -> int:
        """The next pause, without jitter."""
        return doubled(self._initial_ms, self._max_ms, self._failures)

    def next_ms(self) -> float:
        """Return how long to wait before the next attempt."""
        return self._take(self.pause_ms)

    def next_s(self) -> float:
        """Return the same in seconds."""
        return self._take(self.pause_ms / 1000)

    def reset(self) -> None:
        """Start again with the shortest pause, after a success."""
        self._failures = 0

    def _take(self, pause: float) -> float:
        self._failures += 1
        return pause if self._rng is None else jittered(pause, self._rng.random())
