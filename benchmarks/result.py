"""The result of one run of a workload on a system."""

from dataclasses import dataclass, field, fields
from typing import Any


@dataclass(slots=True)
class Load:
    """What the client process measured."""

    records: int
    """Records acknowledged (or read, or offsets committed) in the measured time."""
    bytes: int
    """Size of the records' values."""
    seconds: float
    latency: list[tuple[int, int]] = field(default_factory=list)
    """LatencyHistogram.to_json(): upper bound of each bucket in µs, and count. Empty if the kind measures none."""
    client_cpu_s: float = 0.0
    """User and system time of the client process in the measured time."""
    server_cpu_s: float | None = None
    """The same for all servers together. It is None in older result files."""

    def to_json(self) -> dict[str, Any]:
        """As a JSON object."""
        return {one.name: getattr(self, one.name) for one in fields(self)}  # asdict is slow with long histograms

    @classmethod
    def from_json(cls, content: dict[str, Any]) -> Load:
        """From `to_json`."""
        return cls(**{**content, "latency": [(int(upper), int(count)) for upper, count in content["latency"]]})
