"""What a leader knows about one follower during one leadership."""

from dataclasses import dataclass

from penstock.node.partitions.replication.events import SessionKey

NO_SESSION = SessionKey(-1, -1, -1)


@dataclass(slots=True)
class Progress:
    """All fields except the lag window belong to one session, and are reset when the next one opens (rule 11)."""

    window_ms: int
    """When the lag window began (rule 29)."""
    window_end: int
    """Log end at the start of the window."""
    session: SessionKey = NO_SESSION
    aligned: bool = False
    """The session was opened with a log that is a prefix of the leader's, and has not been ended. Otherwise the leader
    counts and sends nothing (rule 43)."""
    acked: int = -1
    """Durable log end of the follower. Valid only while `aligned`."""
    next_offset: int = 0
    """First offset that has not been handed to the follower's stream."""
    log_start_offset: int = -1
    """Durable log start of the follower."""
    accepted_start: int = -1
    """The announced log start to which the follower has agreed (rule 22)."""
    unreachable: bool = False
    """The follower's address refuses connections."""

    def open(self, session: SessionKey) -> None:
        """Begin a session and forget what the previous one reported."""
        self.session = session
        self.aligned = False
        self.acked = -1
        self.next_offset = 0
        self.log_start_offset = self.accepted_start = -1
        self.unreachable = False

    def align(self, fetch_offset: int) -> None:
        """The logs agree: send from here on."""
        self.aligned = True
        self.next_offset = fetch_offset

    def count(self, fetch_offset: int) -> None:
        """Count a fetch offset as acknowledged."""
        self.acked = fetch_offset
        self.next_offset = max(self.next_offset, fetch_offset)

    def cut(self, log_end: int) -> None:
        """The leader's log has become shorter. Nothing beyond its end is sent, or waited for (rule 29)."""
        self.next_offset = min(self.next_offset, log_end)
        self.window_end = min(self.window_end, log_end)

    def end(self) -> None:
        """Nothing more of this session counts. A later one must open."""
        self.aligned = False
        self.acked = -1

    def is_at(self, log_end: int) -> bool:
        """Whether the follower has the whole log, and had it when the lag window began."""
        return self.aligned and not self.unreachable and self.acked >= log_end == self.window_end

    def lags(self, now_ms: int, log_end: int, lag_max_ms: int) -> bool:
        """Whether the follower has failed for `lag_max_ms` to reach the log end of the window's start (rule 29)."""
        if self.unreachable:
            return True
        if self.aligned and self.acked >= self.window_end:
            self.window_end = log_end
            self.window_ms = now_ms
            return False
        return now_ms - self.window_ms >= lag_max_ms
