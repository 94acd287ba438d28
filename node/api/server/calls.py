"""The context that handlers receive: the request, its caller, and the state that routes share."""

import asyncio
import re
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import msgspec
from aiohttp import web

from chain.block import Header
from chain.codec import Record
from chain.document import to_document
from chain.peers import REPLICAS_MAX
from chain.types import DAY_MS
from client.cosigning import Cosigning
from client.models.paging import EventGaps
from client.wire import CONTENT_TYPE, TOKEN_PATH
from ledger.state import StateReader
from limits.budget import FairBudget
from limits.table import FairTable
from limits.usage import Producer, Usage
from node.api.auth.access import Caller, Party, Scope
from node.api.auth.apps import AppConnections
from node.api.auth.assertions import LatestExpiry, ReplayGuard
from node.api.auth.registered_keys import RegisteredKeys
from node.api.auth.replicas import OtherReplicas
from node.api.auth.tokens import Tokens
from node.api.server.addresses import Network
from node.api.server.body_memory import BodyMemory
from node.api.server.freshness import doubted
from node.api.server.limits import (
    BODY_MEMORY_BYTES_MAX,
    CALLER_REQUESTS_MAX,
    COSIGNINGS_MAX,
    EVENT_STREAMS_CALLER_MAX,
    EVENT_STREAMS_MAX,
    REQUESTS_MAX,
    RESPONSE_MEMORY_BYTES_MAX,
    TOKENS_MAX,
)
from node.api.server.metrics import ApiMetrics
from node.api.server.problems import Problem
from node.api.server.product_groups import ProductGroups
from node.api.server.response_memory import RESPONSE, HeldResponse, ResponseMemory
from node.backend import Backend
from node.clock import MovableClock, next_block_ms
from node.health.condition import Freshness
from node.lanes import Lanes
from p2p.network import Network as PeerNetwork
from storage.protocols import StateSnapshot
from supply.view.answers.progress import RecordSearch
from supply.view.answers.progress_cache import ProgressCache
from supply.view.snapshot import Snapshot

MSGPACK: Final = CONTENT_TYPE
JSON: Final = "application/json"
CHAIN_BYTES: Final = 16
"""How many bytes of the genesis hash appear in the path of the token endpoint."""
ORIGINS_MAX: Final = 64
_ORIGIN: Final = re.compile(r"http://[A-Za-z0-9._-]{1,253}(:[0-9]{1,5})?")


def too_many_requests() -> Problem:
    return Problem(
        429,
        "http.too_many_requests",
        "this client has too many concurrent requests",
        fix="wait for responses before sending more requests",
        headers={"Retry-After": "1"},
    )


class Slots:
    """A limit on concurrent requests, per client and in total, with a fair share for each."""

    def __init__(self, all_max: int) -> None:
        self.budget = FairBudget(all_max)

    @contextmanager
    def taken(self, client: Party, client_max: int, group: Hashable = None) -> Iterator[None]:
        """Counts one request as in progress. Raises a 429 `Problem` if `client` already has
        `client_max` requests, or its fair share of the limit for all clients. Clients that pass the
        same `group`, such as all patients, split one share."""
        path = (client,) if group is None else (group, client)
        if self.budget.used_by(path) >= client_max or self.budget.available(path) < 1:
            raise too_many_requests()
        self.budget.take(path, 1)
        try:
            yield
        finally:
            self.budget.give_back(path, 1)


class Cosignings:
    """The open co-signing sessions, kept in memory for a few minutes. When their number reaches the
    limit, the oldest session of the principal or member with the most sessions is dropped."""

    def __init__(self) -> None:
        self._parties: OrderedDict[bytes, Party] = OrderedDict()
        self._shares: FairTable[Party, bytes, Cosigning] = FairTable(COSIGNINGS_MAX)

    def add(self, party: Party, cosigning: Cosigning, now_ms: int) -> None:
        self._drop_expired(now_ms)
        self._parties[cosigning.code] = party
        displaced = self._shares.put(party, cosigning.code, cosigning)
        if displaced is not None:
            del self._parties[displaced.code]

    def find(self, code: bytes, now_ms: int) -> Cosigning | None:
        """Returns the co-signing session with this code, or None if it is unknown or has ended."""
        party = self._parties.get(code)
        found = None if party is None else self._shares.get(party, code)
        return found if found is not None and now_ms < found.expires_ms else None

    def update(self, cosigning: Cosigning) -> None:
        self._shares.put(self._parties[cosigning.code], cosigning.code, cosigning)

    def remove(self, code: bytes) -> None:
        self._shares.pop(self._parties.pop(code), code)

    def usage(self) -> Usage:
        held = len(self._shares)
        return Usage("co-signings", Producer.CALLERS, held, COSIGNINGS_MAX, COSIGNINGS_MAX)

    def _drop_expired(self, now_ms: int) -> None:
        """Drops expired co-signing sessions. All have the same lifetime, so the oldest expire
        first."""
        while self._parties and self.find(oldest := next(iter(self._parties)), now_ms) is None:
            self.remove(oldest)


@dataclass(slots=True)
class ApiState:
    """The state shared by all routes of a node. `clock` returns Unix time in seconds."""

    backend: Backend
    development: bool
    clock: Callable[[], float]
    metrics: ApiMetrics
    tokens: Tokens = field(default_factory=Tokens)
    assertions: ReplayGuard = field(default_factory=ReplayGuard)
    recalls: ProgressCache = field(default_factory=ProgressCache)
    cosignings: Cosignings = field(default_factory=Cosignings)
    requests: Slots = field(default_factory=lambda: Slots(REQUESTS_MAX))
    body_memory: BodyMemory = field(default_factory=lambda: BodyMemory(BODY_MEMORY_BYTES_MAX))
    response_memory: ResponseMemory = field(
        default_factory=lambda: ResponseMemory(RESPONSE_MEMORY_BYTES_MAX)
    )
    streams: Slots = field(default_factory=lambda: Slots(EVENT_STREAMS_MAX))
    exporting: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Locked while the node sends a chain export."""
    origins: set[str] = field(default_factory=set)
    """The origins (scheme, host and port) at which clients can reach the API directly."""
    learns_origins: bool = False
    """Whether to add the origins that callers use. A test network in a container needs that,
    because it cannot know its published names and ports."""
    public_url: str | None = None
    """The configured URL at which callers reach the node, regardless of its listen address."""
    trusted_proxies: Sequence[Network] = ()
    cors_origins: frozenset[str] = frozenset()
    web_app_url: str | None = None
    """The URL of the web app that patients' invitations link to, or None for this node's own."""
    demo_path: Path | None = None
    """The file with a test network's demo keys, which only a development node serves."""
    time_travel: MovableClock | None = None
    """Moves the time of blocks on a development node. `clock` keeps the real time."""
    product_groups: ProductGroups = field(init=False)
    started_s: float = field(init=False)
    expiry: LatestExpiry = field(init=False)
    closing: asyncio.Event = field(default_factory=asyncio.Event)
    openapi: Callable[[], bytes] = field(init=False)
    docs: Callable[[], bytes] = field(init=False)
    reindex: Callable[..., Awaitable[Mapping[str, object]]] | None = None
    """Rebuilds the gateway's indexes and returns their sizes by name. None without a gateway."""
    serial_key: Callable[[str], bytes | None] = lambda _: None
    """Returns the gateway's key for a GTIN's hidden serial numbers, if any. Does blocking I/O."""
    grace_ms: int = DAY_MS
    """How long an event waits for a missing one that could explain its findings."""
    is_capturing: Callable[[str], bool] = lambda _: False
    """Returns whether the gateway may have events of a member that it has not tried to commit."""
    sales_gaps: dict[str, Callable[[], Awaitable[EventGaps]]] = field(default_factory=dict)
    """Tells whether sales may have been dropped, for the member whose gateway this node runs."""
    recorded_goods: dict[str, Callable[[Snapshot, StateReader], RecordSearch | None]] = field(
        default_factory=dict
    )
    """Compares recalls with medical records, for the member whose gateway this node runs."""
    check_writable: Callable[[int | None], None] = lambda _: None
    """Raises `Busy` if the disk has no space for an upload of this size, or (None) a record."""
    lanes: Lanes | None = None
    """The threads for requests. Without them, requests use those of the backend."""
    network: PeerNetwork | None = None
    """The node's sockets to its peers, into which the development routes inject faults."""
    registered: RegisteredKeys | None = None
    """The staff keys that the operator has registered in addition to those on the ledger."""
    apps: AppConnections | None = None
    """Manages the apps that patients connect to their records. None if the node has no gateway."""
    replicas: OtherReplicas | None = None

    def __post_init__(self) -> None:
        self.started_s = self.clock()
        self.product_groups = ProductGroups(self.backend.store)

    def other_replicas(self) -> OtherReplicas | None:
        """Returns the interface to the member's other replicas, or None if it has none."""
        return self.replicas if self.replicas is not None and self.replicas.exist() else None

    def usage(self) -> Iterator[Usage]:
        """Yields the size and limit of the API's pools of requests, streams, memory and tokens."""
        callers = Producer.CALLERS
        requests = self.requests.budget.usage("HTTP requests", callers)
        yield requests._replace(share=CALLER_REQUESTS_MAX)
        streams = self.streams.budget.usage("event streams", callers)
        yield streams._replace(share=EVENT_STREAMS_CALLER_MAX)
        yield self.body_memory.budget.usage("request bodies", callers)
        yield self.response_memory.budget.usage("responses", callers)
        yield self.assertions.budget.usage("used assertions", callers)
        yield self.cosignings.usage()
        yield Usage("tokens", Producer.CALLERS, len(self.tokens), TOKENS_MAX, TOKENS_MAX)

    def base_url(self, request: web.Request) -> str:
        """Returns the base URL for links in responses: `public_url` if set, else the origin that
        the caller used if it is one of the node's, else a default. A forged Host is never echoed,
        unless `learns_origins` is set.
        """
        if self.public_url is not None:
            return self.public_url
        requested = f"{request.scheme}://{request.host}"
        if self.learns_origins and len(self.origins) < ORIGINS_MAX and _ORIGIN.fullmatch(requested):
            self.origins.add(requested)
        return requested if requested in self.origins else min(self.origins, default=requested)

    @property
    def base_urls(self) -> set[str]:
        """All base URLs that this node may use for links in its responses."""
        return self.origins if self.public_url is None else {self.public_url}

    def page_url(self, request: web.Request, page: str) -> str:
        """Returns the URL of a web app `page` such as `/#/name?`. The URL ends with `?` or `&`, so
        that the caller can append a query parameter."""
        node, app = self.base_url(request), self.web_app_url
        return f"{app}{page}node={quote(node, ':/')}&" if app else f"{node}/app{page}"

    def token_endpoint(self, request: web.Request) -> str:
        """Returns the URL at which this caller signs in, which is also the assertion's audience."""
        return self.shared_audience or self.own_audience(request)

    def own_audience(self, request: web.Request) -> str:
        """Returns an audience that no other node accepts, even at the same address."""
        return self.base_url(request) + self._token_path(self.backend.replica)

    @property
    def shared_audience(self) -> str | None:
        """The token endpoint at the public URL, which all of the member's replicas accept."""
        return None if self.public_url is None else self.public_url + TOKEN_PATH

    def audiences_of(self, replica: int) -> set[str]:
        """Returns the audiences that only `replica` accepts, at each of this node's hosts."""
        return {base + self._token_path(replica) for base in self.base_urls}

    @property
    def audiences(self) -> set[str]:
        """The audiences of the sign-in JWTs that are meant for this node or its replicas."""
        numbers = range(REPLICAS_MAX + 1) if self.other_replicas() else [self.backend.replica]
        found = set[str]().union(*map(self.audiences_of, numbers))
        return found if self.shared_audience is None else found | {self.shared_audience}

    def _token_path(self, replica: int) -> str:
        """Returns a path with part of the genesis hash and the node's name, so that a sign-in JWT
        cannot be replayed at another node with the same address."""
        name = f"{self.backend.me}.{replica}" if replica else self.backend.me
        return f"{TOKEN_PATH}/{self.backend.genesis.hash[:CHAIN_BYTES].hex()}/{name}"

    def next_block_ms(self, tip: Header) -> int:
        """Returns the earliest possible timestamp of the next block, which is always after that of
        `tip`, even if the clock is behind."""
        advanced_ms = 0 if self.time_travel is None else self.time_travel.advanced_ms
        return next_block_ms(int(self.clock() * 1_000) + advanced_ms, tip)


@dataclass(frozen=True, slots=True)
class Call:
    """A request whose caller is authorized and whose arguments are parsed."""

    api: ApiState
    request: web.Request
    caller: Caller | None
    arguments: Mapping[str, Any]
    recheck_access: Callable[[], Awaitable[None]]
    """Raises `Problem` if the caller's token or permission has ended since the request began."""
    freshness: Freshness
    """Whether the node may have lacked blocks when the request began."""

    @property
    def backend(self) -> Backend:
        return self.api.backend

    @property
    def held_response(self) -> HeldResponse:
        return self.request[RESPONSE]

    @property
    def authenticated(self) -> Caller:
        assert self.caller is not None, "this route requires no token, so it has no caller"
        return self.caller

    def next_block_ms(self, state: StateSnapshot) -> int:
        """Returns the earliest possible timestamp of the next block after the snapshot `state`."""
        return self.api.next_block_ms(state.header)

    def doubted(self, error: Exception) -> Exception:
        """Returns `error`, or one that asks for a retry if a missing block could change it."""
        return doubted(error, self.backend, self.freshness)

    def may(self, scope: Scope) -> bool:
        return self.caller is not None and self.caller.may(scope)

    @property
    def wants_msgpack(self) -> bool:
        accepted = self.request.headers.getall("Accept", [])
        return any(
            media_type.partition(";")[0].strip().lower() == MSGPACK
            for line in accepted
            for media_type in line.split(",")
        )

    def reply(self, document: object, status: int = 200) -> web.Response:
        """Serializes a response as JSON, or as MessagePack if the caller accepts it."""
        plain = to_document(document) if isinstance(document, Record) else document
        if self.wants_msgpack:
            return web.Response(
                status=status, body=msgspec.msgpack.encode(plain), content_type=MSGPACK
            )
        return web.Response(status=status, body=msgspec.json.encode(plain), content_type=JSON)
