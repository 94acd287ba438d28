"""The simulated network, whose connections lose, duplicate, delay and reorder frames, and break.

As in the real mesh, a connection has two ordered channels, notifies both ends when it opens or
closes, and loses the frames in flight when it breaks. Unlike TCP it can also lose single frames,
which the protocol must tolerate because full queues in real nodes lose frames too. If one direction
is blocked, the connection drops those frames for `SILENCE_S` seconds and then closes, as after a
real ping timeout. Bans and wire versions use the production `p2p.scores` and `p2p.versions`.

If the network conditions set per-byte costs, queues have their real limits: a full consensus
channel closes the connection, and a full bulk channel rejects frames.
"""

from collections.abc import Callable, Collection, Iterable
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final, NamedTuple

from msgspec.structs import replace

from chain.codec import Value
from chain.errors import InvalidMessage
from chain.peers import member_of
from consensus.messages import PACKET, Packet
from node.process.peer_events import PeerEvents
from p2p.frames import PART_BYTES
from p2p.limits import Limits
from p2p.mesh import Channel
from p2p.scores import MALFORMED_POINTS, Scores
from p2p.versions import SoftwareVersion, common_version, incoming, outgoing
from p2p.wire import Kind
from simulator.runtime.loop import OWNER, Call, VirtualLoop
from simulator.runtime.power_loss import Power, PowerCut
from simulator.runtime.processor import FRAME_BYTES, Processor, handle_bytes
from simulator.runtime.trace import Event, EventKind, Trace

_LIMITS: Final = Limits()
SILENCE_S: Final = _LIMITS.silence_s
DIAL_S_MAX: Final = 0.3
"""The longest delay before two nodes that can reach each other connect."""
_DECODED_MAX: Final = 8_192


class Frame(Value, frozen=True):
    source: str
    target: str
    channel: Channel
    kind: int
    payload: bytes


class FrameSummary(NamedTuple):
    """A frame's message type (`what`), signer, height, view and block, for traces and filters."""

    what: str
    author: str = ""
    height: int = -1
    view: int = -1
    block: str = ""


@dataclass(slots=True)
class NetworkConditions:
    """The network's fault probabilities per frame, along with its delays and speed limits."""

    loss: float = 0.0
    duplicates: float = 0.0
    reordering: float = 0.0
    resets: float = 0.0
    """The probability that a frame breaks its connection."""
    clogging: float = 0.0
    """The probability that a frame stalls its connection for `clog_ms`."""
    delay_ms_min: float = 0.5
    delay_ms_max: float = 5.0
    clog_ms: float = 500.0
    link_ms_per_mb: float = 0.0
    """The time that one channel takes to transmit a megabyte in one direction."""
    work_ms_per_mb: float = 0.0
    """The CPU time that a node takes to handle a megabyte of data."""


def with_byte_costs(
    link_ms_per_mb: float = 80.0, work_ms_per_mb: float = 20.0
) -> NetworkConditions:
    """Returns fault-free network conditions in which sending and processing take time per megabyte.
    The default link speed is 100 Mbit/s."""
    return NetworkConditions(link_ms_per_mb=link_ms_per_mb, work_ms_per_mb=work_ms_per_mb)


class Endpoint:
    """A node process's place in the simulated network, with its connections and banned peers."""

    def __init__(  # noqa: PLR0913 - one argument per dependency
        self,
        name: str,
        member: str,
        events: PeerEvents,
        context: Context,
        power: Power,
        wall_ms: Callable[[], int],
        processor: Processor,
        *,
        release: SoftwareVersion,
    ) -> None:
        """Creates an endpoint for the machine `name`, which equals `member` except for a twin
        (`a2`). `events` is called, in the process's `context`, with its frames and connection
        changes. `power`, `wall_ms` and `release` are the node's power supply, clock and software
        version."""
        self.name = name
        self.member = member
        self.events = events
        self.context = context
        self.power = power
        self.wall_ms = wall_ms
        self.processor = processor
        self.release = release
        self.slowness = 1.0
        self.trusted: frozenset[str] = frozenset()
        """The members whose nodes this node knows and connects to."""
        self.links: dict[str, _Connection] = {}
        """The open connections, by member."""
        self.scores = Scores(_LIMITS.ban_points, _LIMITS.ban_s, _LIMITS.forgiven_points_per_s)
        self.rewrite: Callable[[Frame], Iterable[Frame]] | None = None
        """An adversary's hook for rewriting outgoing frames."""
        self.stop: Callable[[str], None]
        """A callback that stops the process, given a reason. Set it before `Network.join`."""

    @property
    def is_responsive(self) -> bool:
        """Whether the process can complete a handshake, which a paused one cannot."""
        owner = self.context.get(OWNER)
        return self.power.on and not (owner is not None and owner.paused)


@dataclass(slots=True, eq=False)
class _Connection:
    dialer: Endpoint
    other: Endpoint
    since_s: float
    versions: dict[str, int]
    """The wire version that each endpoint negotiated in the handshake."""
    is_open: bool = True
    clogged_until_us: int = 0
    lanes: dict[tuple[str, Channel], _Lane] = field(default_factory=dict)
    """The frames in flight, by target and channel."""

    def end_of(self, endpoint: Endpoint) -> Endpoint:
        """Returns the other end of this connection, seen from `endpoint`."""
        return self.other if endpoint is self.dialer else self.dialer


@dataclass(slots=True)
class _Lane:
    """The send queue of one channel in one direction, used if link or CPU speed is limited."""

    waiting_bytes: int = 0
    """The number of bytes sent on this channel that the receiving node has not handled yet."""
    free_at_us: int = 0
    """The time at which the last queued byte is transmitted."""
    split_bytes: int = 0
    """The total size of the frames so far that a real connection would send in parts."""
    split: list[tuple[int, int, int]] = field(default_factory=list)
    """The size, duration and end time of each such frame that may still be in transmission."""

    def has_capacity(self, frame: Frame) -> bool:
        return self.waiting_bytes + len(frame.payload) <= _LIMITS.queue_bytes_max(frame.channel)


class Network:
    def __init__(self, loop: VirtualLoop, rng: Random, trace: Trace) -> None:
        self.conditions = NetworkConditions()
        self.filters: list[Callable[[Frame, FrameSummary], bool]] = []
        """Predicates that drop a frame if any of them is true."""
        self.on_send: Callable[[Frame, Packet], None] = lambda _frame, _packet: None
        """Called for every consensus frame that is sent."""
        self.on_penalty: Callable[[str, str, str], None] = lambda _by, _member, _reason: None
        self._loop = loop
        self._rng = rng
        self._trace = trace
        self._endpoints: dict[str, Endpoint] = {}
        self._blocked: set[tuple[str, str]] = set()
        self._apart: set[frozenset[str]] = set()
        self._last_us: dict[tuple[str, str, bool], int] = {}
        """The arrival time of the last frame, by source, target and whether it is a bulk frame."""
        self._read: dict[bytes, tuple[FrameSummary, Packet | None]] = {}

    def join(self, endpoint: Endpoint) -> None:
        """Adds a started node process to the network, and schedules its connections."""
        self._endpoints[endpoint.name] = endpoint
        for other in self._others(endpoint):
            self._dial(endpoint, other)

    def leave(self, endpoint: Endpoint) -> None:
        """Removes a stopped process and closes its connections."""
        if self._endpoints.get(endpoint.name) is endpoint:
            del self._endpoints[endpoint.name]
        for connection in list(endpoint.links.values()):
            self._close(connection, "peer ended")

    def _others(self, endpoint: Endpoint) -> list[Endpoint]:
        return [other for other in self._endpoints.values() if other is not endpoint]

    @property
    def is_cut(self) -> bool:
        """Whether a partition currently blocks frames from any machine to another."""
        return bool(self._blocked)

    def block(self, pairs: Collection[tuple[str, str]], *, abrupt: bool = False) -> None:
        """Drops all frames for the (source, target) `pairs`; `abrupt` also disconnects them now."""
        self._blocked.update(pairs)
        for source, target in sorted(pairs):
            if abrupt:
                self._break(source, target, "cut")
            else:
                self._loop.call_later(SILENCE_S, self._notice_silence, source, target)

    def unblock(self, pairs: Collection[tuple[str, str]] | None = None) -> None:
        """Lets frames flow again between the (source, target) `pairs`, by default all of them."""
        self._blocked.difference_update(list(self._blocked) if pairs is None else pairs)
        self.dial_all()

    def end_late_connections(self) -> None:
        """Breaks and reopens each connection that still has frames delayed by an earlier slowdown,
        so that new frames do not have to wait behind them."""
        latest_us = self._loop.now_us + int(self.conditions.delay_ms_max * 1_000)
        late = [key for key, at_us in self._last_us.items() if at_us > latest_us]
        for source, target, _ in late:
            self._break(source, target, "late")
        self.dial_all()

    def set_apart(self, pairs: Collection[frozenset[str]]) -> None:
        """Keeps each of these `pairs` of machines disconnected. This lets each peer see only one of
        two twins, the machines that share a member's key."""
        self._apart = set(pairs)
        for pair in sorted(map(sorted, pairs)):
            self._break(pair[0], pair[1], "hidden")
        self.dial_all()

    def trust(self, endpoint: Endpoint, members: Collection[str]) -> None:
        """Limits the connections of the node at `endpoint` to the nodes of `members`."""
        if endpoint.trusted == set(members):
            return
        endpoint.trusted = frozenset(members)
        if self._endpoints.get(endpoint.name) is not endpoint:
            return
        for member in sorted(endpoint.links):
            if not _accepts(endpoint, member):
                self._close(endpoint.links[member], "unknown")
        self.dial_all()

    def is_linked(self, name: str, other: str) -> bool:
        endpoint = self._endpoints.get(name)
        peer = self._endpoints.get(other)
        if endpoint is None or peer is None:
            return False
        connection = endpoint.links.get(peer.member)
        return connection is not None and connection.end_of(endpoint) is peer

    def dial_all(self) -> None:
        """Schedules a connection attempt between all machines that are not yet connected."""
        endpoints = list(self._endpoints.values())
        for index, endpoint in enumerate(endpoints):
            for other in endpoints[index + 1 :]:
                if other.member not in endpoint.links:
                    self._dial(endpoint, other)

    def fall_silent(self, endpoint: Endpoint, is_paused: Callable[[], bool]) -> None:
        """Closes a paused node's connections after `SILENCE_S`, as its peers' ping timeouts would.
        Does nothing if `is_paused` returns False by then."""

        def give_up() -> None:
            if is_paused():
                for connection in list(endpoint.links.values()):
                    self._close(connection, "silent")

        self._loop.call_later(SILENCE_S, give_up)

    def _notice_silence(self, source: str, target: str) -> None:
        if (source, target) in self._blocked:
            self._break(source, target, "silent")

    def _break(self, name: str, other: str, reason: str) -> None:
        if self.is_linked(name, other):
            self._close(self._endpoints[name].links[self._endpoints[other].member], reason)

    def _dial(self, endpoint: Endpoint, other: Endpoint) -> None:
        if endpoint.member != other.member and _trust_each_other(endpoint, other):
            delay_s = self._rng.random() * DIAL_S_MAX
            self._loop.call_later(delay_s, self._connect, endpoint, other)

    def _connect(self, dialer: Endpoint, other: Endpoint) -> None:
        names = (dialer.name, other.name)
        is_possible = (
            dialer.is_responsive
            and other.is_responsive
            and other.member not in dialer.links
            and dialer.member not in other.links
            and _trust_each_other(dialer, other)
            and names not in self._blocked
            and names[::-1] not in self._blocked
            and frozenset(names) not in self._apart
        )
        ours = common_version(dialer.release, other.release)
        theirs = common_version(other.release, dialer.release)
        if not is_possible or ours is None or theirs is None:
            return
        banned_until_s = self._banned_until_s(dialer, other)
        if banned_until_s is not None:
            self._loop.call_at(banned_until_s + 0.001, self._connect, dialer, other)
            return
        connection = _Connection(
            dialer, other, self._loop.time(), {dialer.name: ours, other.name: theirs}
        )
        dialer.links[other.member] = other.links[dialer.member] = connection
        for endpoint, peer in ((dialer, other), (other, dialer)):
            self._note_connection("connect", endpoint, peer)
            for channel in Channel:
                self._call(endpoint, endpoint.events.connected, peer.member, channel)

    def _banned_until_s(self, endpoint: Endpoint, other: Endpoint) -> float | None:
        now_s = self._loop.time()
        bans = (
            endpoint.scores.banned_until_s(other.member, now_s),
            other.scores.banned_until_s(endpoint.member, now_s),
        )
        return max((at for at in bans if at is not None), default=None)

    def _close(self, connection: _Connection, reason: str) -> None:
        if not connection.is_open:
            return
        connection.is_open = False
        dialer, other = connection.dialer, connection.other
        for endpoint, peer in ((dialer, other), (other, dialer)):
            del endpoint.links[peer.member]
            for is_bulk in (False, True):
                self._last_us.pop((endpoint.name, peer.name, is_bulk), None)
            if endpoint.power.on:
                self._note_connection("disconnect", endpoint, peer, reason)
                for channel in Channel:
                    self._call(endpoint, endpoint.events.disconnected, peer.member, channel)
        self._dial(dialer, other)

    def _call(
        self,
        endpoint: Endpoint,
        callback: Callable[[str, Channel], None],
        member: str,
        channel: Channel,
    ) -> None:
        """Schedules `callback(member, channel)` to run in the node process at `endpoint`. If that
        process is paused, the call waits until it resumes."""

        def notify() -> None:
            if endpoint.power.on:
                callback(member, channel)

        self._loop.call_soon(notify, context=endpoint.context)

    def send(self, source: Endpoint, member: str, channel: Channel, kind: int, raw: bytes) -> bool:
        """Sends a frame to `member`, letting an adversary rewrite it. Returns False if `member` is
        not connected or, for a node without an adversary, if the queue is full."""
        source.power.spend("send")
        connection = source.links.get(member)
        if connection is None:
            return False
        frame = Frame(source.name, connection.end_of(source).name, channel, kind, raw)
        if source.rewrite is None:
            return self._carry(frame, connection)
        for rewritten in source.rewrite(frame):
            self.inject(source, rewritten)
        return True

    def inject(self, source: Endpoint, frame: Frame) -> None:
        """Sends `frame` without letting an adversary rewrite it, if its target is connected."""
        target = self._endpoints.get(frame.target)
        connection = source.links.get(target.member) if target is not None else None
        if connection is not None and connection.end_of(source) is target:
            self._carry(frame, connection)

    def _carry(self, frame: Frame, connection: _Connection) -> bool:
        """Applies faults to `frame` and schedules its delivery; returns False on a full queue."""
        lane = connection.lanes.get((frame.target, frame.channel))
        if lane is not None and not lane.has_capacity(frame):
            self._trace.faults["full"] += 1
            if frame.channel is Channel.CONSENSUS:
                self._close(connection, "full")
            return False
        summary, packet = self._contents(frame)
        self._note("send", frame.source, frame.target, summary)
        if packet is not None:
            self.on_send(frame, packet)
        if (self._blocked or self.filters) and self._is_lost(frame, summary):
            self._note("drop", frame.source, frame.target, summary)
            return True
        conditions, rng = self.conditions, self._rng
        draw = rng.random()
        if draw < conditions.loss:
            self._trace.faults["loss"] += 1
            self._note("drop", frame.source, frame.target, summary)
            return True
        draw -= conditions.loss
        if draw < conditions.resets:
            self._trace.faults["reset"] += 1
            self._close(connection, "reset")
            return True
        draw -= conditions.resets
        if draw < conditions.clogging:
            self._trace.faults["clog"] += 1
            connection.clogged_until_us = self._loop.now_us + int(conditions.clog_ms * 1_000)
        payload = outgoing(connection.versions[frame.source], frame.kind, frame.payload)
        if payload is not frame.payload:
            frame = replace(frame, payload=payload)
        self._deliver_later(frame, summary, connection, rng.random())
        if conditions.duplicates and rng.random() < conditions.duplicates:
            self._trace.faults["duplicate"] += 1
            self._deliver_later(frame, summary, connection, rng.random() * 20, in_order=False)
        return True

    def _is_lost(self, frame: Frame, summary: FrameSummary) -> bool:
        if (frame.source, frame.target) in self._blocked:
            return True
        return any(is_lost(frame, summary) for is_lost in self.filters)

    def _deliver_later(
        self,
        frame: Frame,
        summary: FrameSummary,
        connection: _Connection,
        draw: float,
        *,
        in_order: bool = True,
    ) -> None:
        conditions, loop = self.conditions, self._loop
        source, target = connection.dialer, connection.other
        if target.name != frame.target:
            source, target = target, source
        slowness = max(source.slowness, target.slowness)
        delay_ms = conditions.delay_ms_min + draw * (
            conditions.delay_ms_max - conditions.delay_ms_min
        )
        left_us = loop.now_us
        if conditions.link_ms_per_mb or conditions.work_ms_per_mb:
            left_us = self._transmit(frame, connection)
        at_us = max(left_us + int(delay_ms * slowness * 1_000), connection.clogged_until_us)
        if conditions.reordering and self._rng.random() < conditions.reordering:
            self._trace.faults["reordering"] += 1
            in_order = False
        if in_order:
            key = (frame.source, frame.target, frame.channel is Channel.BULK)
            at_us = self._last_us[key] = max(at_us, self._last_us.get(key, 0) + 1)
        delivery = Call(self._deliver, (frame, summary, connection, target), target.context)
        loop.schedule(at_us, delivery)

    def _transmit(self, frame: Frame, connection: _Connection) -> int:
        """Queues `frame` on its channel and returns the time at which its last byte is sent."""
        size = FRAME_BYTES + len(frame.payload)
        handle_bytes(size)
        lane = connection.lanes.setdefault((frame.target, frame.channel), _Lane())
        lane.waiting_bytes += len(frame.payload)
        took_us = int(size * self.conditions.link_ms_per_mb / 1_000)
        lane.free_at_us = max(lane.free_at_us, self._loop.now_us) + took_us
        if size > PART_BYTES and took_us:
            lane.split_bytes += size
            lane.split = [held for held in lane.split if held[2] > self._loop.now_us]
            lane.split.append((size, took_us, lane.free_at_us))
        return lane.free_at_us

    def part_bytes(self, target: Endpoint, member: str) -> int:
        """Implements `Mesh.part_bytes` for the node at `target`."""
        connection, now_us = target.links.get(member), self._loop.now_us
        lane = connection.lanes.get((target.name, Channel.BULK)) if connection else None
        if lane is None:
            return 0
        arrived = lane.split_bytes
        for size, took_us, end_us in lane.split:
            if end_us > now_us:
                sent = size * max(0, now_us - end_us + took_us) // took_us
                arrived -= size - sent // PART_BYTES * PART_BYTES
        return arrived

    def _deliver(
        self, frame: Frame, summary: FrameSummary, connection: _Connection, target: Endpoint
    ) -> None:
        if target.processor.is_free:
            self._handle(frame, summary, connection, target)
        elif connection.is_open:
            job = partial(self._handle, frame, summary, connection, target)
            target.processor.take((frame.source, frame.channel), job)

    def _handle(
        self, frame: Frame, summary: FrameSummary, connection: _Connection, target: Endpoint
    ) -> None:
        if not connection.is_open or not target.power.on:
            return
        lane = connection.lanes.get((frame.target, frame.channel))
        if lane is not None:
            lane.waiting_bytes -= len(frame.payload)
            handle_bytes(FRAME_BYTES + len(frame.payload))
        self._note("deliver", frame.target, frame.source, summary)
        source = connection.end_of(target)
        try:
            payload = incoming(connection.versions[target.name], frame.kind, frame.payload)
            held = target.events.frame(source.member, frame.channel, frame.kind, payload)
        except InvalidMessage as error:
            self.penalize(target, source.member, MALFORMED_POINTS, error.code)
            self._close(connection, error.code)
        except PowerCut:
            pass
        except OSError as error:  # a disk error also stops a real node
            target.stop(f"OSError: {error}")
        else:
            assert held is None, "backpressure from a node is not simulated"

    def penalize(self, by: Endpoint, member: str, points: int, reason: str) -> None:
        """Makes node `by` penalize its peer `member`. If that causes a ban, disconnects them."""
        if not by.power.on:
            return
        self._trace.add(Event(self._loop.now_us, "penalize", by.name, member, note=reason))
        self.on_penalty(by.name, member, reason)
        connection = by.links.get(member)
        if by.scores.add(member, points, self._loop.time()) and connection is not None:
            self._close(connection, "banned")

    def describe(self, frame: Frame) -> FrameSummary:
        """Returns a summary of `frame`, whose type is `garbage` if it cannot be decoded."""
        return self._contents(frame)[0]

    def packet(self, frame: Frame) -> Packet | None:
        """Returns the consensus packet in `frame`, or None if it has none."""
        return self._contents(frame)[1]

    def _contents(self, frame: Frame) -> tuple[FrameSummary, Packet | None]:
        if frame.channel is Channel.BULK:
            return summarize(frame, None), None
        raw = frame.payload
        contents = self._read.get(raw)
        if contents is None:
            if len(self._read) >= _DECODED_MAX:
                self._read.clear()
            contents = self._read[raw] = _decode(raw)
        return contents

    def _note(self, kind: EventKind, node: str, peer: str, summary: FrameSummary) -> None:
        what, author, height, view, block = summary
        note = f"from {author}" if author and kind != "deliver" and author != node else ""
        self._trace.add(Event(self._loop.now_us, kind, node, peer, what, height, view, block, note))

    def _note_connection(
        self, kind: EventKind, endpoint: Endpoint, peer: Endpoint, reason: str = ""
    ) -> None:
        self._trace.add(Event(self._loop.now_us, kind, endpoint.name, peer.name, note=reason))


def _trust_each_other(endpoint: Endpoint, other: Endpoint) -> bool:
    """Returns whether two nodes know each other's TLS certificates, as they must to connect."""
    return (
        _accepts(endpoint, other.member)
        and _accepts(other, endpoint.member)
        and (other.member in endpoint.trusted or endpoint.member in other.trusted)
    )


def _accepts(endpoint: Endpoint, name: str) -> bool:
    """Returns whether a node knows the certificate of the node `name`, which is its member's."""
    member = member_of(name)
    return member in endpoint.trusted or member == member_of(endpoint.member)


_GARBAGE: Final = FrameSummary("garbage")
_BULK: Final[dict[int, FrameSummary]] = {
    int(kind): FrameSummary(kind.name.lower().replace("_", "-")) for kind in Kind
}


def summarize(frame: Frame, packet: Packet | None) -> FrameSummary:
    """Returns a summary of `frame`, given its decoded consensus `packet` if it has one."""
    if packet is None:
        return _BULK.get(frame.kind, _GARBAGE) if frame.channel is Channel.BULK else _GARBAGE
    return _packet_summary(packet)


def _decode(raw: bytes) -> tuple[FrameSummary, Packet | None]:
    try:
        packet = PACKET.decode(raw)
    except InvalidMessage:
        return _GARBAGE, None
    return _packet_summary(packet), packet


def _packet_summary(packet: Packet) -> FrameSummary:
    message = packet.signed.message
    what = str(type(message).__struct_config__.tag)
    block_hash: bytes = getattr(message, "block_hash", b"")
    author = packet.signed.sender
    return FrameSummary(what, author, message.height, message.view, block_hash.hex()[:8])
