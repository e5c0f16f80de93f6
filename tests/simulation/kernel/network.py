"""The simulated network: hosts by name, links between them by direction, connections in order over two links.

A link is open, or cut: then what is sent waits, and goes on with TCP's first retransmission after the link has healed.
A cut may also reset the connections over it. Connections are ordered in themselves and in no order among each other.
A host whose process ended answers with a reset. A host without power does not answer, nor does an address that it left.
A firewall stops what one host sends over the connections that it opens to another. A link may also lose half of its
packets, or all large ones: a connection then stalls at the first that is lost, until a retransmission passes. Or
it loses a smaller share: then each lost packet costs its connection a retransmission timeout, which limits the
throughput. At 12 % that is 44 KB a second, a little less than the formula of Padhye and others gives for TCP Reno.

As in Linux, a side gives up only when what it sent is not acknowledged for its `user_timeout_s`. One that sends
nothing waits for ever.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any

from tests.simulation.kernel.scheduler import Scheduler

FIRST_RTO_S, FIRST_SYN_RTO_S, MAX_RTO_S = 0.2, 1.0, 120.0
"""The pauses between retransmissions double from the first to the longest."""
TCP_GIVES_UP_S = 924.6
"""With the default of tcp_retries2, see tcp(7)."""
MIN_LATENCY_S = 0.0002
SEGMENT_BYTES = 1_400
"""What fits into one packet of a link whose MTU is too small."""
FRAME_BYTES = 30
"""What a frame takes beside its payload."""


@dataclass(frozen=True, slots=True)
class Firewall:
    """A rule for the connections that one host opens to another."""

    refuses: bool = False
    """It answers with a reset; else it drops."""
    spares_established: bool = False


@dataclass
class Weather:
    """How long messages take. `slow_share` of them take up to `slow_s`."""

    usual_s: float = 0.002
    slow_share: float = 0.0
    slow_s: float = 0.4


class End:
    """One side of a connection, for the process on `host`. Set `on_frame` and `on_close` before time goes on."""

    __slots__ = (
        "address",
        "arrival",
        "arrived",
        "connection",
        "early",
        "held",
        "host",
        "is_gone",
        "is_open",
        "is_retransmitting",
        "on_close",
        "on_frame",
        "peer",
        "sent",
        "user_timeout_s",
    )

    def __init__(self, connection: Connection, host: str) -> None:
        self.connection = connection
        self.host = host
        self.address = connection.network.address_of(host)
        self.peer: End = self
        self.on_frame: Callable[[Any], None] = _ignore
        self.on_close: Callable[[str], None] = _ignore
        """Called once, with a reason, where the other side or the network ended the connection; not by `close`."""
        self.held: list[tuple[int, Any]] = []
        """What this side sent and has to send again, numbered."""
        self.early: dict[int, Any] = {}
        """What this side sent and arrived before something that a cut held up."""
        self.arrival = 0.0
        """When the last frame that this side sent arrives."""
        self.sent = 0
        self.arrived = 0
        """The number of the last frame that the other side took."""
        self.is_open = True
        self.is_gone = False
        """Its kernel has forgotten it too. One that is only closed still delivers what it sent."""
        self.is_retransmitting = False
        self.user_timeout_s = TCP_GIVES_UP_S
        """The socket's TCP_USER_TIMEOUT."""

    def send(self, frame: Any) -> None:
        """Send a frame; it arrives in order, or never. Nothing where the connection is over."""
        self.connection.network.dispatch(self, frame)

    def close(self, reason: str = "closed") -> None:
        """End the connection; the other side learns of it after what was sent before."""
        self.connection.close(self, reason)


class Connection:
    """Made by `Network.connect`. A side learns of the end when its link lets it."""

    __slots__ = ("dialed", "network", "port", "served")

    def __init__(self, network: Network, dialing: str, serving: str, port: int) -> None:
        self.network = network
        self.port = port
        self.dialed = End(self, dialing)
        self.served = End(self, serving)
        self.dialed.peer, self.served.peer = self.served, self.dialed

    @property
    def is_over(self) -> bool:
        return not (self.dialed.is_open or self.served.is_open)

    def close(self, end: End, reason: str) -> None:
        """`end` closes: it hears nothing any more, the other one is told in order."""
        if end.is_open:
            end.is_open = False
            self.network.dispatch(end, _Fin(reason), closing=True)

    def ended(self, end: End, reason: str) -> None:
        """`end` learns that the connection is over."""
        end.is_gone = True
        end.held.clear()
        if end.is_open:
            end.is_open = False
            end.on_close(reason)


class Dial:
    """An attempt to connect, and who wants to know."""

    __slots__ = ("address", "answer", "dialing", "given_up", "host", "port")

    def __init__(self, dialing: str, host: str, port: int, address: int, answer: Callable[[End | str], None]) -> None:
        self.dialing, self.host, self.port, self.address = dialing, host, port, address
        self.answer = answer
        self.given_up = False

    def give_up(self) -> None:
        """Stop trying: no answer comes, and what stands by now is closed."""
        self.given_up = True


@dataclass(frozen=True, slots=True)
class _Fin:
    reason: str


@dataclass(frozen=True, slots=True)
class _Answer:
    """The dialing side learns that the connection stands."""

    answer: Callable[[End | str], None]


class Network:
    """All links and connections. Hosts need not be declared; a host is up when something listens or dials there."""

    def __init__(self, scheduler: Scheduler, rng: random.Random, weather: Weather | None = None) -> None:
        self.weather = weather or Weather()
        self.cuts: set[tuple[str, str]] = set()
        """(from, to) that let nothing pass."""
        self.firewalls: dict[tuple[str, str], Firewall] = {}
        """By (who opens the connection, to whom)."""
        self.lossy: set[tuple[str, str]] = set()
        """(from, to) that lose half of the packets."""
        self.losses: dict[tuple[str, str], float] = {}
        """The share of the packets that a way loses. Large frames pass packet by packet."""
        self.rates: dict[tuple[str, str], float] = {}
        """The bytes a second that each connection carries on a way."""
        self.narrow: set[tuple[str, str]] = set()
        """(from, to) that lose every packet above SEGMENT_BYTES."""
        self.dark: set[str] = set()
        """Hosts without power: they answer nothing, not even with a refusal."""
        self.slow: set[str] = set()
        """Hosts whose every message is slow."""
        self.delays: dict[tuple[str, str], float] = {}
        """What each message takes more on a way."""
        self.heartbeat_timeouts: dict[int, float] = {}
        """By port, for the stand-in of a protocol with heartbeats: both sides give up after so long without a way."""
        self._addresses: dict[str, int] = {}
        """Of the hosts that have moved. An address is the number of moves before."""
        self._names: dict[str, int | None] = {}
        """What a lookup gives for these hosts."""
        self._scheduler = scheduler
        self._rng = rng
        self._listeners: dict[tuple[str, int], Callable[[End], None]] = {}
        self._connections: dict[Connection, None] = {}

    @property
    def now(self) -> float:
        """The present time of the world."""
        return self._scheduler.now

    # ---- hosts

    def is_listening(self, host: str, port: int) -> bool:
        """Whether connections are taken there."""
        return (host, port) in self._listeners

    def listen(self, host: str, port: int, accept: Callable[[End], None]) -> None:
        """Take connections. `accept` gets this side of each and sets its callbacks."""
        self._listeners[host, port] = accept

    def unlisten(self, host: str, port: int) -> None:
        """Refuse connections from now on; those that stand go on."""
        self._listeners.pop((host, port), None)

    def lose_host(self, host: str, *, silently: bool) -> None:
        """The process on this host is gone. `silently`: with the power, so that nobody is told."""
        for key in [key for key in self._listeners if key[0] == host]:
            del self._listeners[key]
        if silently:
            self.dark.add(host)
        for connection in list(self._connections):
            for end in (connection.dialed, connection.served):
                if end.host == host:
                    if silently:
                        end.is_open, end.is_gone = False, True
                        end.held.clear()
                        self._miss_heartbeats(end.peer)
                    else:
                        connection.close(end, "connection reset")

    def move(self, host: str, *, is_listed: bool = True) -> None:
        """The host is switched off and leaves its address, as a pod does. Nothing answers there ever again.

        Until it has power, its name gives the former address, or none unless it `is_listed`.
        """
        self.lose_host(host, silently=True)
        self._names[host] = self.look_up(host) if is_listed else None
        self._addresses[host] = self.address_of(host) + 1

    def power(self, host: str) -> None:
        """The host has power again, and its name gives its address."""
        self.dark.discard(host)
        self._names.pop(host, None)

    def address_of(self, host: str) -> int:
        """Where the host is."""
        return self._addresses.get(host, 0)

    def look_up(self, host: str) -> int | None:
        """Where the name server says that it is. None: there is no such name."""
        return self._names.get(host, self.address_of(host))

    def still_connected_to(self, host: str) -> list[str]:
        """The hosts that believe that they have a connection with this one."""
        ends = (end for connection in self._connections for end in (connection.dialed, connection.served))
        return sorted({end.host for end in ends if end.is_open and end.peer.host == host})

    def _is_silent(self, host: str, address: int) -> bool:
        return host in self.dark or address != self._addresses.get(host, 0)

    # ---- connecting

    def connect(
        self, dialing: str, host: str, port: int, answer: Callable[[End | str], None], address: int | None = None
    ) -> Dial:
        """Dial the host at an `address` that was looked up before, or else at the one that its name has now.

        `answer` gets this side of a connection, or "refused". Nothing is heard over a cut link or from a silent
        address: the caller has a timeout, and gives the dial up then.
        """
        address = self.look_up(host) if address is None else address
        dial = Dial(dialing, host, port, -1 if address is None else address, answer)
        self._send_syn(dial, FIRST_SYN_RTO_S)
        return dial

    def _send_syn(self, dial: Dial, rto_s: float) -> None:
        if not dial.given_up and dial.dialing not in self.dark and rto_s < MAX_RTO_S:
            self._scheduler.after(self.latency(dial.dialing, dial.host), self._knock, dial, rto_s)

    def _knock(self, dial: Dial, rto_s: float) -> None:
        dialing, host = dial.dialing, dial.host
        if dial.given_up or dialing in self.dark:
            return
        accept = self._listeners.get((host, dial.port))
        firewall = self.firewalls.get((dialing, host))
        is_lost = any(way in self.cuts or self._draws_loss(way) for way in ((dialing, host), (host, dialing)))
        if is_lost or self._is_silent(host, dial.address) or (firewall is not None and not firewall.refuses):
            self._scheduler.after(rto_s, self._send_syn, dial, 2 * rto_s)
        elif accept is None or firewall is not None:
            self._scheduler.after(self.latency(host, dialing), self._refuse, dial)
        else:
            connection = Connection(self, dialing, host, dial.port)
            self._connections[connection] = None
            self.dispatch(connection.served, dial)  # ahead of all that the server sends
            accept(connection.served)

    def _refuse(self, dial: Dial) -> None:
        if not dial.given_up:
            dial.answer("refused")

    # ---- passing frames

    def latency(self, sender: str, receiver: str) -> float:
        """Draw how long one message takes."""
        weather, draw = self.weather, self._rng.random()
        if self.delays and (sender, receiver) in self.delays:
            return self.delays[sender, receiver] + weather.usual_s * draw
        slow = self.slow and (sender in self.slow or receiver in self.slow)
        if slow or (weather.slow_share and self._rng.random() < weather.slow_share):
            return MIN_LATENCY_S + weather.slow_s * draw
        return MIN_LATENCY_S + weather.usual_s * draw

    def dispatch(self, end: End, frame: Any, *, closing: bool = False) -> None:
        """Send a frame of `end` on its way."""
        if closing or end.is_open:
            end.sent = number = end.sent + 1
            self._depart(end, number, frame)

    def _depart(self, end: End, number: int, frame: Any) -> None:
        if end.held or (self.cuts and (end.host, end.peer.host) in self.cuts):
            self._hold(end, number, frame)
        else:
            self._travel(end, number, frame, may_be_lost=True)

    def _travel(self, end: End, number: int, frame: Any, *, may_be_lost: bool) -> None:
        arrival = self._scheduler.now + self.latency(end.host, end.peer.host)
        is_queued, arrival = end.arrival > arrival, max(arrival, end.arrival + 1e-6)
        if self.rates and (rate := self.rates.get((end.host, end.peer.host))):
            arrival += _size(frame) / rate
        if self.losses and arrival < inf and (share := self.losses.get((end.host, end.peer.host))):
            arrival = self._after_losses(end, _size(frame), share, arrival, is_queued=is_queued)
        end.arrival = arrival
        is_at_risk = may_be_lost and (self.lossy or self.narrow)
        if arrival == inf:  # the connection times out first
            return
        self._scheduler.at(arrival, self._arrive_or_not if is_at_risk else self._arrive, end, number, frame)

    def _after_losses(self, end: End, size: int, share: float, time: float, *, is_queued: bool) -> float:
        """Draw when the last packet of a frame passes, if the first could at `time`. Queued frames share packets."""
        draw = self._rng.random
        for _ in range(int(size / SEGMENT_BYTES + (draw() if is_queued else 1))):
            stall_s = 0.0
            while draw() < share and stall_s < end.user_timeout_s:
                stall_s += min(stall_s + FIRST_RTO_S, MAX_RTO_S)
            if stall_s >= end.user_timeout_s:
                self._scheduler.at(time + end.user_timeout_s, end.connection.ended, end, "connection timed out")
                return inf
            time += stall_s
        return time

    def _arrive_or_not(self, end: End, number: int, frame: Any) -> None:
        if self._passing(end, [(number, frame)]):
            self._arrive(end, number, frame)
        else:
            self._hold(end, number, frame)

    def _arrive(self, end: End, number: int, frame: Any) -> None:
        peer = end.peer
        if self.cuts or self.dark or self._addresses or self.firewalls:
            if not self._reaches(end, peer):
                self._hold(end, number, frame)
                self._reject(end)
                return
            if self._is_cut(peer):
                self._miss_acknowledgement(end)
                self._reject(peer)
        if peer.is_gone:
            self._deliver(end, peer, frame)
        elif number == end.arrived + 1:
            end.arrived = number
            self._deliver(end, peer, frame)
            while end.early and end.arrived + 1 in end.early:
                end.arrived += 1
                self._deliver(end, peer, end.early.pop(end.arrived))
        else:  # what was sent before it was held up by a cut that has healed since
            end.early[number] = frame

    def _deliver(self, end: End, peer: End, frame: Any) -> None:
        kind = type(frame)
        if peer.is_open and kind is not _Fin and kind is not Dial:
            peer.on_frame(frame)
            return
        connection = end.connection
        if not peer.is_open:  # a process that is gone or has closed: its host answers with a reset
            if end.is_open:
                self._reset(end)
            self._forget(connection)
        elif kind is _Fin:
            connection.ended(peer, frame.reason)
            self._forget(connection)
        else:
            self._stand(peer, frame)

    def _reset(self, end: End) -> None:
        """Tell `end` that nobody has the other side any more, but not ahead of what that side sent before."""
        peer = end.peer
        if self._is_cut(peer):  # the reset is lost, and a retransmission brings another
            self._miss_acknowledgement(end)
            return
        last = 0.0 if peer.arrival == inf else peer.arrival
        arrival = max(last + 1e-6, self._scheduler.now + self.latency(peer.host, end.host))
        self._scheduler.at(arrival, end.connection.ended, end, "connection reset")

    def _stand(self, end: End, dial: Dial) -> None:
        if dial.given_up:
            end.close("connection reset")
        else:
            dial.answer(end)

    def _forget(self, connection: Connection) -> None:
        if connection.is_over:
            self._connections.pop(connection, None)

    # ---- silence

    def _reaches(self, end: End, peer: End) -> bool:
        return not self._is_cut(end) and not self._is_silent(peer.host, peer.address)

    def _is_cut(self, end: End) -> bool:
        """Whether nothing that `end` sends passes, acknowledgements included."""
        return (end.host, end.peer.host) in self.cuts or self._firewall_before(end) is not None

    def _firewall_before(self, end: End) -> Firewall | None:
        firewall = self.firewalls.get((end.host, end.peer.host)) if end is end.connection.dialed else None
        return None if firewall is None or firewall.spares_established else firewall

    def _reject(self, end: End) -> None:
        """A firewall that refuses answers a packet with a reset. The other side hears nothing of that."""
        firewall = self._firewall_before(end)
        if firewall is not None and firewall.refuses:
            self._scheduler.after(self.latency(end.peer.host, end.host), end.connection.ended, end, "connection reset")

    def _draws_loss(self, way: tuple[str, str]) -> bool:
        share = 0.5 if way in self.lossy else self.losses.get(way)
        return share is not None and self._rng.random() < share

    def _passing(self, end: End, frames: list[tuple[int, Any]]) -> int:
        """Draw how many of these frames pass before the first is lost. Small ones share a packet."""
        way, bytes_left = (end.host, end.peer.host), 0
        if way not in self.lossy and way not in self.narrow:
            return len(frames)
        for place, (_, frame) in enumerate(frames):
            size = _size(frame)
            if size > SEGMENT_BYTES and way in self.narrow:
                return place
            bytes_left -= size
            while bytes_left < 0:
                if self._draws_loss(way):
                    return place
                bytes_left += SEGMENT_BYTES
        return len(frames)

    def _hold(self, end: End, number: int, frame: Any) -> None:
        if not end.is_gone:
            end.held.append((number, frame))
            self._miss_acknowledgement(end)

    def _miss_acknowledgement(self, end: End) -> None:
        if not end.is_retransmitting:
            end.is_retransmitting = True
            self._scheduler.after(FIRST_RTO_S, self._retransmit, end, FIRST_RTO_S, self.now + end.user_timeout_s)

    def _retransmit(self, end: End, rto_s: float, deadline: float) -> None:
        peer = end.peer
        if end.is_gone or self.now >= deadline:
            end.connection.ended(end, "connection timed out")
            self._forget(end.connection)
            return
        if self._reaches(end, peer):
            held = sorted(end.held, key=_number)
            passing = self._passing(end, held)
            end.held = held[passing:]
            for number, frame in held[:passing]:
                self._travel(end, number, frame, may_be_lost=False)
            if end.held:
                if passing and not self._is_cut(peer):
                    rto_s, deadline = FIRST_RTO_S / 2, self.now + end.user_timeout_s
            elif not self._is_cut(peer):
                end.is_retransmitting = False
                if peer.is_gone and not held:
                    self._reset(end)
                return
        else:
            self._reject(end)
        rto_s = min(2 * rto_s, MAX_RTO_S)
        self._scheduler.at(min(self.now + rto_s, deadline), self._retransmit, end, rto_s, deadline)

    def _miss_heartbeats(self, end: End) -> None:
        timeout_s = self.heartbeat_timeouts.get(end.connection.port)
        if timeout_s is not None:
            self._scheduler.after(timeout_s * (0.5 + 0.5 * self._rng.random()), self._give_up, end)

    def _give_up(self, end: End) -> None:
        peer = end.peer
        if end.is_open and not (peer.is_open and self._reaches(end, peer) and self._reaches(peer, end)):
            end.connection.ended(end, "connection timed out")
            self._miss_heartbeats(peer)
        self._forget(end.connection)

    # ---- cuts

    def cut(self, sender: str, receiver: str, *, reset: bool = False) -> None:
        """Let nothing pass this way. `reset`: the connections over it end on both sides at once."""
        self.cuts.add((sender, receiver))
        for connection in list(self._connections):
            ends = (connection.dialed, connection.served)
            if {end.host for end in ends} != {sender, receiver}:
                continue
            for end in ends:
                if reset:
                    connection.ended(end, "connection reset")
                else:
                    self._miss_heartbeats(end)
            self._forget(connection)

    def connections(self, dialing: str, serving: str) -> list[Connection]:
        """Those that one host has opened to another."""
        return [one for one in self._connections if (one.dialed.host, one.served.host) == (dialing, serving)]

    def heal(self, sender: str, receiver: str) -> None:
        """Let messages pass. What was held waits for its next retransmission."""
        self.cuts.discard((sender, receiver))

    def heal_all(self) -> None:
        """Open every link."""
        for faults in (self.cuts, self.firewalls, self.lossy, self.losses, self.rates, self.narrow, self.delays):
            faults.clear()


def _size(frame: Any) -> int:
    """About how many bytes a frame takes, or a packet of frames."""
    if isinstance(frame, bytes | str):
        return len(frame)
    if isinstance(frame, list):
        return sum(map(_size, frame))
    parts = frame if isinstance(frame, tuple) else ()
    return FRAME_BYTES + sum(_size(part) for part in parts if isinstance(part, bytes | str | tuple))


def _number(held: tuple[int, Any]) -> int:
    return held[0]


def _ignore(_: Any) -> None:
    """Nothing listens yet, or any more."""
