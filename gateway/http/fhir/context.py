"""The context of a FHIR request, and helpers for building responses."""

import gzip
import hmac
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from email.utils import formatdate
from functools import partial
from typing import Final, Protocol, TypeVar

from aiohttp import web

from client.crypto.sealing import Random, seeded
from client.fhir_json import Value, canonical, parse
from client.wire import IDEMPOTENCY_HEADER
from gateway.core.errors import ReadError, TooLarge, Unavailable, Unreadable
from gateway.fhir.bundles import Entry
from gateway.fhir.identity import etag
from gateway.fhir.names import source_of
from gateway.fhir.outcome import Issue, problem
from gateway.fhir.search.query import decode_pairs
from gateway.gateway import Gateway
from gateway.http.app_keys import gateway_of
from gateway.http.fhir.negotiation import (
    CONTENT_TYPE,
    JSON_TYPES,
    Prefer,
    accepts_gzip,
    check_format,
    prefer_of,
    purpose_of,
)
from gateway.index.record_index_view import View
from gateway.records.permissions import Permissions, Requester
from gateway.records.permitted_periods import GroupKey
from gateway.records.reading import Opened
from gateway.repository import errors
from gateway.repository.limits import DOCUMENT_BYTES_MAX, GZIP_BYTES_MIN, SEARCH_FORM_BYTES_MAX
from ledger.access.decision import APP_PURPOSE, EMERGENCY_PURPOSE
from ledger.access.task_queries import joined_from
from ledger.identity.persons import join_of, same_person
from ledger.schema.fields import RESEARCH
from ledger.state import StateReader
from node.api.server.bodies import read_bounded, read_pairs
from node.api.server.calls import Call
from node.backend import Busy

T = TypeVar("T")
BASE: Final = "/fhir/R4"
Resource = dict[str, Value]


class OmittedRecords:
    """Collects the reasons why a search result may be incomplete, to report them as warnings.

    It lists the records that could not be read, for example because they are corrupt or their
    author's node is down. It also has these flags:

    - `undecided`: some consents have not been evaluated yet.
    - `unconfirmed`: the node may have missed the revocation of a consent.
    - `unopened`: the patient may have records that this gateway has not indexed.
    - `joined`: the search names a pseudonym whose records a join moves to another pseudonym.
    - `unmoved`: the search names a join's destination, and some records have not arrived yet.
    - `changed`: earlier pages of the result are out of date.
    """

    def __init__(self) -> None:
        self.undecided = False
        self.unconfirmed = False
        self.unopened = False
        self.joined = False
        self.unmoved = False
        self.changed = False
        self._errors: dict[bytes, ReadError] = {}

    def __contains__(self, record: bytes) -> bool:
        return record in self._errors

    def keep_opened(
        self, outcomes: Iterable[tuple[bytes, Opened | ReadError]]
    ) -> dict[bytes, Opened]:
        """Returns the decrypted records among `outcomes`, which are (record ID, read result) pairs.
        Remembers the unavailable, corrupt or oversized ones, to warn about them."""
        opened = {}
        for record, outcome in outcomes:
            self._errors.pop(record, None)
            if isinstance(outcome, Opened):
                opened[record] = outcome
            elif isinstance(outcome, Unavailable | Unreadable | TooLarge):
                self._errors[record] = outcome
        return opened

    def raise_if_unavailable(self) -> None:
        """Raises `Unavailable` if an omitted record is only temporarily unavailable."""
        for error in self._errors.values():
            if isinstance(error, Unavailable):
                raise error

    def warnings(self) -> Iterator[Issue]:
        """Yields one warning for each reason why records were omitted."""
        if self.undecided:
            text = (
                "some patients' records were not searched because their consents are not "
                "evaluated yet"
            )
            fix = "search again; if this persists, read by id and contact the operator"
            yield _incomplete(text, fix, "http.request")
        if self.unconfirmed:
            text = "records that need a consent were not searched because there is no quorum"
            fix = "search again later; if this persists, contact the operator"
            yield _incomplete(text, fix, "http.request")
        if self.unopened:
            text = "no known patient has these details, or some records were not searched"
            fix = "find the Patient first, then search by their id"
            yield _incomplete(text, fix, "http.query")
        if self.joined:
            text = "this patient was joined to the id on their card, and records have moved there"
            fix = "search by the id on the card, or by the patient's number once the move is done"
            yield _incomplete(text, fix, "http.query")
        if self.unmoved:
            text = "an earlier id of this patient has records that have not moved to this one"
            fix = "search again later; if this persists, ask the hospital that proposed the join"
            yield _incomplete(text, fix, "http.query")
        if self.changed:
            text = "the results changed while they were read, so these pages may lack a resource"
            fix = "start again from the first page"
            yield _incomplete(text, fix, "http._page")
        causes = Counter(errors.to_problem(each).issues[0] for each in self._errors.values())
        for cause, count in causes.items():
            text = f"at least {count} record(s) omitted: {cause.text}"
            yield Issue(
                "incomplete", "search.incomplete", text, ("http.request",), cause.fix, "warning"
            )


class Caller(Protocol):
    """The context that a write to the ledger needs, from a FHIR request or an HL7 v2 message."""

    @property
    def gateway(self) -> Gateway: ...
    @property
    def requester(self) -> Requester: ...
    @property
    def base(self) -> str: ...
    @property
    def headers(self) -> Mapping[str, str]: ...
    @property
    def prefer(self) -> Prefer: ...
    @property
    def is_service(self) -> bool: ...
    def may(self, permissions: str, resource_type: str) -> bool: ...
    def permissions(self, state: StateReader) -> Permissions: ...
    def random_for(self, entry: Entry, owner: bytes = b"") -> Random: ...
    async def in_thread(self, work: Callable[[], T]) -> T: ...
    async def read(
        self, versions: Sequence[tuple[bytes, int | None]]
    ) -> Sequence[Opened | ReadError]: ...


@dataclass(frozen=True, slots=True)
class RequestContext:
    """A FHIR request with validated headers. `requester` is the caller and their purpose of use. If
    `entry` is set, the query and body come from that bundle entry.

    `searchable` lists the records that this request may search, grouped by patient, category and
    author. For a human caller, it is empty until an access has been logged. For a service, it
    starts as None, which means everything that the service may read.
    """

    call: Call
    gateway: Gateway
    requester: Requester
    prefer: Prefer
    searchable: frozenset[GroupKey] | None
    omitted: OmittedRecords = field(default_factory=OmittedRecords)
    entry: Entry | None = None
    is_urgent: bool = False
    """True if this request's searches decide a conditional write. They get their own queue, so that
    they do not wait behind the caller's ordinary searches."""

    @property
    def request(self) -> web.Request:
        return self.call.request

    @property
    def base(self) -> str:
        return base_of(self.call)

    @property
    def headers(self) -> Mapping[str, str]:
        return self.request.headers

    @property
    def is_service(self) -> bool:
        return self.call.authenticated.kind == "service"

    @property
    def source(self) -> str:
        """The URI of this organization, which responses show as `meta.source` of a write."""
        return source_of(self.gateway.chain.member, self.requester.principal)

    @property
    def path(self) -> str:
        """The URL path relative to the FHIR base."""
        entry_request = None if self.entry is None else self.entry.request
        return (
            self.request.path.removeprefix(BASE).rstrip("/")
            if entry_request is None
            else entry_request.path
        )

    @property
    def query(self) -> list[tuple[str, str]]:
        """The query parameters in order, excluding `_format` and `_pretty`."""
        entry_request = None if self.entry is None else self.entry.request
        pairs = (
            self.request.query.items()
            if entry_request is None
            else decode_pairs(entry_request.query or "")
        )
        return [pair for pair in pairs if pair[0] not in {"_format", "_pretty"}]

    @property
    def has_body(self) -> bool:
        return self.request.body_exists if self.entry is None else self.entry.resource is not None

    def for_entry(self, entry: Entry, arguments: Mapping[str, str]) -> "RequestContext":
        """Returns the context for a bundle entry whose URL has the path parameters `arguments`."""
        return replace(self.fresh(), call=replace(self.call, arguments=arguments), entry=entry)

    def fresh(self) -> "RequestContext":
        """Returns a copy of this context that has not yet noted any unreadable records (`omitted`),
        so that one batch entry's warnings do not appear in another's."""
        return replace(self, omitted=OmittedRecords())

    async def in_thread(self, work: Callable[[], T]) -> T:
        return await self.gateway.chain.in_thread(work)

    async def in_search_thread(self, work: Callable[[], T]) -> T:
        """Runs a search in a worker thread. Each caller may use only a few threads at a time."""
        executor, caller = self.gateway.search_executor, self.requester.principal
        if self.is_urgent:
            return await executor.run(b"conditions " + caller, work, share=1)
        return await executor.run(caller, work)

    async def read(
        self, versions: Sequence[tuple[bytes, int | None]]
    ) -> Sequence[Opened | ReadError]:
        """Authorizes, logs and decrypts each (record id, version number) in `versions`. A version
        number of None means the latest."""
        return await self.gateway.reader.versions(self.requester, versions)

    async def pseudonyms(self, patients: Collection[bytes]) -> tuple[bytes, ...]:
        """Returns the pseudonyms in `patients`, plus all those that were merged with them. If a
        join moves their records away, or has yet to bring some in, the response gets a warning.
        Call this before fetching the records, or a join that finishes in between would go
        unnoticed."""
        if self.requester.is_app and not all(map(self.requester.may_ask_about, patients)):
            return tuple(patients)  # Even a warning would reveal something about another patient.

        def fetch() -> tuple[bytes, ...]:
            inventory = self.gateway.record_index.inventory
            with self.gateway.chain.snapshot() as state:
                ids = tuple(dict.fromkeys(one for it in patients for one in same_person(state, it)))
                self.omitted.joined |= any(join_of(state, it) for it in ids)
                earlier = {one for it in ids for one in joined_from(state, it)}
                self.omitted.unmoved |= any(inventory.has_records(state, it) for it in earlier)
            return ids

        return await self.in_thread(fetch) if patients else ()

    async def logged(self, patients: Collection[bytes]) -> "RequestContext":
        """Logs an access to the records of `patients`, and returns a context that can search them.
        Records whose access cannot be logged stay hidden and cause a warning in the response."""
        if not patients:
            return self
        ids = await self.pseudonyms(patients)
        groups, failed = await self.gateway.reader.log_search(
            self.requester, sorted(ids), self.gateway.record_index.inventory.covering
        )
        self.omitted.keep_opened(failed.items())
        return self if self.searchable is None and not failed else replace(self, searchable=groups)

    async def confirm_consents(self) -> None:
        """Checks that this node is up to date, before a search that logs no access. Logging one
        would make the ledger check the current consents. Without that check, a node that is behind
        could miss a revocation, so the search then omits all records that need a consent."""
        # Break-glass access must work without a quorum.
        if self.requester.purpose != EMERGENCY_PURPOSE and not self.omitted.unconfirmed:
            self.omitted.unconfirmed = not await self.call.is_current()

    def missing(self, owner: bytes) -> tuple[bytes, ...]:
        """Returns the IDs of the records of `owner` that the caller may read and whose current
        version is not indexed. Raises `Unknown` if `owner` does not exist, `Erased` if they were
        erased, and `Denied` if the caller may read none of their records. Blocking."""
        with self.gateway.reader.permissions_for(self.requester) as permissions:
            return self.gateway.record_index.inventory.missing(permissions, owner)

    @contextmanager
    def view(self, *, logged_only: bool = True) -> Iterator[View]:
        """Opens the part of the record index that the caller may search. With `logged_only`, it is
        limited to `searchable`, the records for which this request has logged an access, unless
        that is None (only for a service). If the index does not reflect all consents yet, the
        response will include a warning. Blocking."""
        only = self.searchable if logged_only else None
        with self.gateway.record_index.view(self.requester, only) as view:
            self.omitted.undecided |= view.row_filter.incomplete
            # Research and apps need a consent even for this organization's own records.
            needs_consent = self.requester.purpose == RESEARCH or self.requester.is_app
            own = b"" if needs_consent else self.gateway.chain.owner
            yield view.written_by(own, with_public=True) if self.omitted.unconfirmed else view

    def random_for(self, entry: Entry, owner: bytes = b"") -> Random:
        """Returns the random number generator for the ids of what the bundle `entry` creates for
        the patient or organization `owner`. With an idempotency key, a retried request gets the
        same ids, so the ledger rejects the duplicates."""
        key = self.request.headers.get(IDEMPOTENCY_HEADER)
        if not key:
            return self.gateway.chain.random
        parts = (self.requester.principal.hex(), key, str(entry.index), owner.hex())
        named = ascii(parts).encode() + canonical(entry.resource)
        return seeded(hmac.digest(self.gateway.vault.derive_for_ids(b"repeats"), named, "sha256"))

    def may_read(self, record: bytes) -> bool:
        """Returns whether the caller is permitted to read the existing `record`. Blocking."""
        with self.gateway.reader.permissions_for(self.requester) as permissions:
            if permissions.hides(record):
                return False
            decision = permissions.decision(record)
        return decision is None or decision.permit

    def permissions(self, state: StateReader) -> Permissions:
        chain = self.gateway.chain
        return Permissions(state, self.requester, chain.member, chain.next_block_ms())

    @property
    def warning_header(self) -> dict[str, str]:
        """For break-glass access, the HTTP header warning that only part of the patient's records
        is visible. Unlike a Bundle, a single resource has no place for a warning."""
        is_emergency = self.requester.purpose == EMERGENCY_PURPOSE
        return {"Medlock-Warning": "search.emergency"} if is_emergency else {}

    def warnings(self) -> Iterator[Issue]:
        """Yields warnings that a list of results may be incomplete. Break-glass access always gets
        one, because warning only when records are hidden would reveal that they exist."""
        if self.requester.purpose == EMERGENCY_PURPOSE:
            text = "only part of the record was searched, so there may be more than these results"
            fix = "ask the patient, a relative or the patient's hospital"
            yield Issue("incomplete", "search.emergency", text, ("http.request",), fix, "warning")
        yield from self.omitted.warnings()

    def may(self, permissions: str, resource_type: str) -> bool:
        """Returns whether the scopes grant `permissions`, such as `rs`, on `resource_type`."""
        return self.call.authenticated.has_fhir_scope(permissions, resource_type)

    def require(self, permissions: str, resource_type: str, expression: str) -> None:
        """Raises `FhirProblem` (403) at the error location `expression` unless the caller's scopes
        grant `permissions`, such as `rs`, on `resource_type`."""
        if not self.may(permissions, resource_type):
            level = "patient" if self.requester.is_app else "system"
            raise problem(
                403,
                "auth.scope",
                "the token's scopes do not allow this request",
                expression,
                fix=f"request the scope {level}/{resource_type}.{permissions}",
            )

    async def body(self, media_types: tuple[str, ...] = JSON_TYPES) -> Value:
        """Returns the JSON body, with its values exactly as the client wrote them. Its
        `Content-Type` must be one of `media_types`."""
        if self.entry is not None:
            return self.entry.resource
        raw = await read_bounded(self.request, media_types, DOCUMENT_BYTES_MAX)
        return await self.in_thread(lambda: parse(raw))

    async def resource(self, *types: str) -> Resource:
        """Returns the resource in the request body. Raises `FhirProblem` (400) unless it has one of
        the resource types passed as arguments."""
        value = await self.body()
        if not isinstance(value, dict):
            raise problem(400, "fhir.not_a_resource", "expected a FHIR resource", "http.body")
        if value.get("resourceType") not in types:
            raise problem(
                400,
                "fhir.wrong_type",
                "the resource type does not match the URL",
                "http.body.resourceType",
                code="structure",
                fix=f"send {' or '.join(types)}",
            )
        return value

    async def form(self) -> list[tuple[str, str]]:
        """Returns the URL's parameters followed by those of a posted form (FHIR R4 §3.1.0.8.1)."""
        if not self.has_body:
            return self.query
        if self.entry is not None:
            text = "a search in a bundle must have its parameters in the URL"
            raise problem(400, "bundle.resource", text, self.entry.resource_expression)
        fields = await read_pairs(self.request, SEARCH_FORM_BYTES_MAX)
        return self.query + [pair for pair in fields if pair[0] not in {"_format", "_pretty"}]


def base_of(call: Call) -> str:
    """Returns the FHIR base URL for the response to the API request `call`. Its host is always one
    of this node's own host names."""
    return f"{call.api.base_url(call.request)}{BASE}"


def as_handler(
    work: Callable[[RequestContext], Awaitable[web.StreamResponse | Resource]],
    check: Callable[[web.Request], None] = check_format,
) -> Callable[[Call], Awaitable[web.StreamResponse]]:
    """Wraps `work` in a route handler that first validates the response format (with `check`) and
    the purpose of use, and compresses responses that are not streamed."""

    async def respond(call: Call) -> web.StreamResponse:
        check(call.request)
        caller = call.authenticated
        purpose = purpose_of(call.request) if caller.consent is None else APP_PURPOSE
        if caller.consent is not None:
            # The ledger checks only the app's consents, so its approval must be checked here.
            if not await call.is_current():
                cause = "this node cannot reach enough validators to confirm the app's connection"
                raise Busy("quorum.out_of_reach", cause)
            await call.recheck_access()
        requester = Requester(caller.principal, purpose, caller.consent)
        searchable = None if call.authenticated.kind == "service" else frozenset[GroupKey]()
        prefer = prefer_of(call.request)
        context = RequestContext(call, gateway_of(call), requester, prefer, searchable)
        result = await work(context)
        response = (
            raw_response(await context.in_thread(partial(canonical, result)))
            if isinstance(result, dict)
            else result
        )
        if not response.prepared:
            response.headers.update(context.warning_header)
        if isinstance(response, web.Response) and isinstance(body := response.body, bytes):
            response.headers["Vary"] = "Accept-Encoding"
            if len(body) >= GZIP_BYTES_MIN and accepts_gzip(call.request):
                response.body = await context.in_thread(lambda: compressed(body))
                response.headers["Content-Encoding"] = "gzip"
        return response

    return respond


def compressed(body: bytes) -> bytes:
    """Compresses `body` with gzip at a fast level. Call this from a worker thread."""
    return gzip.compress(body, compresslevel=3, mtime=0)


def resource_response(
    resource: Resource, status: int = 200, headers: Mapping[str, str] | None = None
) -> web.Response:
    return raw_response(canonical(resource), status, headers)


def raw_response(
    body: bytes, status: int = 200, headers: Mapping[str, str] | None = None
) -> web.Response:
    """Returns a FHIR response whose body is already serialized."""
    return web.Response(
        status=status, body=body, headers={**(headers or {}), "Content-Type": CONTENT_TYPE}
    )


def version_headers(version: int, at_ms: int) -> dict[str, str]:
    """Returns the `ETag` and `Last-Modified` headers for a version committed at `at_ms`."""
    return {"ETag": etag(version), "Last-Modified": http_date(at_ms)}


def http_date(at_ms: int) -> str:
    return formatdate(at_ms / 1_000, usegmt=True)


def _incomplete(text: str, fix: str, place: str) -> Issue:
    return Issue("incomplete", "search.incomplete", text, (place,), fix, "warning")
