"""Share sessions: from which partitions a member fetches at this node, and what it was sent. Pure.

Penstock implements a share group as a *queue*. A *job* is one of its records, a *lease* is Kafka's acquisition lock,
and a *settlement* is an acknowledgement. A session belongs to a queue, a member and a user, not to a connection: a
client may fetch on one and acknowledge on another. Invariants:

- Only a session that is closed releases jobs. After a broken connection the application may still work on them.
- A release names the number of the lease that this session has sent, or none (rule 56). So forgetting a lease is safe:
  the job then comes again when its lease has run out.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import hashlib
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from penstock.node.coordinators.queue.messages import AGAIN, EXTEND, Job, Settlement, TopicPartition
from penstock.node.guard.access.identity import ANONYMOUS_USER
from penstock.node.kafka.connection_order import StaleConnectionFence
from penstock.node.kafka.errors import ErrorCode
from penstock.node.process.shares import gets_share
from penstock.protocol.limits import MAX_QUEUE_PARTITIONS, MAX_WORKER_NAME, UNSETTLED_REASON

OPENS, CLOSES = 0, -1
"""The special session epochs that open and close a session."""
MAX_EPOCH = 2**31 - 1
MAX_SESSIONS = 10_000
MAX_PARTITIONS = 500_000
MAX_LEASES = 500_000
"""These three are for all sessions of a node. A partition or a lease takes about 200 bytes.

Users have shares of the first two.
"""
MAX_SESSION_PARTITIONS = MAX_QUEUE_PARTITIONS
MAX_SESSION_LEASES = 10_000
"""Above this number, or the node's MAX_LEASES, a session forgets its oldest leases."""
IDLE_MS = 600_000
"""A session is dropped when it has been unused for this long, and the leases that it has sent have expired."""
EVICTABLE_MS = 60_000
"""In a full node, a session that has been unused for this long is evicted for a new one."""
SWEEP_MS = 10_000

type JobPosition = tuple[bytes, int, int]
"""Topic id, partition, offset."""


class SessionKey(NamedTuple):
    """The queue, member and user to which a session belongs."""

    queue: str
    member_id: str
    user: str

    def worker(self, client_id: str) -> str:
        """Return the member's worker name in the queue. It is the same at every node."""
        name = ("" if self.user == ANONYMOUS_USER else f"{self.user}/") + f"{client_id}-{self.member_id}"
        if len(name) <= MAX_WORKER_NAME:
            return name
        digest = hashlib.blake2b(name.encode(errors="replace"), digest_size=16).hexdigest()
        return name[: MAX_WORKER_NAME - len(digest)] + digest


class SessionRequest(NamedTuple):
    """What a ShareFetch or ShareAcknowledge says about its session."""

    key: SessionKey
    epoch: int
    queue_id: int
    """The queue's id, or 0 if this node knows no such queue."""
    connection_id: int
    is_fetch: bool
    has_fetched: bool
    """Whether the client has fetched on the request's connection."""
    added: Collection[TopicPartition] = ()
    forgotten: Collection[TopicPartition] = ()


class SessionError(Exception):
    """The refusal of a whole request, after which its client opens a new session."""

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code


class ShareSession:
    """A member's session at this node."""

    def __init__(self) -> None:
        self.queue_id = 0
        self.epoch = OPENS
        """The epoch that the next request must have."""
        self.openings = 0
        """Rises when the session is reopened or ends. The client then ignores responses to earlier fetches."""
        self.partitions: set[TopicPartition] = set()
        self.leases: OrderedDict[JobPosition, bytes] = OrderedDict()
        """The numbers of the leases that were sent and not acknowledged, oldest first."""
        self.used_ms = 0
        self.lease_ms = 0
        self.end_wait: Callable[[], None] | None = None
        """Set by a fetch that waits for jobs."""
        self._fetches, self._acknowledgements = StaleConnectionFence(), StaleConnectionFence()

    def accepts(self, request: SessionRequest) -> bool:
        """Return False if the client has given up the connection on which a request has come."""
        order = self._fetches if request.has_fetched else self._acknowledgements
        return order.accepts(request.connection_id)

    def supersede(self) -> None:
        """End any waiting fetch, because the client no longer awaits earlier responses."""
        self.openings += 1
        if self.end_wait is not None:
            self.end_wait()
            self.end_wait = None


class ShareSessions:
    """The share sessions of a node. Times are monotonic."""

    def __init__(self) -> None:
        self._sessions: OrderedDict[SessionKey, ShareSession] = OrderedDict()
        """The sessions, least recently used first."""
        self._partitions = 0
        self._user_sessions, self._user_partitions = Counter[str](), Counter[str]()
        self._leases = 0
        self._swept_ms = 0

    def has(self, key: SessionKey) -> bool:
        """Whether there is such a session."""
        return key in self._sessions

    def enter(self, request: SessionRequest, now_ms: int) -> ShareSession:
        """Return the session of a request, which is opened or advanced. Raises SessionError."""
        if now_ms - self._swept_ms >= SWEEP_MS:
            self._sweep(now_ms)
        session = self._sessions.get(request.key)
        if session is not None and session.queue_id not in {0, request.queue_id}:  # the queue was deleted (rule 58)
            self._drop(request.key)
            session = None
        if session is not None and not session.accepts(request):
            raise SessionError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, "the member has gone on with a later connection")
        if request.epoch == OPENS and request.is_fetch:
            session = self._open(request, session, now_ms)
        elif request.epoch == OPENS:
            raise SessionError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, "only a fetch opens a share session")
        elif session is None:
            raise SessionError(ErrorCode.SHARE_SESSION_NOT_FOUND, "the member has no share session at this node")
        elif request.epoch not in {CLOSES, session.epoch}:
            text = f"the share session has epoch {session.epoch}, not {request.epoch}"
            raise SessionError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, text)
        session.epoch, session.queue_id, session.used_ms = request.epoch % MAX_EPOCH + 1, request.queue_id, now_ms
        self._sessions.move_to_end(request.key)
        self._update(request, session, now_ms)
        return session

    def _open(self, request: SessionRequest, session: ShareSession | None, now_ms: int) -> ShareSession:
        """Open a session. A reopened one keeps its leases: the client may still acknowledge them."""
        user = request.key.user
        if session is None:
            if len(self._sessions) >= MAX_SESSIONS:
                self._evict(now_ms)
            if not gets_share(MAX_SESSIONS, len(self._sessions), own := self._user_sessions[user]):
                text = f"this node has {len(self._sessions)} share sessions already, {own} of them for user {user!r}"
                raise SessionError(ErrorCode.SHARE_SESSION_LIMIT_REACHED, text)
            self._user_sessions[user] += 1
            session = self._sessions[request.key] = ShareSession()
            session.accepts(request)
        session.supersede()
        self._count_partitions(user, -len(session.partitions))
        session.partitions.clear()
        return session

    def _update(self, request: SessionRequest, session: ShareSession, now_ms: int) -> None:
        before, user = len(session.partitions), request.key.user
        session.partitions.update(request.added if request.epoch != CLOSES else ())
        session.partitions.difference_update(request.forgotten)
        if len(session.partitions) == before:
            return
        self._count_partitions(user, len(session.partitions) - before)
        text = f"a share session may have {MAX_SESSION_PARTITIONS} partitions"
        if len(session.partitions) <= MAX_SESSION_PARTITIONS:
            while self._partitions > MAX_PARTITIONS and self._evict(now_ms):
                pass
            own = self._user_partitions[user]
            if len(session.partitions) < before or gets_share(MAX_PARTITIONS, self._partitions - 1, own - 1):
                return
            text = f"the share sessions of a node may have {MAX_PARTITIONS} partitions, and user {user!r} wants {own}"
        self._drop(request.key)
        raise SessionError(ErrorCode.SHARE_SESSION_LIMIT_REACHED, text)

    def _count_partitions(self, user: str, more: int) -> None:
        self._partitions += more
        self._user_partitions[user] += more

    def note_sent(self, session: ShareSession, jobs: Iterable[Job], lease: bytes, lease_ms: int) -> None:
        """Record the leases of jobs that are sent to the member."""
        leases, before = session.leases, len(session.leases)
        for job in jobs:
            position = job[:3]
            leases[position] = lease
            leases.move_to_end(position)
        for _ in range(len(leases) - min(MAX_SESSION_LEASES, MAX_LEASES - self._leases + before)):
            leases.popitem(last=False)
        self._leases += len(leases) - before
        session.lease_ms = lease_ms

    def numbered(self, session: ShareSession, acknowledged: Sequence[tuple[JobPosition, int]]) -> list[Settlement]:
        """Return the settlements for jobs and their actions, and forget the leases that they end."""
        leases, before = session.leases, len(session.leases)
        settlements = []
        for position, action in acknowledged:
            lease = leases.get(position, b"") if action == EXTEND else leases.pop(position, b"")
            settlements.append(Settlement(*position, lease, action, by_member=True))
        self._leases -= before - len(leases)
        return settlements

    def close(self, key: SessionKey) -> list[Settlement]:
        """End a session, and return the releases of what it has not acknowledged.

        Only jobs in partitions that the session still has are released: Java's client closes a session whose partitions
        have all moved, and does not ask whether its application is still processing their records. The released
        jobs become suspects, since the application may have failed on one of them.
        """
        session = self._drop(key)
        return [
            Settlement(*position, lease, AGAIN, reason=UNSETTLED_REASON, by_member=True)
            for position, lease in session.leases.items()
            if position[:2] in session.partitions
        ]

    def _evict(self, now_ms: int) -> bool:
        key, session = next(iter(self._sessions.items()))
        if now_ms - session.used_ms < EVICTABLE_MS:
            return False
        self._drop(key)
        return True

    def _sweep(self, now_ms: int) -> None:
        self._swept_ms = now_ms
        for key, session in list(self._sessions.items()):
            if now_ms - session.used_ms >= IDLE_MS + (session.lease_ms if session.leases else 0):
                self._drop(key)

    def _drop(self, key: SessionKey) -> ShareSession:
        session = self._sessions.pop(key)
        session.supersede()
        self._count_partitions(key.user, -len(session.partitions))
        self._user_sessions[key.user] -= 1
        if not self._user_sessions[key.user]:
            del self._user_sessions[key.user], self._user_partitions[key.user]
        self._leases -= len(session.leases)
        return session
