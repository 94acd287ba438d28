"""Serves `Patient/$summary`: selects a patient's records, and authorizes and logs their reads."""

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Final, NamedTuple
from uuid import UUID

from gateway.fhir.identity import record_id, to_record
from gateway.fhir.names import PRINCIPAL, Resource
from gateway.fhir.outcome import problem
from gateway.fhir.ownership import SHAREABLE_TYPES
from gateway.fhir.references import references, relative
from gateway.fhir.search.query import decode_pairs
from gateway.records.decrypting import Opened
from gateway.repository.client_ids import parse_search
from gateway.repository.context import Context
from gateway.repository.errors import unknown
from gateway.repository.everything import open_patient, patient_of
from gateway.repository.resources import Parties, resource_of
from gateway.repository.search_results import Scope, find, opened_for, read_page
from gateway.repository.summary.document import DOCUMENTS, PROFILES, SECTIONS, Section, Summary
from gateway.repository.summary.scope import searched_scope
from gateway.repository.summary.selection import candidates, in_report_order, ranked
from ledger import queries
from ledger.identity.links import person_of
from ledger.identity.persons import survivor
from ledger.ids import owner_of, restricted_category
from ledger.state import decoded

MATCHES_MAX: Final = 200
"""The maximum number of current resources, and of past ones, that one search adds to a section."""
CANDIDATES_MAX: Final = 1_000
"""The maximum number of one search's matches that are decrypted to choose from."""
SCANNED_MAX: Final = 50_000
"""The maximum number of one search's matches whose codes are looked up in the index."""
DOCUMENTS_MAX: Final = 20
"""How many of the latest documents a summary lists."""
SUPPORTING_MAX: Final = 1_000
"""The maximum number of referenced Medications, Devices and the like that a summary includes."""
_WITH_FILES: Final = ("DiagnosticReport", "DocumentReference")
_Selection = dict[Section, tuple[list[bytes], list[str]]]


class _Found(NamedTuple):
    """One search's candidates, as a map from record ID to code. `is_cut` says that it has more."""

    kind: str
    codes: dict[bytes, Hashable]
    is_cut: bool


_Searched = dict[Section, tuple[list[_Found], list[str]]]
type _Parse = Callable[[Opened], Resource]


async def summary(context: Context, fhir_id: str | None, values: Mapping[str, str]) -> Resource:
    """Returns the summary of the Patient `fhir_id`, or of the one whom the `identifier` among the
    operation's parameters, `values`, names."""
    owner = await _patient(context, fhir_id, values)
    return await context.settled(partial(_summary, context, owner))


async def _summary(context: Context, owner: bytes) -> Resource | None:
    opened = await open_patient(context, owner, MATCHES_MAX)
    persons, logged = await context.pseudonyms([owner]), await context.logged([owner])
    patients, searched = await context.in_search_thread(partial(_search, logged, persons))
    searches = [search for found, _ in searched.values() for search in found]
    # Some types can embed large files, which must not use up the read's size limit first.
    searches.sort(key=lambda search: search.kind in _WITH_FILES)
    records = [*patients, *(record for search in searches for record in search.codes)]
    read = await read_page(context, records, opened, is_continued=True)
    if read is None:
        return None
    parse = cache(resource_of)  # Three steps need each resource.
    selected = await context.in_thread(partial(_select, context, searched, read, parse))
    records = [*patients, *(record for found, _ in selected.values() for record in found)]
    entries = {record: read[record] for record in records if record in read}
    if not entries:
        context.omitted.raise_if_unavailable()
    named = await context.in_thread(partial(_referenced, context, persons, entries, parse))
    # A medication has no name without its Medication, which may not be indexed yet.
    shared = tuple(record for record in named if owner_of(record) not in persons)
    await opened_for(context, Scope((), shared))
    wanted = await context.in_search_thread(partial(_supporting, logged, named))
    more = await read_page(context, wanted, read, is_continued=True)
    if more is None:
        return None
    entries |= {record: more[record] for record in wanted if record in more}
    subjects = [entries.pop(record) for record in patients if record in entries]
    work = partial(_document, logged, persons, subjects, entries, selected, parse)
    return await context.in_search_thread(work)


async def _patient(context: Context, fhir_id: str | None, values: Mapping[str, str]) -> bytes:
    if values.get("profile", PROFILES[0]).partition("|")[0] not in PROFILES:
        text = "only the IPS profile is supported"
        raise problem(400, "fhir.profile", text, "http.profile", code="not-supported")
    if fhir_id is not None:
        return await patient_of(context, fhir_id)
    number = values.get("identifier", "")
    if not all(number.partition("|")):
        text = "expected the identifier parameter, as system|value"
        raise problem(400, "fhir.wrong_parameter", text, "http.identifier", code="required")
    query = await context.in_thread(
        partial(parse_search, context, "Patient", [("identifier", number)])
    )
    found = (await find(context, query, None)).found
    state = decoded(context.store.chain.state)
    owners = await context.in_thread(
        lambda: {person_of(state, owner_of(record)).ids[0] for record in found.matches}
    )
    if not owners:
        raise unknown("http.identifier")
    if len(owners) > 1 or found.next is not None:
        text, fix = "several patients have this identifier", "name the patient by id"
        raise problem(412, "condition.several", text, "http.identifier", fix=fix)
    return owners.pop()


def _search(context: Context, persons: Sequence[bytes]) -> tuple[list[bytes], _Searched]:
    """Searches the records of one person, whose pseudonyms are `persons`. Returns the ids of their
    Patient records, and a map from each summary section to (candidates, notices of omissions)."""
    named = ("patient", ",".join(f"Patient/{patient.hex()}" for patient in persons))
    searched: _Searched = {section: ([], []) for section in SECTIONS}
    results = []
    with context.view() as view:
        scope = searched_scope(view.permissions, persons, context.store.chain.owner)
        for section, (_, notes) in searched.items():
            if scope:
                notes.append(scope)
            for kind, _, criteria in (search.partition("?") for search in section.searches):
                if not context.caller.may("r", kind):
                    notes.append(f"the reader's access token does not cover {kind} resources")
                    continue
                query = parse_search(context, kind, [named, *decode_pairs(criteria)])
                count = DOCUMENTS_MAX if section is DOCUMENTS else SCANNED_MAX
                found = view.find(replace(query, count=count, total="none"))
                results.append((section, kind, found))
        patients = [
            record for patient in persons for record in view.everything(patient, None, ("Patient",))
        ]
    for section, kind, found in results:
        if section is DOCUMENTS:  # They stay in order, however many have the same type.
            codes: list[tuple[bytes, Hashable]] = [(record, record) for record in found.matches]
        else:
            codes = candidates(context, found.matches)
        is_cut = found.next is not None or len(codes) > CANDIDATES_MAX
        searched[section][0].append(_Found(kind, dict(codes[:CANDIDATES_MAX]), is_cut))
    return patients[:MATCHES_MAX], searched


def _select(
    context: Context, searched: _Searched, read: Mapping[bytes, Opened], parse: _Parse
) -> _Selection:
    """Chooses each section's entries among the candidates in `read`. Current ones come first."""
    now_ms = context.store.chain.clock.wall_ms()
    selected: _Selection = {}
    for section, (searches, notes) in searched.items():
        first, last, omissions = [], [], []
        resources: dict[bytes, Resource] = {}
        for kind, codes, is_cut in searches:
            resources |= {record: parse(read[record]) for record in codes if record in read}
            current, past = ranked(codes, resources, now_ms)
            first += current[:MATCHES_MAX]
            last += past[:MATCHES_MAX]
            if is_cut or max(len(current), len(past)) > MATCHES_MAX:
                omissions.append(f"some older {kind} resources are not listed here")
        selected[section] = in_report_order(first + last, resources), notes + omissions
    return selected


def _referenced(
    context: Context, persons: Sequence[bytes], entries: Mapping[bytes, Opened], parse: _Parse
) -> list[bytes]:
    """Returns the IDs of the drugs, devices, staff and organizations that the summary's `entries`
    refer to, if they belong to an organization or to one of the patient's pseudonyms, `persons`."""
    state = decoded(context.store.chain.state)
    found = (relative(text) for opened in entries.values() for _, text in references(parse(opened)))
    named = (
        to_record(reference[1])
        for reference in found
        if reference and reference[0] in SHAREABLE_TYPES
    )
    return [
        record
        for record in list(dict.fromkeys(filter(None, named)))[:SUPPORTING_MAX]
        if owner_of(record) in persons or queries.organization_of_owner(state, owner_of(record))
    ]


def _supporting(context: Context, named: Sequence[bytes]) -> list[bytes]:
    """Returns those of the record IDs `named`, which the summary's resources refer to, that are
    drugs, devices, staff or organizations and that the requester may read."""
    with context.view() as view:
        return [
            record
            for record in named
            if (kind := view.visible_type(record)) in SHAREABLE_TYPES
            and context.caller.may("r", kind)
        ]


def _has_fhir_documents(context: Context, persons: Sequence[bytes]) -> bool:
    kinds = [kind for kind in ("Bundle", "Composition") if context.caller.may("r", kind)]
    with context.view() as view:
        return bool(kinds) and any(view.everything(patient, None, kinds) for patient in persons)


def _document(
    context: Context,
    persons: Sequence[bytes],
    patients: Sequence[Opened],
    entries: Mapping[bytes, Opened],
    selected: _Selection,
    parse: _Parse,
) -> Resource:
    chain = context.store.chain
    state = decoded(chain.state)

    def preference(patient: Opened) -> tuple[bool, ...]:
        author, owner = patient.entry.organization, owner_of(patient.record)
        return author is not None, owner == survivor(state, owner), author == chain.member

    subject = sorted(patients, key=preference, reverse=True)[:1]
    unnamed: Resource = {
        "resourceType": "Patient",
        "identifier": [{"system": PRINCIPAL, "value": persons[0].hex()}],
    }
    warnings = [warning.text for warning in context.warnings()]
    sections = {
        section: (
            [record_id(record) for record in records if record in entries],
            list(dict.fromkeys([*notes, *warnings])),
        )
        for section, (records, notes) in selected.items()
    }
    restricted = set(map(restricted_category, persons))
    content = Summary(
        resource_of(subject[0]) if subject else unnamed,
        persons,
        {record_id(record): parse(opened) for record, opened in entries.items()},
        sections,
        any(opened.name.category in restricted for opened in (*subject, *entries.values())),
        context.omitted.withheld,
        _has_fhir_documents(context, persons),
    )
    author, unique = Parties(state).member(chain.member), chain.random(16)
    return content.document(author, chain.clock.wall_ms(), UUID(bytes=unique, version=4))
