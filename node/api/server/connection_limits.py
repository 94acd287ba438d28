"""Accepts connections on the HTTP port and limits their number, below the HTTP layer.

Callers who have presented a valid token may use half of the slots, and a connection is never closed
while it serves a request of theirs. Anonymous clients can open any number of connections and misuse
them, so they share only the slots that those callers leave. When these are full, a new connection
evicts one whose source has connected more often recently.
Clients that flood the port thus evict each other, while one that connects occasionally, to sign in
or check health, gets through.
"""

import asyncio
import logging
import socket as sockets
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial
from heapq import nsmallest
from itertools import islice
from ssl import SSLContext
from typing import Final, Protocol

from limits.budget import FairBudget
from limits.table import FairTable
from limits.usage import Producer, Usage
from node.api.auth.access import Party
from node.api.server.addresses import (
    Network,
    forwarded_party,
    is_trusted,
    party_of,
    read_proxy_header,
)
from node.api.server.limits import (
    ANONYMOUS_CONNECTIONS_FEW,
    ANONYMOUS_HISTORY_S,
    ANONYMOUS_PARTIES_MAX,
    ANONYMOUS_REQUESTS_FREE,
    ANONYMOUS_REQUESTS_S,
    ANONYMOUS_WINDOW_S,
    HANDSHAKE_S_MAX,
)
from p2p.listener import abort, readable

_LOG: Final = logging.getLogger("medlock.api")
_OUT_OF_DESCRIPTORS_PAUSE_S: Final = 0.2
_COMPARED: Final = 8
"""How many of the oldest anonymous connections are candidates for eviction. The one whose client
connects most often is evicted. A few suffice to protect other clients, at a constant cost."""
_ACCEPTED_AT_ONCE: Final = 4_096
"""How many connections are accepted before yielding to other tasks. It is high because most of a
flood is dropped within microseconds, and slower accepting would leave honest callers waiting in the
kernel's queue."""
_ADMITTED_AT_ONCE: Final = 8
_HANDSHAKES_AT_ONCE: Final = 2
"""How many TLS handshakes are done before other tasks get a turn. It is small because each takes
milliseconds, during which all requests wait."""
_PEEKED_BYTES: Final = 8_192
"""How much of a new connection's data is searched for a reverse proxy's headers that name the real
client. It is enough for an ordinary request's headers."""
_party_of: Final = lru_cache(4_096)(party_of)


class RecentConnections:
    """Counts each address range's connections in the current and the previous time window."""

    def __init__(self, window_s: float, parties_max: int) -> None:
        self._window_s = window_s
        self._parties_max = parties_max
        self._since_s = 0.0
        self._now: dict[str, int] = {}
        self._before: dict[str, int] = {}

    def add(self, party: str, now_s: float) -> None:
        if now_s - self._since_s >= self._window_s or len(self._now) >= self._parties_max:
            self._since_s = now_s
            self._before, self._now = self._now, {}
        self._now[party] = self._now.get(party, 0) + 1

    def of(self, party: str) -> int:
        """Returns the number of recent connections from the address range `party`."""
        return self._now.get(party, 0) + self._before.get(party, 0)


class Slot:
    """One open HTTP connection, as counted against the connection limit. It is anonymous until its
    client presents a valid token. `party` is the IP address range that it comes from."""

    def __init__(self, limiter: ConnectionLimiter, party: str) -> None:
        self.party = party
        self.paced_s = 0.0
        """The earliest time at which this connection may get its next response without having a
        token."""
        self.caller: Party | None = None
        self.is_busy = False
        """Whether this connection is serving a request of `caller`."""
        self.is_closed = False
        self.task: asyncio.Task[None] | None = None
        self._limiter = limiter

    def admit(self, caller: Party) -> bool:
        """Keeps this connection open until `finish`, for a request of `caller`, who has presented a
        valid token. Returns False if the caller's other requests use its share of connections."""
        return self._limiter.admit(self, caller)

    def finish(self) -> None:
        """Notes that a response has been sent, so that the connection may be evicted again."""
        if self.is_busy:
            self._limiter.finish(self)

    async def throttle(self, party: str) -> None:
        """Delays the response if this connection is anonymous and sends requests too fast. `party`
        is the client's address range."""
        if self.caller is None:
            await self._limiter.throttle(self, party)


class LimitedConnection(Protocol):
    """The interface that `ConnectionLimiter` requires of an HTTP connection."""

    slot: Slot

    async def gone(self) -> None:
        """Waits until the connection is closed."""
        ...


class ConnectionLimiter:
    """Accepts HTTP connections and evicts some when there are too many."""

    def __init__(
        self,
        socket: sockets.socket,
        make_protocol: Callable[[], tuple[asyncio.Protocol, LimitedConnection]],
        context: SSLContext | None,
        connections_max: int,
        trusted_proxies: Sequence[Network] = (),
    ) -> None:
        """Accepts connections on `socket`. `make_protocol` creates the asyncio protocol of each.
        `context` enables TLS; replacing it affects only later connections."""
        self.context = context
        self._socket = socket
        self._make_protocol = make_protocol
        self._trusted_proxies = trusted_proxies
        if trusted_proxies and hasattr(sockets, "TCP_DEFER_ACCEPT"):
            # Ensures that a proxy's request has arrived by the time `_count` looks for its source.
            socket.setsockopt(sockets.IPPROTO_TCP, sockets.TCP_DEFER_ACCEPT, int(HANDSHAKE_S_MAX))
        self._connections_max = connections_max
        self._anonymous: OrderedDict[Slot, None] = OrderedDict()
        self._callers_max = max(1, connections_max // 2)
        self._busy = FairBudget(self._callers_max + 1)
        """The connections that are serving a caller. A budget never hands out its last unit."""
        self._idle = FairTable[Party, Slot, Slot](self._callers_max)
        self._recent = RecentConnections(ANONYMOUS_WINDOW_S, ANONYMOUS_PARTIES_MAX)
        self._history = RecentConnections(ANONYMOUS_HISTORY_S, ANONYMOUS_PARTIES_MAX)
        self._handshakes: dict[asyncio.Future[None], tuple[int, int]] = {}
        """The pending TLS handshakes, each with a priority that favors clients that connect
        rarely."""
        self._waiting: OrderedDict[Slot, asyncio.Future[None]] = OrderedDict()
        """The connections whose responses are being delayed, in order."""
        self._has_timer = False
        self._queued: list[tuple[str, sockets.socket]] = []
        """The accepted connections that are waiting to be served, with their address ranges."""
        self._unstarted: dict[asyncio.Task[None], sockets.socket] = {}
        self._accepting: asyncio.Task[None] | None = None

    def usage(self) -> Iterator[Usage]:
        """Yields the number and limit of anonymous connections, and then of authenticated ones."""
        producer, callers_max = Producer.CALLERS, self._callers_max
        anonymous, share = len(self._anonymous), self._anonymous_max
        yield Usage(
            "connections without a token", producer, anonymous, share, self._connections_max
        )
        yield Usage(
            "connections with a token", producer, self._authenticated, callers_max, callers_max
        )

    async def run(self) -> None:
        """Serves until `close` is called and the last connection ends. Canceling it closes all
        connections. Call it only once."""
        async with asyncio.TaskGroup() as tasks:
            self._accepting = tasks.create_task(self._accept(tasks))

    def close(self) -> None:
        """Stops listening; existing connections stay open."""
        if self._accepting is not None:
            self._accepting.cancel()
        self._socket.close()

    def admit(self, slot: Slot, caller: Party) -> bool:
        """Counts a connection as serving a request of `caller`, if its share allows. If that
        exceeds the limit for authenticated connections, closes an idle one of the caller that has
        the most."""
        if slot.is_closed or self._busy.available((caller,)) < 1:
            return False
        self._uncount(slot)
        slot.caller, slot.is_busy = caller, True
        self._busy.take((caller,), 1)
        if self._authenticated > self._callers_max:
            self._evict(self._idle.evict())
        return True

    def finish(self, slot: Slot) -> None:
        """Counts a connection whose admitted request has been answered as idle."""
        assert slot.caller is not None, "a connection that was admitted must have a caller"
        self._uncount(slot)
        self._idle.put(slot.caller, slot, slot)

    def _uncount(self, slot: Slot) -> None:
        if slot.caller is None:
            self._anonymous.pop(slot, None)
        elif slot.is_busy:
            slot.is_busy = False
            self._busy.give_back((slot.caller,), 1)
        else:
            self._idle.pop(slot.caller, slot)

    @property
    def _authenticated(self) -> int:
        return self._busy.used + len(self._idle)

    @property
    def _anonymous_max(self) -> int:
        """Anonymous clients may use all free slots, because every caller starts as one."""
        return max(1, self._connections_max - self._authenticated)

    async def throttle(self, slot: Slot, party: str) -> None:
        """Delays the response to a request without a token on the connection `slot`, from the
        address range `party`. Clients with few requests do not wait; the rest are served one at a
        time."""
        now_s = self._now_s()
        self._attribute(slot, party)
        each_s = len(self._anonymous) / ANONYMOUS_REQUESTS_S
        free = ANONYMOUS_REQUESTS_FREE if self._recent.of(party) <= ANONYMOUS_CONNECTIONS_FEW else 1
        slot.paced_s = max(slot.paced_s, now_s - free * each_s) + each_s
        if slot.paced_s > now_s and slot in self._anonymous:
            turn = self._waiting[slot] = asyncio.get_running_loop().create_future()
            if not self._has_timer:
                self._schedule_turn()
            await turn
            slot.paced_s = self._now_s()

    def _schedule_turn(self) -> None:
        """Sets a timer that releases the next rate-limited response to an anonymous client. Each
        timer releases only one, so that an overloaded event loop does not send many at once and
        fall further behind."""
        self._has_timer = True
        asyncio.get_running_loop().call_later(1 / ANONYMOUS_REQUESTS_S, self._next_turn)

    def _next_turn(self) -> None:
        if self._waiting:
            _, turn = self._waiting.popitem(last=False)
            _wake(turn)
        self._has_timer = False
        if self._waiting:
            self._schedule_turn()

    async def _accept(self, tasks: asyncio.TaskGroup) -> None:
        try:
            while True:
                if not self._queued:
                    await readable(self._socket)
                try:
                    self._queued += self._arrived()
                except OSError as error:
                    _LOG.warning("cannot accept an API connection: %s", error.strerror)
                    await asyncio.sleep(_OUT_OF_DESCRIPTORS_PAUSE_S)
                ending = self._admit(tasks)
                self._shorten_queue()
                # Wait until evicted connections free their descriptors before accepting more.
                await (asyncio.wait(ending) if ending else asyncio.sleep(0))
        finally:
            while self._queued:
                self._queued.pop()[1].close()

    def _admit(self, tasks: asyncio.TaskGroup) -> list[asyncio.Task[None]]:
        """Starts serving a few queued connections in the task group `tasks`, preferring clients
        that rarely connect. Returns the tasks of the anonymous connections evicted to make room."""
        self._queued.sort(key=lambda queued: self._rank(queued[0]))
        count = min(_ADMITTED_AT_ONCE, max(1, self._anonymous_max // 16))
        first, self._queued = self._queued[:count], self._queued[count:]
        ending: list[asyncio.Task[None]] = []
        for party, accepted in first:
            if len(self._anonymous) >= self._anonymous_max:
                displaced = self._busiest()
                if self._is_busier(party, displaced):
                    accepted.close()
                    continue
                ending.append(self._evict(displaced))
            accepted.setblocking(False)
            slot = Slot(self, party)
            slot.task = task = tasks.create_task(self._serve(accepted, slot))
            self._anonymous[slot] = None
            self._unstarted[task] = accepted
            task.add_done_callback(partial(self._forget, slot))
        return ending

    def _shorten_queue(self) -> None:
        """Closes the queued connections that would exceed the limit on anonymous connections. A few
        from clients that rarely connect stay queued, since they can evict other connections."""
        free = max(0, self._anonymous_max - len(self._anonymous))
        beyond = self._queued[free:]
        del self._queued[free:]
        for position, (party, accepted) in enumerate(beyond):
            is_infrequent = self._recent.of(party) <= ANONYMOUS_CONNECTIONS_FEW
            if is_infrequent and position < self._anonymous_max // 16:
                self._queued.append((party, accepted))
            else:
                accepted.close()

    def _arrived(self) -> list[tuple[str, sockets.socket]]:
        """Accepts waiting connections. Returns those to be served, with their address ranges."""
        now_s = self._now_s()
        busiest = self._busiest() if len(self._anonymous) >= self._anonymous_max else None
        arrived: list[tuple[str, sockets.socket]] = []
        for _ in range(_ACCEPTED_AT_ONCE):
            try:
                accepted, address = self._socket.accept()
            except BlockingIOError, ConnectionAbortedError:
                break  # The backlog is empty, or a client gave up.
            except OSError:
                if arrived:
                    break  # Serve these first; the next accept will raise the same error.
                raise
            party = self._count(accepted, address[0], now_s)
            if busiest is not None and self._is_busier(party, busiest):
                accepted.close()
                continue
            arrived.append((party, accepted))
            if len(arrived) + len(self._queued) >= self._anonymous_max:
                break
        return arrived

    def _count(self, accepted: sockets.socket, address: str, now_s: float) -> str:
        """Adds the new socket `accepted`, from the IP `address`, to its client's count of recent
        connections, and returns the client's address range. Clients behind a reverse proxy are
        counted separately, or one client's flood would lock out all the others."""
        party = _party_of(address)
        if is_trusted(address, self._trusted_proxies):
            received = _peek(accepted)
            if self.context is None:
                party = forwarded_party(received, address, self._trusted_proxies)
            elif (source := read_proxy_header(received).source) is not None:
                party = _party_of(source)
            else:
                # The caller's address is encrypted, so it is counted on its first request.
                return party
        self._connected(party, now_s)
        return party

    def _connected(self, party: str, now_s: float) -> None:
        self._recent.add(party, now_s)
        self._history.add(party, now_s)

    def _rank(self, party: str) -> tuple[int, int]:
        """Returns a sort key that puts the address ranges with the fewest recent connections
        first."""
        return max(self._recent.of(party), ANONYMOUS_CONNECTIONS_FEW), self._history.of(party)

    def _busiest(self) -> Slot:
        """Returns the connection to evict: of the oldest anonymous connections, the one whose
        client connects most often."""
        oldest = islice(self._anonymous, _COMPARED)
        return max(oldest, key=lambda slot: self._recent.of(slot.party))

    def _is_busier(self, party: str, slot: Slot) -> bool:
        """Returns whether the address range `party` has recently connected more often than the
        client of the open connection `slot`. A range with only a few connections never counts as
        busier, so that it can still connect when idle clients have used up the connection limit."""
        return self._recent.of(party) > max(ANONYMOUS_CONNECTIONS_FEW, self._recent.of(slot.party))

    def _evict(self, slot: Slot) -> asyncio.Task[None]:
        assert slot.task is not None, "an admitted connection must have a task"
        self._anonymous.pop(slot, None)
        slot.is_closed = True
        slot.task.cancel()
        return slot.task

    def _forget(self, slot: Slot, task: asyncio.Task[None]) -> None:
        slot.is_closed = True
        self._uncount(slot)
        if (turn := self._waiting.pop(slot, None)) is not None:
            _wake(turn)  # The client is gone, so let the request finish.
        accepted = self._unstarted.pop(task, None)
        # The task was canceled before it ran, so nothing else closes this.
        if accepted is not None:
            accepted.close()

    def _now_s(self) -> float:
        return asyncio.get_running_loop().time()

    async def _serve(self, accepted: sockets.socket, slot: Slot) -> None:
        loop = asyncio.get_running_loop()
        assert slot.task is not None, "an admitted connection must have a task"
        del self._unstarted[slot.task]
        protocol, connection = self._make_protocol()
        connection.slot = slot
        try:
            async with asyncio.timeout(HANDSHAKE_S_MAX):
                await self._take_proxy_header(accepted, slot)
                if self.context is not None:
                    await self._await_handshake(accepted, slot)
                transport, _ = await loop.connect_accepted_socket(
                    lambda: protocol, accepted, ssl=self.context
                )
        except OSError as error:  # Includes timeouts.
            _LOG.debug("a client's TLS handshake failed: %s", type(error).__name__)
            accepted.close()
            return
        except asyncio.CancelledError:
            accepted.close()
            raise
        try:
            await connection.gone()
        finally:
            abort(transport)

    async def _await_handshake(self, accepted: sockets.socket, slot: Slot) -> None:
        """Waits for the client's first bytes and then for its turn to do the TLS handshake, so that
        many simultaneous handshakes cannot block the event loop."""
        if not _peek(accepted):
            await readable(accepted)
        loop = asyncio.get_running_loop()
        if not self._handshakes:
            loop.call_soon(self._next_handshakes)
        turn = loop.create_future()
        self._handshakes[turn] = self._rank(slot.party)
        await turn

    def _next_handshakes(self) -> None:
        for turn in nsmallest(_HANDSHAKES_AT_ONCE, self._handshakes, self._handshakes.__getitem__):
            _wake(turn)
        # Also drops the handshakes whose connections have closed in the meantime.
        self._handshakes = {key: rank for key, rank in self._handshakes.items() if not key.done()}
        if self._handshakes:
            asyncio.get_running_loop().call_soon(self._next_handshakes)

    async def _take_proxy_header(self, accepted: sockets.socket, slot: Slot) -> None:
        if self.context is None or not is_trusted(accepted.getpeername()[0], self._trusted_proxies):
            return
        if not _peek(accepted):
            await readable(accepted)
        size, source = read_proxy_header(_peek(accepted))
        accepted.recv(size)
        # Under load, the kernel passes on connections before their first bytes.
        if source is not None:
            self._attribute(slot, _party_of(source))

    def _attribute(self, slot: Slot, party: str) -> None:
        """Counts the connection `slot` toward its real client's address range, `party`, if it was
        counted toward a reverse proxy until now."""
        if party != slot.party:
            slot.party = party
            self._connected(party, self._now_s())


def _peek(accepted: sockets.socket) -> bytes:
    try:
        return accepted.recv(_PEEKED_BYTES, sockets.MSG_PEEK | sockets.MSG_DONTWAIT)
    except OSError:
        return b""


def _wake(turn: asyncio.Future[None]) -> None:
    """Wakes a waiting connection, unless its wait was canceled because the node is stopping."""
    if not turn.done():
        turn.set_result(None)
