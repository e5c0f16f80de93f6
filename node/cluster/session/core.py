"""Decides when this node registers with the controller, sends heartbeats, and may serve. A state machine without I/O.

Owns the node_epoch, and the time of the controller's last answer. Invariants: at most one request is in flight. The
session counts from when the answered request was *sent*, so this node's session never outlasts the controller's view of
it. (A deposed controller may still answer for a moment, but everything that relies on sessions is also protected by
epochs.)

This node serves only if it is registered, its own metadata shows that registration (rule 26) and does not show it
fenced, and the controller was heard within the session timeout. Times are monotonic milliseconds.

After its start a node also waits until it has learned the cluster's time. Its own clock may be behind, and other nodes
would then delete records with its timestamps early (rule 30). Meanwhile it asks often, but it does not wait long,
because the other nodes may all be down.

A node whose metadata stays behind what others have applied would send clients to former leaders. After a session
timeout it stops serving and sending heartbeats until it has caught up, so it is fenced (rule 71).

A node that is fenced again and again waits ever longer before it registers, unless it is needed (rule 72). Each
such fencing soon after a registration is a "relapse", and the wait is a "rest".

Rule numbers refer to docs/internals/replication-rules.md.
"""

from dataclasses import dataclass
from typing import NamedTuple

from penstock.node.cluster.relapses import Relapses

RETRY_MS = 50
"""The pause after an attempt that did not reach the controller."""
REFUSED_RETRY_MS = 1_000
"""The pause after an attempt that the controller refused."""
TIME_WAIT_MS = 3_000
"""How long a node that has started waits for the cluster's time, at most."""
FORGIVEN_SESSIONS = 10
"""A node's relapses are forgotten once it has been registered for this many session timeouts."""
LONGEST_PAUSE_SESSIONS = 4
"""The longest rest, in session timeouts."""


@dataclass(frozen=True, slots=True)
class SendRegistration:
    """The output that registers with the controller. It names this node's latest known registration (rule 27)."""

    previous_node_epoch: int


@dataclass(frozen=True, slots=True)
class SendBrokerHeartbeat:
    """The output that sends a heartbeat. `draining`: this node wants to stop, and its leaderships should move."""

    node_epoch: int
    draining: bool


@dataclass(frozen=True, slots=True)
class RegistrationAccepted:
    """The output for an answered registration: the store may forget the ids of earlier starts (rule 27)."""

    node_epoch: int


Output = SendRegistration | SendBrokerHeartbeat | RegistrationAccepted


class RegistrationInMetadata(NamedTuple):
    """This node's registration, as its own metadata shows it."""

    node_epoch: int
    fenced: bool


class BrokerLifecycleCore:
    """The state machine of this node's registration and heartbeats. Takes events and returns outputs."""

    def __init__(self, session_timeout_ms: int, heartbeat_interval_ms: int) -> None:
        self._session_timeout_ms = session_timeout_ms
        self._heartbeat_interval_ms = heartbeat_interval_ms
        self.node_epoch: int | None = None
        """The node epoch from the last answered registration."""
        self.leaderships: int | None = None
        """While draining, how many leaderships the controller can still move. None until that is known."""
        self.draining = False
        self._asked_to_drain = False
        """Whether the last heartbeat asked to drain."""
        self.left = False
        """This node has signed off and sends nothing more."""
        self._must_register = True
        self._latest_node_epoch = 0
        """The node's latest known registration, perhaps by a former process, or 0 if there is none."""
        self._heard_ms: int | None = None
        """When the latest answered request was sent."""
        self._sent_ms: int | None = None  # when the request in flight was sent
        self._due_ms: int | None = None  # when to send the next request
        self._is_urgent = False  # whether that one follows the answer at once
        self._in_view: RegistrationInMetadata | None = None
        """What this node's metadata shows of it: `(node_epoch, True)` is the current registration, fenced."""
        self._time_due_ms: int | None = None
        """While this node waits for the cluster's time: when it gives up."""
        self._version = 0  # the metadata version that this node has applied
        self._awaited: tuple[int, int] | None = None
        """A version of the metadata that others have applied and this node has not, and when it heard of that."""
        self.patience_ms = 0
        """How much longer a change of the metadata may take, because this node's journal is slow (rule 117)."""
        self._relapses = Relapses(FORGIVEN_SESSIONS * session_timeout_ms)
        self._resume_ms = 0
        """When this node may register again after it was fenced."""

    # ---- questions

    @property
    def is_registered(self) -> bool:
        """Whether the last registration is still valid, as far as this node knows."""
        return self.node_epoch is not None and not self._must_register

    @property
    def is_waiting(self) -> bool:
        """Whether a request is in flight."""
        return self._sent_ms is not None

    @property
    def heartbeat_timeout_ms(self) -> int:
        """How long to wait for an answer. A busy controller answers late, but two intervals are left for a retry."""
        interval_ms = self._heartbeat_interval_ms
        return max(2 * interval_ms, self._session_timeout_ms - 3 * interval_ms)

    @property
    def change_timeout_ms(self) -> int:
        """How long a change of the metadata may take, such as this node's registration."""
        return self._session_timeout_ms + self.patience_ms

    def is_serving(self, now_ms: int) -> bool:
        """Return whether this node may lead, follow and answer (rule 26)."""
        return self._may_serve() and self._is_heard(now_ms) and (self._awaited is None or not self.lag(now_ms))

    def is_resting(self, now_ms: int) -> bool:
        """Return whether this node is backing off before it registers again, because it was fenced repeatedly."""
        return now_ms < self._resume_ms

    def lag(self, now_ms: int) -> str:
        """Describe how this node's metadata lags behind, or return an empty string."""
        if self._awaited is None or now_ms - self._awaited[1] < self.change_timeout_ms:
            return ""
        return f"its metadata stays at version {self._version}, while others have {self._awaited[0]} or more"

    def trouble(self, now_ms: int) -> str:
        """Say why this node does not serve. The text is empty if that is expected, as while it starts or stops."""
        if self.left or self.draining or self._heard_ms is None:
            return ""
        if self._is_held(now_ms):
            return self.lag(now_ms)
        if self._in_view == (self.node_epoch, True):
            return "the controller has replaced it, because it was silent or its address refused connections"
        if self._is_heard(now_ms):
            return ""
        return f"no controller has answered for {(now_ms - self._heard_ms) / 1000:.1f} s"

    def next_wake_ms(self, now_ms: int) -> int | None:
        """Return when `tick` must be called next or serving ends, or None if not before the next event."""
        times = []
        if not self.is_waiting and not self.left and not self._is_held(now_ms):
            times.append(max(self._due_ms or 0, self._resume_ms))
        if self._heard_ms is not None and self.is_serving(now_ms):
            since_ms = (
                self._heard_ms if self._awaited is None else min(self._heard_ms, self._awaited[1] + self.patience_ms)
            )
            times.append(since_ms + self._session_timeout_ms)
        return min(times, default=None)

    def _may_serve(self) -> bool:
        return (
            self.is_registered
            and not self.left
            and self._time_due_ms is None
            and self._in_view is not None
            and self._in_view == (self.node_epoch, False)
        )

    def _is_held(self, now_ms: int) -> bool:
        """Return whether metadata lag holds requests back. It never does if the metadata lacks this node.

        Such a node, like a voter with a new disk, must register before it gets any metadata.
        """
        return self._in_view is not None and bool(self.lag(now_ms))

    def _is_heard(self, now_ms: int) -> bool:
        return self._heard_ms is not None and now_ms < self._heard_ms + self._session_timeout_ms

    # ---- events

    def tick(self, now_ms: int) -> list[Output]:
        """Time passed."""
        if self.left or self.is_waiting or (self._due_ms is not None and now_ms < self._due_ms):
            return []
        if self._is_held(now_ms) or self.is_resting(now_ms):
            return []
        self._sent_ms = now_ms
        if self.node_epoch is None or self._must_register:
            return [SendRegistration(self._latest_node_epoch)]
        self._asked_to_drain = self.draining
        return [SendBrokerHeartbeat(self.node_epoch, self.draining)]

    def on_registered(self, node_epoch: int, now_ms: int, *, clocks_pending: bool = False) -> list[Output]:
        """The registration was answered. `clocks_pending`: the controller does not know the cluster's time yet."""
        if clocks_pending and self.node_epoch is None:
            self._time_due_ms = now_ms + TIME_WAIT_MS
        self._answered(now_ms)
        self.node_epoch = self._latest_node_epoch = node_epoch
        self._must_register = False
        self._relapses.on_back(now_ms)
        return [RegistrationAccepted(node_epoch)]

    def on_time(self) -> None:
        """Note that an answer of the controller contained the cluster's time."""
        self._time_due_ms = None

    def on_overtaken(self, present_node_epoch: int, now_ms: int) -> None:
        """The registration was refused, because the controller has a later one than it named. Retry with that one."""
        self._sent_ms = None
        self._latest_node_epoch = present_node_epoch
        self._due_ms = now_ms

    def on_heartbeat(self, now_ms: int, leaderships: int, *, known: bool) -> None:
        """The heartbeat was answered. `known`: this node_epoch is the node's current one, and not fenced."""
        self._answered(now_ms)
        if not known:
            self._on_fenced(now_ms)
        if self._asked_to_drain:
            self.leaderships = leaderships if known else 0

    def on_failure(self, now_ms: int, *, refused: bool = False) -> None:
        """The request failed or its outcome is unknown.

        Both kinds of request may be repeated: a registration names the one before it.
        """
        self._sent_ms = None
        self._is_urgent = False
        self._due_ms = now_ms + (REFUSED_RETRY_MS if refused else RETRY_MS)

    def on_view(self, in_view: RegistrationInMetadata | None, now_ms: int) -> None:
        """This node's metadata changed."""
        self._in_view = in_view
        if in_view is None:
            return
        self._latest_node_epoch = max(self._latest_node_epoch, in_view.node_epoch)
        if in_view == (self.node_epoch, True):
            self._on_fenced(now_ms)

    def on_version(self, version: int, now_ms: int) -> None:
        """Other nodes have applied this version of the metadata."""
        if version > self._version and self._awaited is None:
            self._awaited = (version, now_ms)

    def on_applied(self, version: int) -> None:
        """This node has applied this version."""
        self._version = version
        if self._awaited is not None and version >= self._awaited[0]:
            self._awaited = None

    def correct(self, now_ms: int) -> None:
        """Register again, for example to add a setting that the cluster did not store before it was upgraded."""
        if self.is_registered and self._in_view is not None and self._in_view.node_epoch == self.node_epoch:
            self._register_again(now_ms)

    def end_rest(self) -> None:
        """End the back-off, so that this node may register at once."""
        self._resume_ms = 0

    def hurry(self, now_ms: int) -> None:
        """Contact the controller at once. If a request is in flight, the next one follows immediately."""
        self._due_ms = now_ms
        self._is_urgent = self.is_waiting

    def drain(self, now_ms: int) -> None:
        """This node wants to stop."""
        self.draining = True
        self.end_rest()
        self.hurry(now_ms)

    def leave(self) -> None:
        """This node stops serving and sends nothing more."""
        self.left = True

    def _answered(self, now_ms: int) -> None:
        sent_ms = now_ms if self._sent_ms is None else self._sent_ms
        self._heard_ms, self._sent_ms = sent_ms, None
        if self._time_due_ms is not None and now_ms >= self._time_due_ms:
            self._time_due_ms = None
        interval_ms = self._heartbeat_interval_ms
        if self._time_due_ms is not None:
            interval_ms = min(interval_ms, RETRY_MS)
        self._due_ms = now_ms if self._is_urgent else sent_ms + interval_ms
        self._is_urgent = False

    def _on_fenced(self, now_ms: int) -> None:
        if self.is_registered and not self.draining:
            self._relapses.on_failed(now_ms)
            # The pause is 0 up to the second relapse, then one session timeout, and doubles from there.
            pause_sessions = min(2**self._relapses.count // 8, LONGEST_PAUSE_SESSIONS)
            self._resume_ms = now_ms + pause_sessions * self._session_timeout_ms
        self._register_again(now_ms)

    def _register_again(self, now_ms: int) -> None:
        if not self.draining:  # a node that is stopping does not register again
            self._must_register = True
            self._due_ms = now_ms
