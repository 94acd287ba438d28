"""Resources built from ledger entries: Consent, AuditEvent and Provenance.

Callers see them only if they have a care relationship with the patient. An organization also sees
its own access requests and the consents that name it. A patient's app sees neither Consents nor
AuditEvents from the ledger. Only privacy officers may search AuditEvents without naming a patient.

A record's type is confidential. A Provenance reveals that type, so reading one is logged as a read
of the record. A person sees record types only in the AuditEvents of their own reads. Searches also
find resources of these types that clients have stored as ordinary records.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace as replace_fields

from chain.exact_json import Value
from gateway.core.errors import Denied, Erased, ReadError
from gateway.fhir.audit import audit_event
from gateway.fhir.consents import consent_resource, request_resource, to_draft
from gateway.fhir.identity import (
    record_id,
    to_access,
    to_case,
    to_consent,
    to_milliseconds,
    to_provenance,
    to_record,
)
from gateway.fhir.names import Resource
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.planning import Step
from gateway.fhir.provenance import provenance as provenance_resource
from gateway.fhir.search.criteria import (
    Chain,
    Criterion,
    DateOperand,
    Filter,
    Has,
    ReferenceOperand,
)
from gateway.fhir.search.extract import Extractor
from gateway.fhir.search.index import Position, SearchItem, SearchResult
from gateway.fhir.search.parameters import ID
from gateway.fhir.search.query import Query
from gateway.index.record_index_view import View
from gateway.index.search.search import find_among
from gateway.records.decrypting import Opened
from gateway.repository import access_pages, patient_searches
from gateway.repository.access_pages import Access
from gateway.repository.context import Context
from gateway.repository.errors import ledger_only, unknown
from gateway.repository.limits import LEDGER_SCAN_MAX
from gateway.repository.resources import FoundVersion, Parties, resource_of, to_response_resource
from gateway.repository.search_results import (
    Page,
    Scope,
    index_opened,
    open_missing,
    opened_for,
    read_page,
    scope_of,
    with_linked,
)
from gateway.repository.unfetched import note_opened_older, note_unfetched, updated_since_ms
from ledger import queries
from ledger.access import patient_queries, task_queries
from ledger.access.accesses import check_may_ask
from ledger.access.care_relationships import is_grantee, may_know_of
from ledger.access.decision import EMERGENCY_PURPOSE, Decision
from ledger.ids import grantee_of, owner_of, restricted_category
from ledger.schema.consent import (
    ACCESS,
    ACCESS_REQUEST,
    CONSENT,
    DISPUTE,
    AccessEntry,
    AccessRequest,
    ConsentEntry,
    RequestEntry,
)
from ledger.schema.fields import ALWAYS, Period
from ledger.schema.record import RECORD, RecordEntry
from ledger.state import DecodedState, EntryReader, decoded

LEDGER_TYPES: Final = frozenset({"AuditEvent", "Consent", "Provenance"})
_NO_OWNER: Final = bytes(16)
_Listed = tuple[SearchResult, dict[bytes, Resource]]
"""A page of keys, and the resources that were built from the ledger, by key."""


@dataclass(frozen=True, slots=True, repr=False)
class LedgerFound:
    """One page of Consents, AuditEvents or Provenances. `denials` explain any denied access."""

    found: SearchResult
    resources: tuple[Resource, ...]
    denials: tuple[Decision, ...]


@dataclass(frozen=True, slots=True, repr=False)
class _Candidate:
    """A Consent, AuditEvent or Provenance that a search may match. `key` is its binary ID, which
    starts with the patient's pseudonym."""

    key: bytes
    resource: Resource


class _ResourceBuilder:
    """Builds Consents, AuditEvents and Provenances from ledger state, and checks who sees them."""

    def __init__(self, context: Context, state: DecodedState, view: View | None = None) -> None:
        self._state = state
        self._view = view
        self.at_ms = context.store.chain.next_block_ms()
        parties = Parties(state)
        self.party, self.member = parties.party, parties.member
        self.our_member = context.store.chain.member
        self._reader = context.requester.principal
        self._is_service = context.caller.is_service
        self._is_auditing = context.caller.is_privacy_officer
        self._known: dict[bytes, bool] = {}
        self._permissions = context.permissions(state)
        self._users = context.store.users

    def may_know_of(self, patient: bytes) -> bool:
        """Returns whether the requester may know that the ledger has data on this patient."""
        if patient not in self._known:
            self._known[patient] = may_know_of(self._state, self._reader, patient, self.at_ms)
        return self._known[patient]

    def may_list_accesses(self, patient: bytes) -> bool:
        return self._is_auditing or self.may_know_of(patient)

    def may_see_access(self, access: bytes, entry: AccessEntry) -> bool:
        """Returns whether the requester may see the access log `entry` with the ID `access`. They
        must have a care relationship with its patient, or be a privacy officer of the organization
        that made the access."""
        is_own = self._is_auditing and entry.organization == self.our_member
        is_known = is_own or self.may_know_of(owner_of(access))
        return is_known and self._without_restricted(access, entry) is not None

    def _without_restricted(self, access: bytes, entry: AccessEntry) -> AccessEntry | None:
        """Removes the restricted records that the requester may not see from the access log `entry`
        with the ID `access`. Returns None if none is left. Privacy officers see them all."""
        if self._is_auditing:
            return entry
        if entry.records:
            records = tuple(
                record for record in entry.records if not self._permissions.hides(record)
            )
            return replace_fields(entry, records=records) if records else None
        hides = partial(self._permissions.hides_category, owner_of(access))
        return (
            None
            if any(hides(content.category, content.author) for content in entry.contents)
            else entry
        )

    def may_see_consent(self, consent: bytes, entry: ConsentEntry) -> bool:
        """Returns whether the requester may see the consent `entry` with the ID `consent`. They may
        if it names them or this node's organization. A care relationship with the patient suffices
        too, unless the consent names the restricted category, which hints at sensitive records, and
        the requester is not a privacy officer."""
        patient = owner_of(consent)
        hints = restricted_category(patient) in entry.categories and not self._is_auditing
        is_named = is_grantee(consent, self._reader, self.our_member)
        return is_named or (not hints and self.may_know_of(patient))

    def may_see_request(self, request: bytes, entry: RequestEntry) -> bool:
        """Returns whether the requester may see the access request `entry` with the ID `request`:
        this organization made it, or the requester has a care relationship with its patient."""
        return entry.organization == self.our_member or self.may_know_of(owner_of(request))

    def consent(self, consent: bytes, entry: ConsentEntry) -> Resource:
        grantee, granted_by = self.party(grantee_of(consent)), self.party(entry.granted_by)
        return consent_resource(consent, entry, grantee, granted_by, self.at_ms)

    def request(self, request: bytes, entry: RequestEntry) -> Resource:
        return request_resource(request, entry, self.member(entry.organization), self.at_ms)

    def access(self, access: bytes, entry: AccessEntry) -> Resource:
        has_read = entry.actor == self._reader
        observer = self.member(entry.organization or self.our_member)
        user_name = None
        if entry.user is not None and (self._is_auditing or has_read):
            user_name = self._users.name_of(entry.actor, entry.user)
        return audit_event(
            access,
            self._without_restricted(access, entry) or entry,
            self.party(entry.actor),
            observer,
            signer=self.party(entry.signer),
            dispute=DISPUTE.get(self._state, access),
            user_name=user_name,
            type_of=self._type_of if has_read or self._is_service else lambda _: None,
        )

    def provenance(
        self, record: bytes, entry: RecordEntry, resource_type: str, receipt: bytes | None = None
    ) -> Resource:
        author = owner_of(record) if entry.organization is None else None
        party = self.party(author) if author is not None else self.member(entry.organization or "")
        actor, signer = self.party(entry.actor), self.party(entry.signer)
        return provenance_resource(record, entry, resource_type, party, actor, signer, receipt)

    def _type_of(self, record: bytes) -> str | None:
        return None if self._view is None else self._view.visible_type(record)


async def read(context: Context, resource_type: str, fhir_id: str) -> FoundVersion:
    """Returns the Consent, AuditEvent or Provenance with this id. Raises `FhirProblem` (404) if it
    is unknown or hidden, or `ReadError` if access to it is denied or cannot be confirmed."""
    if resource_type == "Provenance":
        named = to_provenance(fhir_id)
        await context.logged([] if named is None else [owner_of(named[0])])
        context.omitted.raise_if_unavailable()
        return await _read_provenance(context, fhir_id)
    if context.requester.is_app:
        raise unknown()
    if not await _is_confirmed(context, resource_type):
        raise context.store.chain.unanswered("confirm the consents")

    def fetch() -> Resource | None:
        with context.view(logged_only=False) as view:
            builder = _ResourceBuilder(context, view.state, view)
            for built in _named(builder, view.state, resource_type, fhir_id):
                return built.resource
        return None

    found = await context.in_search_thread(fetch)
    if found is None:
        raise unknown()
    return _ledger_resource(found)


async def _is_confirmed(context: Context, resource_type: str) -> bool:
    """Returns whether this node is up to date. If not, it may have missed a revoked consent, and
    must not show the ledger's Consents or AuditEvents. Always True for a privacy officer who reads
    AuditEvents, because that needs no consent."""
    if resource_type == "AuditEvent" and context.caller.is_privacy_officer:
        return True
    return await context.store.chain.is_current()


def _ids(query: Query) -> list[str]:
    return [fhir_id for name, value in query.used if name == "_id" for fhir_id in value.split(",")]


def _has_id(query: Query, fhir_id: Value) -> bool:
    return all(fhir_id in value.split(",") for name, value in query.used if name == "_id")


def _named(
    builder: _ResourceBuilder, state: EntryReader, resource_type: str, fhir_id: str
) -> Iterator[_Candidate]:
    if resource_type == "AuditEvent":
        access = to_access(fhir_id)
        logged = None if access is None else ACCESS.get(state, access)
        if access is not None and logged is not None and builder.may_see_access(access, logged):
            yield _Candidate(access, builder.access(access, logged))
        return
    consent, request = to_consent(fhir_id), to_case(fhir_id)
    if consent is not None:
        granted = CONSENT.get(state, consent)
        if granted is not None and builder.may_see_consent(consent, granted):
            yield _Candidate(consent, builder.consent(consent, granted))
    if request is not None:
        pending = ACCESS_REQUEST.get(state, request)
        if pending is not None and builder.may_see_request(request, pending):
            yield _Candidate(request, builder.request(request, pending))


def _ledger_resource(resource: Resource) -> FoundVersion:
    meta = resource["meta"]
    assert isinstance(meta, dict), "a resource built from the ledger must have meta"
    updated_ms = to_milliseconds(str(meta["lastUpdated"]))
    assert updated_ms is not None, "meta.lastUpdated must be a valid instant"
    return FoundVersion(resource, int(str(meta["versionId"])), updated_ms)


def exists(state: EntryReader, resource_type: str, fhir_id: str) -> bool:
    """Returns whether a Consent, AuditEvent or Provenance exists, ignoring permissions."""
    match resource_type:
        case "AuditEvent":
            access = to_access(fhir_id)
            return access is not None and ACCESS.get(state, access) is not None
        case "Provenance":
            named = to_provenance(fhir_id)
            entry = None if named is None else RECORD.get(state, named[0])
            return named is not None and entry is not None and named[1] <= entry.version
        case _:
            consent, request = to_consent(fhir_id), to_case(fhir_id)
            if consent is not None:
                return CONSENT.get(state, consent) is not None
            return request is not None and ACCESS_REQUEST.get(state, request) is not None


def to_access_request(context: Context, step: Step) -> AccessRequest:
    """Converts the planned write `step`, a POST of a `proposed` Consent, to an access request.
    Raises `FhirProblem` for any other write of a Consent, AuditEvent or Provenance on the ledger,
    because no consent is granted through FHIR."""
    expression, request = step.entry.resource_expression, step.entry.request
    if step.type != "Consent" or not request or request.method != "POST" or step.resource is None:
        raise ledger_only(step.entry.request_expression("method"))
    chain = context.store.chain
    if step.resource.get("status") == "active":
        raise problem(
            403,
            "consent.not_patient",
            "a consent cannot be granted through FHIR; the patient signs it with their own key",
            f"{expression}.status",
            fix="set the status to proposed to request the patient's consent",
        )
    try:
        pending = to_draft(step.resource, chain.member, context.store.time_zone)
    except FhirProblem as error:
        raise error.inside(expression) from None
    action = AccessRequest(
        chain.builder().new_case(pending.patient),
        pending.purposes,
        pending.categories,
        pending.valid_until_ms,
        None,
    )
    # The gateway signs the request, so the ledger cannot tell which clinician is asking.
    with chain.snapshot() as state:
        check_may_ask(
            state, context.requester.principal, chain.member, action, chain.next_block_ms()
        )
    return action


def requested_consent(context: Context, request: AccessRequest) -> FoundVersion:
    """Returns the `proposed` Consent that represents a committed access request. Blocking."""
    with context.store.chain.snapshot() as state:
        entry = ACCESS_REQUEST.get(state, request.request)
        assert entry is not None, "a committed access request is missing from the state"
        return _ledger_resource(_ResourceBuilder(context, state).request(request.request, entry))


async def find(context: Context, query: Query, position: Position | None) -> LedgerFound:
    """Returns a page of Consents, AuditEvents or Provenances that match `query`. `position` is
    where the previous page ended, or None for the first page."""
    _check_simple(query)
    _check_audit(context, query)
    query, tip_ms = await with_linked(context, query), context.store.chain.tip().timestamp_ms
    return await context.settled(partial(_find, context, query, position, tip_ms))


async def _find(
    context: Context, query: Query, position: Position | None, tip_ms: int
) -> LedgerFound | None:
    is_provenance = query.type == "Provenance"
    search = await _prepare(context, query, position, tip_ms)
    opened, denials = await opened_for(context, scope_of(query))
    stored = await _stored(context, query)
    found, built = await context.in_search_thread(partial(search, stored))
    if context.omitted.unconfirmed and not (built or stored or is_provenance):
        raise context.store.chain.unanswered("confirm the consents")
    records = [match[:-1] for match in found.matches if match not in built]
    if (page := await read_page(context, records, opened)) is None:
        return None
    resources = []
    for key in found.matches:
        if key in built and is_provenance:
            resources.append((await _read_provenance(context, str(built[key]["id"]))).resource)
        elif key in built:
            resources.append(built[key])
        elif key[:-1] in page:
            convert = partial(to_response_resource, context.store, page[key[:-1]])
            resources.append(await context.in_thread(convert))
    # An empty list must not suggest that the patient has no advance directive.
    return LedgerFound(found, tuple(resources), denials if query.type == "Consent" else ())


async def _prepare(
    context: Context, query: Query, position: Position | None, tip_ms: int
) -> Callable[[Sequence[SearchItem]], _Listed]:
    """Returns a blocking function that finds the page after `position`, given the stored records
    that match `query`."""
    if query.type == "Provenance":
        candidates = await _find_provenance(context, query)
    else:
        may_list = await _may_list(context, query)
        if access_pages.follows_log(query):
            return partial(_page_of_log, context, query, position, may_list=may_list)
        candidates = await _find_others(context, query) if may_list else []
    candidates = [candidate for candidate in candidates if _has_id(query, candidate.resource["id"])]
    _check_bounded(candidates)
    built = {candidate.key: candidate.resource for candidate in candidates}
    return lambda stored: (_page(candidates, stored, query, position, tip_ms), built)


def _page_of_log(
    context: Context,
    query: Query,
    position: Position | None,
    stored: Sequence[SearchItem],
    *,
    may_list: bool,
) -> _Listed:
    """Returns the page of AuditEvents after `position`, in the access log's order. Blocking."""
    built: dict[bytes, Resource] = {}

    def matching(accesses: list[Access]) -> set[bytes]:
        candidates = [_Candidate(key, builder.access(key, entry)) for key, entry in accesses]
        matches = set(_page(candidates, (), _unpaged(query), None, 0).matches)
        built.update(
            (candidate.key, candidate.resource)
            for candidate in candidates
            if candidate.key in matches
        )
        return matches

    with context.view(logged_only=False) as view:
        builder = _ResourceBuilder(context, view.state, view)
        period = access_pages.remaining(_time_of(query), query, position)
        logs = _access_logs(builder, view, query, period) if may_list else []
        return access_pages.page(logs, stored, query, position, matching), built


async def _stored(context: Context, query: Query) -> list[SearchItem]:
    """Returns the Consents, AuditEvents or Provenances that match `query` and that clients wrote as
    ordinary records. An access is logged only if the caller can see such a record.

    These results are later merged with resources built from the ledger. A zero byte is appended to
    each record id, so that the two kinds of id cannot collide.
    """

    def has_any() -> bool:
        state = decoded(context.store.chain.state)
        if patient_searches.spans_patients(context, state, query):
            note_unfetched(context, updated_since_ms(query))
        elif patient_searches.depends_on_fetched(state, query):
            note_unfetched(context)
        for patient in scope_of(query).owners:
            note_opened_older(context, patient, updated_since_ms(query))
        named = (
            criterion
            for criterion in query.criteria
            if isinstance(criterion, Filter) and criterion.parameter.compartment
        )
        wanted = Query(query.type, tuple(named), count=1, total="none")
        with context.view(logged_only=False) as view:
            return patient_searches.may_search(context, view, query) and bool(
                view.find(wanted).matches
            )

    def fetch() -> list[SearchItem]:
        with logged.view() as view:
            records = view.find(_unpaged(query)).matches
            versions = {record: RECORD.get(view.state, record) for record in records}
            _check_bounded(records)
            entries = context.store.record_index.entries(records, query.type)
        owners = _NO_OWNER, _NO_OWNER
        return [
            SearchItem(
                key + b"\0", stored.version, *owners, stored.timestamp_ms, entry, record_id(key)
            )
            for key, entry in entries.items()
            if (stored := versions[key]) is not None
        ]

    if not await context.in_search_thread(has_any):
        return []
    logged = await context.logged(await patient_searches.named(context, [query]))
    if logged.searchable is None:
        await context.confirm_consents()
    return await context.in_search_thread(fetch)


def _unpaged(query: Query) -> Query:
    return Query(query.type, query.criteria, count=LEDGER_SCAN_MAX + 1, total="none")


async def _may_list(context: Context, query: Query) -> bool:
    """Returns whether a search may show the ledger's Consents or AuditEvents. If this node may be
    out of date, returns False and adds a warning. An error would also hide the Consents that
    clients stored as ordinary records, such as advance directives."""
    if context.requester.is_app:
        return False
    if (query.type, context.requester.purpose) == ("Consent", EMERGENCY_PURPOSE):
        if not await context.store.chain.confirm_current():
            context.omitted.undecided = True
            return False
    elif not await _is_confirmed(context, query.type):
        context.omitted.unconfirmed = True
        return False
    return True


async def _find_others(context: Context, query: Query) -> list[_Candidate]:
    """Returns the Consents or AuditEvents built from the ledger that `query` may match."""

    def fetch() -> list[_Candidate]:
        with context.view(logged_only=False) as view:
            if query.type == "Consent":
                patient_searches.check_names_patient(context, view, query)
            builder = _ResourceBuilder(context, view.state, view)
            return list(islice(_candidates(builder, view, query), LEDGER_SCAN_MAX + 1))

    return await context.in_search_thread(fetch)


def _check_simple(query: Query) -> None:
    """Raises `FhirProblem` (400) for a chain, `_has`, `_revinclude` or `_include:iterate`, which
    Consent, AuditEvent and Provenance searches do not support."""
    text = "only _include without :iterate is supported for this type"
    if any(include.iterate for include in query.includes):
        raise _unsupported(text, "_include:iterate")
    if query.revincludes:
        raise _unsupported(text, "_revinclude")
    for criterion in query.criteria:
        if isinstance(criterion, Chain | Has):
            text = "chained and reverse chained parameters are not supported for this type"
            raise _unsupported(text, criterion.parameter.name)


def _unsupported(text: str, parameter: str) -> FhirProblem:
    return problem(400, "search.unsupported", text, f"http.{parameter}", code="not-supported")


def _check_bounded(candidates: Sequence[object]) -> None:
    if len(candidates) > LEDGER_SCAN_MAX:
        raise problem(
            403,
            "search.too_many",
            f"the search would examine more than {LEDGER_SCAN_MAX} resources",
            "http.patient",
            code="too-costly",
            fix="name a patient, or a target for Provenance; for AuditEvent, name a shorter date "
            "range, or sort by date and do not ask for a total",
        )


def _candidates(builder: _ResourceBuilder, view: View, query: Query) -> Iterator[_Candidate]:
    if ids := _ids(query):
        for fhir_id in dict.fromkeys(ids):
            yield from _named(builder, view.state, query.type, fhir_id)
        return
    if query.type == "AuditEvent":
        for log in _access_logs(builder, view, query, _time_of(query)):
            yield from (_Candidate(key, builder.access(key, entry)) for key, entry in log)
        return
    for owner in scope_of(query).owners or (b"",):
        yield from _consents(builder, view, owner)


def _access_logs(
    builder: _ResourceBuilder, view: View, query: Query, period: Period
) -> list[Iterator[Access]]:
    """Returns the accesses in `period` that the requester may see, in the query's order: one list
    for each patient that it names, or else the list of this organization's staff. Hidden accesses
    do not count toward any limit, so they can neither cut a list short nor be revealed by it."""
    period = Period(period.start_ms, min(period.end_ms, builder.at_ms))
    newest_first = access_pages.is_newest_first(query)
    read = patient_queries.newest_accesses_of if newest_first else patient_queries.accesses_of

    def accesses(owner: bytes) -> Iterator[Access]:
        limit, after = query.count + 1, b""
        while found := read(view.state, owner, limit, after, period):
            yield from (access for access in found if builder.may_see_access(*access))
            limit, after = min(2 * limit, LEDGER_SCAN_MAX), found[-1][0]

    if owners := scope_of(query).owners:
        return [accesses(owner) for owner in owners if builder.may_list_accesses(owner)]
    member = builder.our_member
    return [task_queries.all_staff_accesses(view.state, member, period, newest_first=newest_first)]


def _consents(builder: _ResourceBuilder, view: View, owner: bytes) -> Iterator[_Candidate]:
    """Yields a Consent for each consent and access request of the patient `owner` that the
    requester may see. An empty `owner` means all patients. `view` supplies the ledger state."""
    for key, raw in view.state.scan(CONSENT.prefix + owner):
        consent, granted = key.removeprefix(CONSENT.prefix), CONSENT.decode(raw)
        if builder.may_see_consent(consent, granted):
            yield _Candidate(consent, builder.consent(consent, granted))
    for key, raw in view.state.scan(ACCESS_REQUEST.prefix + owner):
        request, pending = key.removeprefix(ACCESS_REQUEST.prefix), ACCESS_REQUEST.decode(raw)
        if builder.may_see_request(request, pending):
            yield _Candidate(request, builder.request(request, pending))


def _check_audit(context: Context, query: Query) -> None:
    """Raises `FhirProblem` if anyone but a privacy officer searches all patients' AuditEvents."""
    named = scope_of(query).owners or any(name == "_id" for name, _ in query.used)
    if query.type != "AuditEvent" or named or context.caller.is_privacy_officer:
        return
    raise problem(
        403,
        "search.no_patient",
        "only a privacy officer may search accesses across all patients",
        "http.patient",
        code="required",
        fix="add the patient parameter",
    )


def _time_of(query: Query) -> Period:
    """Returns the half-open range of `AuditEvent.recorded` (UTC ms) that the query can match."""
    from_ms, until_ms = ALWAYS.start_ms, ALWAYS.end_ms
    for criterion in query.criteria:
        if (
            not isinstance(criterion, Filter)
            or criterion.parameter.name != "date"
            or len(criterion.operands) > 1
        ):
            continue
        for operand in criterion.operands:
            assert isinstance(operand, DateOperand), "a date parameter must have date operands"
            if operand.prefix in {"eq", "ap", "ge", "gt", "sa"}:
                from_ms = max(from_ms, operand.range.low)
            if operand.prefix in {"eq", "ap", "le", "lt", "eb"}:
                until_ms = min(until_ms, operand.range.high)
    return Period(from_ms, max(0, until_ms))


def _page(
    candidates: Sequence[_Candidate],
    stored: Sequence[SearchItem],
    query: Query,
    position: Position | None,
    tip_ms: int,
) -> SearchResult:
    """Returns the sorted page of search results after `position`, from two sources: those of the
    ledger's `candidates` that match `query`, and the `stored` records, which are known to match. A
    new search covers versions up to `tip_ms`, the latest block time."""
    # Ids were already matched. Unlike tokens in the index, they are case-sensitive.
    rest = tuple(criterion for criterion in query.criteria if not _is_id(criterion))
    query = replace(query, criteria=rest)
    listings, extractor = [], Extractor()
    for candidate in candidates:
        built = _ledger_resource(candidate.resource)
        listings.append(
            SearchItem(
                candidate.key,
                built.version,
                _NO_OWNER,
                _NO_OWNER,
                built.updated_ms,
                extractor.entry(candidate.resource),
                str(candidate.resource["id"]),
            )
        )
    if stored:
        matches = set(find_among(listings, _unpaged(query), None).matches)
        listings = [*stored, *(listing for listing in listings if listing.record in matches)]
        query = replace(query, criteria=())
    return find_among(listings, query, position, tip_ms)


def _is_id(criterion: Criterion) -> bool:
    return isinstance(criterion, Filter) and criterion.parameter is ID and not criterion.modifier


async def _read_provenance(context: Context, fhir_id: str) -> FoundVersion:
    named = to_provenance(fhir_id)
    if named is None:
        raise unknown()
    record, version = named
    state = context.store.chain.state
    entry = await context.in_thread(lambda: queries.record_version(state, record, version))
    if entry is None:
        raise unknown()
    resource_type = await _type_for(context, record)
    receipt = await context.store.chain.receipt(entry.transaction)
    built_resource = await context.in_thread(
        lambda: _build(
            context, lambda builder: builder.provenance(record, entry, resource_type, receipt)
        )
    )
    return _ledger_resource(built_resource)


async def _type_for(context: Context, record: bytes) -> str:
    """Returns a record's resource type. If the record is not indexed, decrypts it and logs the
    access. Raises a `ReadError`, such as `Denied`, if the caller cannot read it."""
    decision = await context.store.reader.decision(context.requester, record)
    if decision is not None and not decision.permit:
        raise Erased if decision.why == "scope.erased" else Denied(decision)
    record_index = context.store.record_index
    known = await context.in_thread(lambda: record_index.type_of(record))
    if known is not None:
        return known
    await index_opened(context, await context.store.reader.open(context.requester, [record]))
    found = await context.in_thread(lambda: record_index.type_of(record))
    if found is None:
        raise unknown()
    return found


def _build(context: Context, work: Callable[[_ResourceBuilder], Resource]) -> Resource:
    with context.store.chain.snapshot() as state:
        return work(_ResourceBuilder(context, state))


async def _find_provenance(context: Context, query: Query) -> list[_Candidate]:
    records = await _targets(context, query)
    context = await context.logged({*map(owner_of, records)})
    return await context.in_search_thread(lambda: _provenances(context, records))


async def _targets(context: Context, query: Query) -> list[bytes]:
    """Returns the ids of the records whose Provenance the query asks for. Raises `FhirProblem` if
    the query has no `target`, `patient` or `_id` parameter."""
    named = [found[0] for found in map(to_provenance, _ids(query)) if found is not None]
    for criterion in query.criteria:
        if isinstance(criterion, Filter) and criterion.parameter.name == "target":
            for operand in criterion.operands:
                if isinstance(operand, ReferenceOperand):
                    record = to_record(operand.name)
                    if record is not None:
                        named.append(record)
    owners = scope_of(query).owners
    if not owners and not any(
        isinstance(criterion, Filter) and criterion.parameter.name in {"_id", "target"}
        for criterion in query.criteria
    ):
        raise problem(
            400,
            "search.no_target",
            "a Provenance search must say which resources it is about",
            "http.target",
            code="required",
            fix="add the target, patient or _id parameter",
        )
    await opened_for(context, Scope((), tuple(dict.fromkeys(named))))
    for owner in owners:
        try:
            await open_missing(context, owner)
        except ReadError:
            continue
        named += await context.in_search_thread(partial(_visible_records, context, owner))
    return list(dict.fromkeys(named))


def _visible_records(context: Context, owner: bytes) -> tuple[bytes, ...]:
    with context.view(logged_only=False) as view:
        return view.everything(owner, None, ())


def _provenances(context: Context, records: Sequence[bytes]) -> list[_Candidate]:
    """Returns a Provenance for each version of those `records` that are indexed and visible.
    Transaction receipts are added later, only to the Provenances on the returned page."""
    found: list[_Candidate] = []
    with context.view() as view:
        builder = _ResourceBuilder(context, view.state, view)
        for record in records:
            resource_type = view.visible_type(record)
            if resource_type is None:
                continue
            for entry in queries.record_versions(view.state, record, LEDGER_SCAN_MAX + 1):
                key = record + entry.version.to_bytes(4, "big")
                built_resource = builder.provenance(record, entry, resource_type)
                found.append(_Candidate(key, built_resource))
    return found


async def provenance_of(context: Context, query: Query, page: Page) -> list[Resource]:
    """Returns a Provenance for each result on `page`, if `_revinclude` asks for them."""
    wanted = any(include.source == "Provenance" for include in query.revincludes)
    if not wanted or not context.caller.may("r", "Provenance"):
        return []
    types = await context.in_thread(lambda: context.store.record_index.known(page.found.included))
    shown = (
        *page.found.matches,
        *(record for record in types if types[record].type != "Provenance"),
    )
    return [await _provenance_with_receipt(context, page.opened[record]) for record in shown]


async def _provenance_with_receipt(context: Context, opened: Opened) -> Resource:
    receipt = await context.store.chain.receipt(opened.entry.transaction)

    def make(builder: _ResourceBuilder) -> Resource:
        resource_type = str(resource_of(opened)["resourceType"])
        return builder.provenance(opened.record, opened.entry, resource_type, receipt)

    return await context.in_thread(lambda: _build(context, make))
