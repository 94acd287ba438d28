"""Implements `Mesh` with WebSockets over mutual TLS 1.3.

Each pair of peers has one connection per channel. Both sides dial; if the attempts cross, both keep
the connection dialed by the member with the smaller ID.

A member's replicas have its certificate, and peers know them by names such as `hospital-a/1`. They
dial, so a node lists another member's replica only while it is connected.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Final

from aiohttp import ClientError, ClientSession, TCPConnector, WSMsgType

from chain.errors import InvalidMessage
from chain.peers import member_of, replica_of
from p2p import handshake
from p2p.connection import Connection, Socket
from p2p.dialer import PATH, REPLICA_PATH, Backoff, dial
from p2p.faults import LinkFault, Throttle
from p2p.frames import FIRST_KIND, LAST_KIND
from p2p.handshake import HANDSHAKE, Hello, Refused, Rejection, agree, check_hello
from p2p.limits import Limits
from p2p.listener import Arrival, Listener, Serve
from p2p.mesh import Channel, NetworkEvents, PeerAddress, PeerView
from p2p.scores import MALFORMED_POINTS, Scores
from p2p.tls import Identity, TrustedPeers
from p2p.versions import SoftwareVersion
from p2p.wire import DROPPABLE_KINDS

_LOG: Final = logging.getLogger("medlock.p2p")
_BLAMELESS: Final = frozenset(
    {handshake.OTHER_GENESIS, handshake.OTHER_VERSION, "codec.version_unsupported"}
)
"""Handshake errors caused by a misconfigured or newer node, which is rejected but not penalized."""


@dataclass(slots=True, eq=False)
class _Link:
    """One channel to one peer: its connection, or the state of the attempts to open one."""

    channel: Channel
    backoff: Backoff
    connection: Connection | None = None
    wanted: asyncio.Event = field(default_factory=asyncio.Event)
    dial_now: asyncio.Event = field(default_factory=asyncio.Event)
    dialing: asyncio.Task[None] | None = None


@dataclass(slots=True, eq=False)
class _Peer:
    address: PeerAddress
    links: dict[Channel, _Link]
    dial_count: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    last_heard: float | None = None
    is_guest: bool = False
    """Whether this is a replica that is known only because it has connected."""
    last_error: str | None = None
    hello: Hello | None = None
    former_certificate: bytes | None = None
    """The old TLS certificate, accepted until `former_until_s` or the first use of the new one."""
    former_until_s: float = 0.0
    delay_s: float = 0.0
    throttle: Throttle = field(default_factory=Throttle)

    def connections(self) -> Iterator[Connection]:
        return (link.connection for link in self.links.values() if link.connection is not None)


class Network:
    """A node's connections to its peers over real sockets. Call `start`, then `run` until it is
    canceled or `stop` is called."""

    def __init__(  # noqa: PLR0913, PLR0917 - composed once, by the daemon
        self,
        me: str,
        identity: Identity,
        genesis_hash: bytes,
        software: SoftwareVersion,
        listen: tuple[str, int],
        clock: Callable[[], float],
        wall_ms: Callable[[], int],
        rng: Random,
        limits: Limits,
        events: NetworkEvents,
    ) -> None:
        """Creates the peer network of the node `me`, to `listen` on a (host, port). `clock` returns
        monotonic seconds, and `wall_ms` UTC milliseconds. `rng` randomizes retry delays and
        generates this process's instance ID, by which peers detect a restart."""
        self.me = me
        self._identity = identity
        self._clock = clock
        self._wall_ms = wall_ms
        self._rng = rng
        self._limits = limits
        self._events = events
        self._genesis_hash = genesis_hash
        self._software = software
        self._instance = rng.randbytes(16)
        self._peers: dict[str, _Peer] = {}
        self._faults: dict[str, LinkFault] = {}
        self._cut: frozenset[str] = frozenset()
        self._unreachable: frozenset[str] = frozenset()
        self._scores = Scores(limits.ban_points, limits.ban_s, limits.forgiven_points_per_s)
        self._trusted = TrustedPeers(identity, {})
        self._listener = Listener(listen, limits, lambda: self._trusted.server)
        self._session: ClientSession | None = None
        self._tasks: asyncio.TaskGroup | None = None
        self._stopping = asyncio.Event()
        self._ended = asyncio.Event()
        self.latency_s = 0.0
        """An artificial delay on every link, for development. Set it before `run`."""

    @property
    def listening(self) -> tuple[str, int]:
        """The bound host and port, once started."""
        return self._listener.address

    @property
    def refused_count(self) -> int:
        """The number of inbound connections that were dropped before they sent a Hello, such as
        port scans."""
        return self._listener.refused_count

    async def start(self) -> None:
        """Binds the listening socket. Raises `OSError`."""
        self._listener.open()
        connector = TCPConnector(limit=0, force_close=True)
        self._session = ClientSession(connector=connector)

    async def run(self) -> None:
        """Dials, accepts and serves connections. An internal error propagates and ends it."""
        assert self._session is not None, "not started"
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                always = [
                    tasks.create_task(self._listener.run(self._accept_handshake)),
                    tasks.create_task(self._tick()),
                ]
                for peer in self._peers.values():
                    self._start_dialing(peer)
                await self._stopping.wait()
                for task in always:
                    task.cancel()
                for peer in self._peers.values():
                    self._stop_dialing(peer)
                self._tasks = None
        finally:
            self._tasks = None
            self._ended.set()

    async def stop(self) -> None:
        """Ends `run` and closes every socket. It is safe to call this more than once."""
        running = self._tasks is not None
        self._stopping.set()
        if running:
            await self._ended.wait()
        await self._listener.close()
        if self._session is not None:
            await self._session.close()

    def set_members(self, peers: Sequence[PeerAddress]) -> None:
        """Sets the nodes to dial, ignoring this node's own entry.

        A member with an unusable certificate is listed but never connected.
        """
        addresses = {peer.member: peer for peer in peers if peer.member != self.me}
        for member, peer in list(self._peers.items()):
            address = addresses.get(member)
            if peer.is_guest and address is None:
                continue
            if address is None or peer.is_guest or not self._update(peer, address):
                self._remove(member, forget=address is None)
        added = [self._add(a) for m, a in addresses.items() if m not in self._peers]
        self._update_trust()
        for peer in added:
            peer.last_error = self._trusted.unusable.get(peer.address.member)
            if peer.last_error is not None:
                _LOG.error("cannot connect to %s: %s", peer.address.member, peer.last_error)
            self._start_dialing(peer)

    def send(self, member: str, channel: Channel, kind: int, payload: bytes) -> bool:
        assert FIRST_KIND <= kind <= LAST_KIND, "this frame kind is reserved for the transport"
        peer = self._peers.get(member)
        connection = peer.links[channel].connection if peer else None
        if connection is None:
            return False
        return connection.send((kind, payload), droppable=kind in DROPPABLE_KINDS)

    def broadcast(self, channel: Channel, kind: int, payload: bytes) -> tuple[str, ...]:
        return tuple(m for m in list(self._peers) if self.send(m, channel, kind, payload))

    def connected(self, channel: Channel) -> list[str]:
        return sorted(
            [name for name, peer in self._peers.items() if peer.links[channel].connection]
        )

    def peers(self) -> list[PeerView]:
        return [self._view(member) for member in sorted(self._peers)]

    def part_bytes(self, member: str) -> int:
        peer = self._peers.get(member)
        connection = peer.links[Channel.BULK].connection if peer else None
        return connection.joiner.part_bytes if connection else 0

    def clock_offsets_ms(self) -> dict[str, int]:
        return {
            connection.member: connection.clock_offset_ms
            for peer in self._peers.values()
            for connection in peer.connections()
            if connection.clock_offset_ms is not None
        }

    def penalize(self, member: str, points: int, reason: str) -> None:
        peer = self._peers.get(member)
        if peer is None:
            return
        peer.last_error = reason
        banned = self._scores.add(member, points, self._clock())
        _LOG.warning("%s violated the protocol (%s): %d penalty points", member, reason, points)
        if banned:
            _LOG.warning("%s is banned for %g s", member, self._limits.ban_s)
            self._disconnect(peer, "banned")

    def cut(self, members: Collection[str]) -> None:
        """Simulates a partition: disconnects and blocks `members`, and unblocks all others."""
        self._cut = frozenset(members)
        for member in sorted(self._cut & self._peers.keys()):
            self._disconnect(self._peers[member], "cut")
        self._refresh_all()

    def delay(self, members: Collection[str], seconds: float) -> None:
        """Simulates slow links: delays frames to `members` by `seconds` more than `latency_s`."""
        for member in members:
            peer = self._peers[member]
            peer.delay_s = seconds
            for connection in peer.connections():
                connection.delay(self.latency_s + seconds)

    def set_faults(self, faults: Sequence[LinkFault]) -> None:
        """Replaces all simulated faults, and reconnects immediately where that is possible."""
        self._faults = {fault.member: fault for fault in faults}
        for member, peer in self._peers.items():
            self._slow_down(member)
            for link in peer.links.values():
                link.backoff.reset()
                link.dial_now.set()
        silent = [fault.member for fault in faults if fault.state in {"silent", "unheard"}]
        self._unreachable = frozenset(silent)
        self.cut([fault.member for fault in faults if fault.state == "cut"])

    def _slow_down(self, member: str) -> None:
        fault = self._faults.get(member, LinkFault(member, "open", 0, None))
        self.delay([member], fault.latency_ms / 1_000)
        throttle = self._peers[member].throttle
        throttle.set(is_silent=fault.state == "silent", bytes_per_s=fault.bytes_per_s)

    # Members.

    def _add(self, address: PeerAddress) -> _Peer:
        limits = self._limits
        links = {
            channel: _Link(channel, Backoff(limits.dial_base_s, limits.dial_cap_s, self._rng))
            for channel in Channel
        }
        peer = self._peers[address.member] = _Peer(address, links)
        if address.member in self._faults:  # Another member's replica comes and goes.
            self._slow_down(address.member)
        return peer

    def _update(self, peer: _Peer, address: PeerAddress) -> bool:
        """Applies a change to a peer's addresses, transport certificate or consensus key. Returns
        False, without applying it, if the peer's open connections can no longer be trusted."""
        old = peer.address
        if address.certificate_der != old.certificate_der:
            # A node that is replaced as a whole may have been stolen, so it gets no overlap.
            is_same_node = address.consensus_key == old.consensus_key
            if not is_same_node or peer.former_certificate or old.member in self._trusted.unusable:
                return False
            peer.former_certificate = old.certificate_der
            peer.former_until_s = self._clock() + self._limits.certificate_overlap_s
            for link in peer.links.values():
                link.dial_now.set()
        elif address.consensus_key != old.consensus_key:
            self._end_overlap(peer)
        peer.address = address
        return True

    def _end_overlap(self, peer: _Peer) -> None:
        if peer.former_certificate is not None:
            peer.former_certificate = None
            self._update_trust()
            self._disconnect(peer, "the peer has replaced its certificate")

    def _update_trust(self) -> None:
        own = member_of(self.me)
        others = {name: peer for name, peer in self._peers.items() if member_of(name) != own}
        members = [(name, peer) for name, peer in others.items() if not replica_of(name)]
        self._trusted = TrustedPeers(
            self._identity,
            {member: peer.address.certificate_der for member, peer in members},
            [
                (member, peer.former_certificate)
                for member, peer in members
                if peer.former_certificate
            ],
            own,
        )
        for name, peer in list(self._peers.items()):
            is_trusted = self._trusted.member_of(peer.address.certificate_der) == member_of(name)
            if peer.is_guest and not is_trusted:
                self._remove(name, forget=False)

    def _admit_replica(self, hello: Hello, certificate: bytes | None) -> None:
        """Lists a replica as a peer, if its member's `certificate` is still trusted."""
        if certificate is None or self._trusted.member_of(certificate) != hello.member:
            return
        name = hello.name
        peer = self._peers.get(name)
        if peer is not None and peer.is_guest and peer.address.certificate_der != certificate:
            self._remove(name, forget=False)
        if name not in self._peers:
            guest = self._add(PeerAddress(name, certificate, ()))
            guest.is_guest, guest.hello = True, hello

    def _forget_guests_that_left(self) -> None:
        for name, peer in list(self._peers.items()):
            if peer.is_guest and not any(peer.connections()):
                self._remove(name, forget=False)

    def _remove(self, member: str, *, forget: bool) -> None:
        peer = self._peers[member]
        self._disconnect(peer, "the peer is no longer a member")
        del self._peers[member]
        if forget:
            self._scores.forget(member)
        self._stop_dialing(peer)

    def _disconnect(self, peer: _Peer, reason: str) -> None:
        for connection in list(peer.connections()):
            connection.close(reason)
            self._detach(connection)

    def _rejection_code(self, member: str) -> str | None:
        """Returns the code with which to reject a connection to `member`, or None to allow it."""
        if member in self._cut or member in self._unreachable:
            return handshake.CUT
        if self._scores.banned_until_s(member, self._clock()) is not None:
            return handshake.BANNED
        return None

    def _refresh_all(self) -> None:
        """Updates which peers should be dialed. Runs periodically, because bans expire."""
        for member, peer in self._peers.items():
            usable = bool(peer.address.addresses) and member not in self._trusted.unusable
            dialable = usable and not self._rejection_code(member)
            for link in peer.links.values():
                if dialable and link.connection is None:
                    link.wanted.set()
                else:
                    link.wanted.clear()

    def _view(self, member: str) -> PeerView:
        peer = self._peers[member]
        now = self._clock()
        open_ = list(peer.connections())
        heard = [c.last_heard for c in open_]
        if peer.last_heard is not None:
            heard.append(peer.last_heard)
        rtts = [c.rtt_s for c in open_ if c.rtt_s is not None]
        return PeerView(
            member=member,
            channels=tuple(c.channel for c in open_),
            since=min((c.since for c in open_), default=None),
            address=open_[0].address if open_ else None,
            score=self._scores.score(member, now),
            banned_until=self._scores.banned_until_s(member, now),
            cut=member in self._cut,
            bytes_in=peer.bytes_in + sum(c.bytes_in for c in open_),
            bytes_out=peer.bytes_out + sum(c.bytes_out for c in open_),
            queue_bytes=sum(c.outbox.bytes for c in open_),
            last_heard=max(heard, default=None),
            last_error=peer.last_error,
            rtt_s=min(rtts, default=None),
            software=peer.hello.software if peer.hello else None,
            genesis_hash=peer.hello.genesis_hash if peer.hello else None,
        )

    # Connections.

    def _supersedes(self, dialer: str, instance: bytes, old: Connection) -> bool:
        """Returns whether a new connection, opened by the member `dialer`, replaces `old`.
        `instance` is the peer's random ID, which changes when it restarts.

        A peer dials only when it has no connection, so if it dials again or has restarted, `old` is
        dead. If both sides dialed at once, the connection from the smaller member ID is kept.
        """
        return (
            old.ended is not None
            or instance != old.instance
            or dialer == old.dialer
            or dialer < old.dialer
        )

    def _adopt(self, connection: Connection, certificate: bytes | None) -> bool:
        """Makes `connection` the active one for its peer and channel, unless the peer or the TLS
        `certificate` that it presented is no longer trusted, or an existing connection takes
        precedence. Returns whether it did."""
        peer = self._peers.get(connection.member)
        if peer is None or self._rejection_code(connection.member):
            return False
        if certificate == peer.address.certificate_der:
            self._end_overlap(peer)
        elif certificate != peer.former_certificate:
            return False  # The certificate was withdrawn during the handshake.
        link = peer.links[connection.channel]
        old = link.connection
        if old is not None:
            if not self._supersedes(connection.dialer, connection.instance, old):
                return False
            old.close("superseded")
            self._detach(old)
        link.connection = connection
        link.wanted.clear()
        connection.delay(self.latency_s + peer.delay_s)
        connection.throttle = peer.throttle
        self._events.connected(connection.member, connection.channel)
        return True

    def _detach(self, connection: Connection) -> None:
        """Unregisters a connection and notifies the node. Calling it twice has no effect."""
        peer = self._peers.get(connection.member)
        link = peer.links[connection.channel] if peer else None
        if peer is None or link is None or link.connection is not connection:
            return
        link.connection = None
        peer.bytes_in += connection.bytes_in
        peer.bytes_out += connection.bytes_out
        peer.last_heard = max(connection.last_heard, peer.last_heard or connection.last_heard)
        peer.last_error = connection.ended
        self._events.disconnected(connection.member, connection.channel)
        self._refresh_all()

    async def _serve(self, connection: Connection) -> None:
        try:
            await connection.serve()
        finally:
            self._detach(connection)
            if connection.fault is not None:
                self.penalize(connection.member, MALFORMED_POINTS, str(connection.fault))

    def _frame(self, connection: Connection, kind: int, payload: bytes) -> Awaitable[None] | None:
        return self._events.frame(connection.member, connection.channel, kind, payload)

    def _connection(
        self, socket: Socket, hello: Hello, version: int, *, dialer: str, address: str
    ) -> Connection:
        return Connection(
            socket,
            member=hello.name,
            channel=Channel(hello.channel),
            dialer=dialer,
            instance=hello.instance,
            version=version,
            address=address,
            limits=self._limits,
            clock=self._clock,
            wall_ms=self._wall_ms,
            frame=self._frame,
        )

    def _own_hello(self, channel: Channel) -> Hello:
        member, replica = member_of(self.me), replica_of(self.me)
        return Hello(
            self._genesis_hash, member, channel.value, self._instance, self._software, replica
        )

    async def _read_hello(self, socket: Socket, member: str, channel: Channel) -> Hello:
        first = await socket.receive()
        if first.type is not WSMsgType.BINARY:
            if first.type in {WSMsgType.CLOSE, WSMsgType.CLOSING, WSMsgType.CLOSED}:
                raise ConnectionAbortedError("the peer closed the connection before its handshake")
            raise InvalidMessage(handshake.NOT_HELLO, "handshake", "expected a binary message")
        hello = check_hello(first.data, member=member, channel=channel.value)
        if hello.name in self._peers:
            self._peers[hello.name].hello = hello
        return hello

    def _report_bad_hello(self, member: str, fault: InvalidMessage) -> None:
        if fault.code not in _BLAMELESS:
            self.penalize(member, MALFORMED_POINTS, str(fault))
        elif member in self._peers:
            self._peers[member].last_error = str(fault)

    # Inbound.

    async def _accept_handshake(self, arrival: Arrival) -> Serve | None:
        """Exchanges Hellos on the inbound connection `arrival`. Returns the function that serves
        the connection, or None if the handshake was rejected."""
        member = self._trusted.member_of(arrival.certificate_der)
        if member is None:
            raise ConnectionRefusedError("the TLS certificate does not belong to a member")
        socket, channel = arrival.socket, arrival.channel
        try:
            hello = await self._read_hello(socket, member, channel)
        except Refused:
            return None
        except InvalidMessage as fault:
            self._report_bad_hello(member, fault)
            await self._reject(arrival, fault.code, fault.cause)
            return None
        name = hello.name
        if name in self._unreachable:
            await asyncio.sleep(self._limits.handshake_s)  # A rejection would not be silent.
            raise TimeoutError
        ours = self._own_hello(channel)
        try:
            version = agree(ours, hello)
        except InvalidMessage as fault:
            # Send our Hello instead of a Rejection, so that the dialer can report what differs.
            self._report_bad_hello(name, fault)
            await socket.send_bytes(HANDSHAKE.encode(ours))
            await socket.close()
            return None
        rejection = self._rejection_code(name) or self._crossing(hello)
        if rejection:
            await self._reject(arrival, rejection, "")
            return None
        await socket.send_bytes(HANDSHAKE.encode(ours))
        if hello.replica:
            self._admit_replica(hello, arrival.certificate_der)
        connection = self._connection(socket, hello, version, dialer=name, address=arrival.address)
        if not self._adopt(connection, arrival.certificate_der):
            return None
        return lambda: self._serve(connection)

    def _crossing(self, hello: Hello) -> str | None:
        if hello.name == self.me:
            return handshake.DUPLICATE
        peer = self._peers.get(hello.name)
        old = peer.links[Channel(hello.channel)].connection if peer else None
        if old is None or self._supersedes(hello.name, hello.instance, old):
            return None
        old.probe()
        return handshake.DUPLICATE

    async def _reject(self, arrival: Arrival, code: str, cause: str) -> None:
        await arrival.socket.send_bytes(HANDSHAKE.encode(Rejection(code, cause)))
        await arrival.socket.close()

    # Outbound.

    def _start_dialing(self, peer: _Peer) -> None:
        self._refresh_all()
        if self._tasks is None or peer.address.member in self._trusted.unusable:
            return
        for link in peer.links.values():
            link.dialing = self._tasks.create_task(self._keep_dialing(peer, link))

    def _stop_dialing(self, peer: _Peer) -> None:
        for link in peer.links.values():
            if link.dialing is not None:
                link.dialing.cancel()

    async def _keep_dialing(self, peer: _Peer, link: _Link) -> None:
        if self.me > peer.address.member:
            await asyncio.sleep(2 * self._limits.dial_base_s)  # let the winning side dial first
        while True:
            await link.wanted.wait()
            link.dial_now.clear()
            connection = await self._dial(peer, link)
            if connection is not None:
                await self._serve(connection)
                if self._clock() - connection.since >= self._limits.settled_s:
                    link.backoff.reset()
            try:
                async with asyncio.timeout(link.backoff.next_s()):
                    await link.dial_now.wait()
            except TimeoutError:
                pass

    async def _dial(self, peer: _Peer, link: _Link) -> Connection | None:
        """Makes one attempt to open the channel `link` to `peer`. Each call tries the peer's next
        address. Returns the connection, or None on failure."""
        assert self._session is not None, "not started"
        address = peer.address.addresses[peer.dial_count % len(peer.address.addresses)]
        peer.dial_count += 1
        context = self._trusted.client
        path = REPLICA_PATH if replica_of(self.me) else PATH
        socket: Socket | None = None
        connection: Connection | None = None
        try:
            async with asyncio.timeout(self._limits.handshake_s):
                socket, certificate = await dial(
                    self._session, address, path, link.channel, context, self._limits
                )
                connection = await self._send_hello(peer, link, socket, certificate, address)
        except InvalidMessage as fault:
            self._report_bad_hello(peer.address.member, fault)
        except Refused as rejection:
            peer.last_error = str(rejection)
        except (ClientError, OSError) as error:
            peer.last_error = f"cannot reach {address}: {_describe(error)}"
        finally:
            if connection is None and socket is not None:
                await socket.close()
        return connection

    async def _send_hello(
        self,
        peer: _Peer,
        link: _Link,
        socket: Socket,
        certificate: bytes | None,
        address: str,
    ) -> Connection | None:
        member = member_of(peer.address.member)
        if self._trusted.member_of(certificate) != member:
            raise ConnectionRefusedError("a different member is listening at this address")
        ours = self._own_hello(link.channel)
        await socket.send_bytes(HANDSHAKE.encode(ours))
        hello = await self._read_hello(socket, member, link.channel)
        if hello.name != peer.address.member:
            raise ConnectionRefusedError(f"{hello.name} is listening at this address")
        version = agree(ours, hello)
        connection = self._connection(socket, hello, version, dialer=self.me, address=address)
        return connection if self._adopt(connection, certificate) else None

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(self._limits.tick_s)
            self._forget_guests_that_left()
            self._refresh_all()
            for peer in list(self._peers.values()):
                if self._clock() >= peer.former_until_s:
                    self._end_overlap(peer)
                for connection in list(peer.connections()):
                    connection.tick()


def _describe(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return str(error) or type(error).__name__
