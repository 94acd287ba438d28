"""Finds the patients who received recalled goods according to the organization's own records.

The index selects the records without checking permissions. Each is then read and logged as the
caller, and one that cannot be read is counted, so that the caller knows that the list has a gap.
"""

import hmac
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from itertools import chain
from typing import Final, NamedTuple

from client.bundle import objects_at
from client.models.paging import EventGaps
from client.supply.recall_records import (
    AffectedPatient,
    AffectedPatients,
    AffectedRecord,
    RecordGap,
    RejectedMessage,
)
from gateway.core.on_demand import NotIndexed
from gateway.database import DatabaseProblem
from gateway.fhir.names import Resource
from gateway.fhir.search.parameters import WITHOUT_GTIN
from gateway.index.record_index import RecordIndex
from gateway.records.decrypting import Opened
from gateway.repository.context import Context
from gateway.repository.recalls.former_numbers import TagsOf, former_doses, may_see_doses
from gateway.repository.recalls.goods import RecalledGoods, Serials
from gateway.repository.recalls.inbox_search import InboxSearch
from gateway.repository.recalls.uses import Match, find_uses
from gateway.repository.resources import resource_of
from gateway.repository.search_results import open_and_index
from gateway.repository.store import ResourceStore
from ledger import queries
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.schema.goods import NEVER
from ledger.schema.quality import ACKNOWLEDGMENT
from ledger.state import StateReader, decoded
from ledger.supply.naming import gtin_of
from node.backend import Busy
from supply.view.answers.progress import Concern, Progress, RecordSearch
from supply.view.answers.recalls import Reach, Use
from supply.view.snapshot import Snapshot

_PLACE_DIGITS: Final = 32
"""A page token is a place in the list, followed by a keyed hash of the list up to that place."""


class Searched(NamedTuple):
    """The `recall` that a search is for. `key_of` returns the key that hides a GTIN's serial
    numbers."""

    recall: bytes
    progress: Progress
    key_of: Callable[[str], bytes | None]


class _Person(NamedTuple):
    """An affected patient, with the page token that follows them and the Patient records of their
    merged `ids`. The one in use comes first."""

    token: str
    ids: tuple[bytes, ...]
    patients: list[bytes]
    matches: list[Match]
    is_withheld: bool


async def affected_patients(
    context: Context, searched: Searched, tags_of: TagsOf, limit: int, after: str
) -> AffectedPatients:
    """Returns up to `limit` patients after the page token `after`. Raises `Busy` while the index is
    incomplete, or the supply view is unavailable."""
    await context.store.index_status.wait_until_current()
    # The caller has already waited for the view, to get the recall's progress.
    read_goods = partial(context.store.chain.read_goods, wait_s=0)
    search = partial(_people, context, searched, limit + 1, after)
    people, rejected, gaps = await read_goods(partial(search, {}))
    # Former numbers are costly to find, so they come last, and earlier pages do without them.
    if len(people) <= limit and (doses := await former_doses(context, searched.progress, tags_of)):
        people, rejected, gaps = await read_goods(partial(search, doses))
    page, records = people[:limit], list[bytes]()
    for person in page:
        allowed = [match.record for match in person.matches if context.caller.may("rs", match.type)]
        if allowed and not person.is_withheld:
            records += [*allowed, *person.patients]
    opened = await open_and_index(context, list(dict.fromkeys(records)))

    def build() -> AffectedPatients:
        with context.store.chain.snapshot() as state:
            answer = ACKNOWLEDGMENT.get(state, searched.recall, context.store.chain.owner)
        since_ms = answer.acknowledged_ms if answer else NEVER
        rows = (_row(context.store.record_index, person, opened, since_ms) for person in page)
        return AffectedPatients(
            tuple(row for row in rows if row.records),
            sum(match.record not in opened for person in page for match in person.matches),
            page[-1].token if len(people) > limit else None,
            gaps=gaps,
            rejected=rejected,
        )

    return await context.in_thread(build)


def recall_alerts(
    store: ResourceStore,
    key_of: Callable[[str], bytes | None],
    snapshot: Snapshot,
    state: StateReader,
) -> RecordSearch | None:
    """Returns the search of one query for the patients' records that may name recalled goods. It
    identifies nobody, so no read is logged. Returns None if no record or rejected message can name
    goods."""
    index, inbox = store.record_index, store.inbox
    is_complete = store.index_status.is_complete()
    with suppress(DatabaseProblem):  # Each search then fails too, and says so.
        if is_complete and not index.may_have_goods() and inbox.is_empty():
            return None
    entries = decoded(state)
    serials = cache(partial(_serials, index))
    unsearchable = cache(partial(inbox.unsearchable, 1))

    def has_match(reach: Reach, since_ms: int) -> bool:
        goods = RecalledGoods(snapshot, entries, store.chain.member, key_of, reach)
        candidates = index.with_goods(set(goods.terms(serials())))
        found, references = find_uses(index, entries, goods, candidates)
        for match in found:
            is_shared = queries.organization_of_owner(entries, owner_of(match.record))
            if match.changed_ms >= since_ms and not is_shared:
                return True
        if inbox.is_empty():
            return False
        record_ids = chain.from_iterable(references.values())
        return InboxSearch(inbox, goods, record_ids).matches_since(since_ms, reach.covered.packs)

    def search(reach: Reach, since_ms: int) -> Concern | None:
        try:
            if has_match(reach, since_ms):
                return "dispensed"
            if is_complete and all(place.time_ms < since_ms for place in unsearchable()):
                return None
        except DatabaseProblem, NotIndexed:  # The alerts about goods must still be listed.
            return "unclear"
        return "unclear"

    return search


async def sales_gaps(store: ResourceStore) -> EventGaps:
    """Warns a recall's list of outside customers about dropped jobs and invalid shipments."""
    try:
        await store.index_status.wait_until_current()
        dropped = await store.chain.in_thread(store.inbox.has_sales)
    except Busy:  # The ledger's own sales must still be listed.
        return ("behind",)
    return ("rejected",) if dropped else ()


def _people(
    context: Context,
    searched: Searched,
    limit: int,
    after: str,
    doses: Mapping[bytes, Use],
    snapshot: Snapshot,
    state: StateReader,
) -> tuple[list[_Person], tuple[RejectedMessage, ...], tuple[RecordGap, ...]]:
    """Returns a page, the inbox's entries for the first page, and the gaps. A merge or a new
    record can move a patient to an earlier page."""
    store, recall, reach = context.store, searched.recall, searched.progress.reach
    by_ids: defaultdict[tuple[bytes, ...], list[Match]] = defaultdict(list)
    entries = decoded(state)
    recalled = RecalledGoods(snapshot, entries, store.chain.member, searched.key_of, reach)
    terms = set(recalled.terms(_serials(store.record_index)))
    candidates = store.record_index.with_goods(terms)
    found, references = find_uses(store.record_index, entries, recalled, candidates)
    for match in found:
        if queries.organization_of_owner(entries, owner := owner_of(match.record)) is None:
            by_ids[person_of(entries, owner).merged(owner)].append(match)
    recorded = set(by_ids)
    for record, use in sorted(doses.items(), key=lambda dose: -dose[1].event.event):
        ids = person_of(entries, owner := owner_of(record)).merged(owner)
        goods, at_ms = (gtin_of(use.goods[0]), "", ""), use.event.committed_ms
        by_ids.setdefault(ids, [Match(record, "Patient", goods, ("former_number",), at_ms)])
    # A page token must not reveal a patient whose records the caller may not read.
    key = store.vault.derive(b"recall pages")
    hashes = {ids: hmac.digest(key, recall + ids[0], "sha256").hex() for ids in by_ids}
    places = {
        f"{ids not in recorded:d}{digest[1:_PLACE_DIGITS]}": ids for ids, digest in hashes.items()
    }
    tokens, listed = {}, hmac.new(key, recall, "sha256")
    for place, ids in sorted(places.items()):
        listed.update(b"".join((*ids, *(match.record for match in by_ids[ids]))))
        tokens[place + listed.hexdigest()[_PLACE_DIGITS:]] = ids
    people = []
    for token in [token for token in tokens if token[:_PLACE_DIGITS] > after[:_PLACE_DIGITS]][
        :limit
    ]:
        ids = tokens[token]
        patients = store.record_index.own_of_type(ids, "Patient")
        is_withheld = ids not in recorded and not may_see_doses(context, ids, patients)
        people.append(_Person(token, ids, patients, by_ids[ids], is_withheld))
    rejected: tuple[RejectedMessage, ...] = ()
    if not after and not store.inbox.is_empty():
        # A caller could otherwise learn what any record is, by sending an invalid reference to it.
        readable = [references[record] for record in references if context.may_read(record)]
        rejected = InboxSearch(store.inbox, recalled, chain.from_iterable(readable)).listed()
    gaps: dict[RecordGap, bool] = {
        "changed": bool(after) and after not in tokens,
        "product_key": recalled.lacks_key,
    }
    return people, rejected, tuple(gap for gap in gaps if gaps[gap])


def _serials(index: RecordIndex) -> Serials:
    found = index.with_goods([(WITHOUT_GTIN, "true")])
    return Serials(goods for _, entry in found for goods in entry.goods)


def _row(
    index: RecordIndex, person: _Person, opened: Mapping[bytes, Opened], since_ms: int
) -> AffectedPatient:
    records = []
    for match in (match for match in person.matches if match.record in opened):
        written_ms = opened[match.record].entry.timestamp_ms
        if "former_number" in match.cautions:
            written_ms = match.changed_ms
        is_new = max(written_ms, match.changed_ms) >= since_ms
        reference = f"{match.type}/{match.record.hex()}"
        records.append(AffectedRecord(reference, *match.goods, match.cautions, written_ms, is_new))
    patients = [resource_of(opened[record]) for record in person.patients if record in opened]
    identifiers = (
        identifier for patient in patients for _, identifier in objects_at(patient, ("identifier",))
    )
    numbers = tuple(
        dict.fromkeys(
            str(identifier["value"]) for identifier in identifiers if "value" in identifier
        )
    )
    # A tag has no identifier system, so a number that is not unique may mean someone else.
    holders = {
        number: index.own_with_token("Patient", "identifier", number, (b"",)) for number in numbers
    }
    unique = (number for number in numbers if holders[number] <= set(person.patients))
    spellings = dict.fromkeys(
        spelling for number in unique for spelling in (number, number.strip())
    )
    aliases = (*(patient_id.hex() for patient_id in person.ids), *spellings)
    name = _name(patients[0]) if patients else ""
    return AffectedPatient(person.ids[0], name, numbers, tuple(records), aliases)


def _name(patient: Resource) -> str:
    names = [name for _, name in objects_at(patient, ("name",))]
    name = min(names, key=lambda name: name.get("use") in ("old", "maiden"), default={})
    given = name.get("given")
    parts = [*(given if isinstance(given, list) else ()), name.get("family")]
    return " ".join(str(part) for part in parts if part) or str(name.get("text", ""))
