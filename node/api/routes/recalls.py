"""Routes for recalls: their progress, the events that gave out their goods, and derived lots."""

from collections import Counter
from collections.abc import Mapping
from itertools import islice
from typing import Any, Final, Literal, get_args

from client import endpoints
from client.models.paging import EventGaps, Page, RecallPage
from client.models.recalls import (
    Caution,
    DerivedLot,
    DerivedLots,
    Dispensing,
    Place,
    RecallDetails,
    RecallProgress,
    Share,
)
from ledger import queries
from ledger.schema.quality import AcknowledgmentEntry
from ledger.schema.supply_fields import NO_PATIENT, UNITS_MAX
from ledger.state import StateReader, decoded
from ledger.supply import lookups
from ledger.supply.amounts import total_of, totals_of
from ledger.supply.levels import known_level
from ledger.supply.naming import gtin_of
from ledger.supply.roles import manufacturer_of
from node.api.auth.access import COMMON_DATA
from node.api.routes.recall_concerns import RecallConcerns
from node.api.routes.supply_parameters import (
    GOODS,
    ORGANIZATION,
    event_gaps,
    requested_organization,
)
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_page
from node.api.server.parameters import LIMIT, NEXT, choice, identifier, matching, named, paginated
from node.api.server.routing import Router
from node.backend import ViewUnavailable
from storage.protocols import StateSnapshot
from supply.view.answers.dispensings import Given, given_by, uses_by
from supply.view.answers.progress import GIVEN, Holding, MemberProgress, Progress, quantity_of
from supply.view.answers.recalls import Scope, covered_by
from supply.view.rules.goods import HERE, State
from supply.view.snapshot import Snapshot

ROUTES: Final = Router()
OUTCOMES_LISTED_MAX: Final = 1_000
RECALL_ID: Final = identifier("id", 16, "the recall's ID")
AFTER_DISPENSING: Final = named("after", matching("[0-9a-f]{16} [!-~]{1,160}"), NEXT)
_RECIPIENTS: Final = choice(
    "to", ("patients", "outside"), "patients", "list dispensings, or sales outside the consortium"
)
_PLACES: Final[Mapping[State, Place]] = {
    "way": "in_transit",
    "dispensed": "dispensed",
    "sold": "dispensed",
    "administered": "dispensed",
    "destroyed": "removed",
    "decommissioned": "removed",
    "exported": "exported",
}
"""Consumed goods are in no place, because the lots that were made from them count instead."""


@ROUTES.get(endpoints.RECALLS, COMMON_DATA, *paginated(16))
async def list_recalls(call: Call) -> Page[Any]:
    """Lists all recalls by ID, including closed ones."""
    gaps = event_gaps(call, "")  # No capture job can open a recall.
    page = await read_page(call, lookups.recalls, endpoints.RECALLS.item)
    return RecallPage(page.items, page.next, gaps=gaps)


def requested_progress(call: Call, snapshot: Snapshot, state: StateReader) -> Progress:
    """Returns the progress of the recall in the request's URL. Raises a 404 `Problem` if it is
    unknown, and `ViewUnavailable` if only the view lacks it."""
    recall = call.arguments["id"]
    or_404(lookups.recall(state, recall), "recall", "path.id")
    progress = call.api.recalls.progress_of(snapshot, recall)
    if progress is None:
        raise ViewUnavailable("this node's supply view has yet to reach the recall's block")
    return progress


def view_gaps(snapshot: Snapshot, progress: Progress, member: str) -> tuple[Literal["behind"], ...]:
    """Returns why the view may lack some of a member's uses of recalled goods."""
    if snapshot.is_behind or member in progress.reach.parked or progress.reach.is_cut:
        return ("behind",)
    return ()


def _inherited_gaps(state: StateReader, progress: Progress, member: str) -> EventGaps:
    """Warns that a list of `member`'s own events lacks those of the members that it took over."""
    for predecessor in queries.predecessors(state, member):
        if uses_by(progress, predecessor, are_exports=False):
            return ("inherited",)
    return ()


@ROUTES.get(endpoints.RECALL, COMMON_DATA, RECALL_ID, problems=(503,))
async def get_recall(call: Call) -> RecallDetails:
    """Returns a recall, with each organization's affected stock and acknowledgment, and whether
    the recall waits for it."""
    recall = call.arguments["id"]
    member = call.authenticated.member
    capture_gaps = event_gaps(call, member)

    def read(snapshot: Snapshot, state: StateSnapshot) -> RecallDetails:
        entry = or_404(lookups.recall(state, recall), "recall", "path.id")
        progress = requested_progress(call, snapshot, state)
        covered = progress.reach.covered
        answers = dict(lookups.acknowledgments(state, recall))
        awaited = set()
        for name in answers:
            if RecallConcerns(call, snapshot, state, name).is_awaited(recall, entry, progress):
                awaited.add(name)
        rows, lacks_units = _progress_rows(progress, answers, awaited)
        return RecallDetails(
            recall,
            entry,
            scope=tuple(covered.named),
            outcomes=_derived_lots(snapshot, state, covered.derived),
            progress=rows,
            distribution=_distribution(progress, rows),
            cut=lacks_units or progress.reach.is_cut or len(covered.derived) > OUTCOMES_LISTED_MAX,
            gaps=capture_gaps or view_gaps(snapshot, progress, member),
        )

    return await call.backend.read_goods(read)


def _progress_rows(
    progress: Progress, answers: Mapping[str, AcknowledgmentEntry | None], awaited: set[str]
) -> tuple[tuple[RecallProgress, ...], bool]:
    """Returns a row for each member that is concerned or has answered, and whether a total has more
    units than a row can show."""
    rows = []
    lacks_units = False
    for member, answer in answers.items():
        own = progress.members.get(member, MemberProgress())
        is_awaited = member in awaited
        if not (own.holdings or own.uses or is_awaited or answer is not None):
            continue
        held = totals_of(own.totals(HERE))
        dispensed = totals_of(own.totals(GIVEN))
        lacks_units |= max(len(held), len(dispensed)) > UNITS_MAX
        held, dispensed = held[:UNITS_MAX], dispensed[:UNITS_MAX]
        count = own.count_dispensings()
        rows.append(RecallProgress(member, held, dispensed, count, answer, is_awaited))
    return tuple(rows), lacks_units


def _distribution(progress: Progress, rows: tuple[RecallProgress, ...]) -> tuple[Share, ...]:
    answered = {row.organization for row in rows if row.acknowledgment and not row.awaited}
    totals: dict[Place, Counter[str]] = {place: Counter() for place in get_args(Place)}
    for member, own in progress.members.items():
        for holding in own.holdings:
            place = _place_of(holding, has_answered=member in answered)
            if place is not None and not holding.is_claimed:
                totals[place][holding.unit] += holding.amount
    shares = []
    for place, amounts in totals.items():
        for amount in totals_of(amounts):
            shares.append(Share(place, amount))
    return tuple(shares)


def _place_of(holding: Holding, *, has_answered: bool) -> Place | None:
    if holding.state != "active":
        return _PLACES.get(holding.state)
    if holding.is_at_maker:
        return "returned"
    if has_answered:
        return "held"
    return "unanswered"


@ROUTES.get(endpoints.OUTCOMES, COMMON_DATA, GOODS, problems=(503,))
async def list_outcomes(call: Call) -> DerivedLots:
    """Lists the lots made from a pack, lot or product, directly or in several steps."""
    name = call.arguments["class"]

    def read(snapshot: Snapshot, state: StateSnapshot) -> DerivedLots:
        known = known_level(decoded(state), name)
        or_404(lookups.product(state, gtin_of(known)), "lot", "path.class")
        covered = covered_by(snapshot, Scope((name,)))
        own_lots = covered.lots.keys() - covered.derived.keys()
        return DerivedLots(
            name,
            quantity=totals_of(quantity_of(snapshot, [*covered.packs, *own_lots])),
            outcomes=_derived_lots(snapshot, state, dict.fromkeys(covered.derived, name)),
            cut=len(covered.derived) > OUTCOMES_LISTED_MAX,
            current=not snapshot.is_behind and not any(snapshot.parked_members()),
        )

    return await call.backend.read_goods(read)


def _derived_lots(
    snapshot: Snapshot, state: StateReader, sources: Mapping[str, str]
) -> tuple[DerivedLot, ...]:
    """Describes the first lots in `sources`, which has the goods that each one was made from."""
    entries = decoded(state)
    lots = []
    for lot, source in islice(sources.items(), OUTCOMES_LISTED_MAX):
        quantity = totals_of(quantity_of(snapshot, [lot]))
        lots.append(DerivedLot(lot, source, manufacturer_of(entries, lot), quantity))
    return tuple(lots)


@ROUTES.get(
    endpoints.DISPENSINGS,
    COMMON_DATA,
    RECALL_ID,
    ORGANIZATION,
    _RECIPIENTS,
    AFTER_DISPENSING,
    LIMIT,
    problems=(503,),
)
async def list_dispensings(call: Call) -> RecallPage[Dispensing]:
    """Lists the events in which an organization gave recalled goods to patients, or may have.

    There is one item for each event and lot.
    """
    member = await requested_organization(call)
    return await dispensings_of(call, member, are_exports=call.arguments["to"] == "outside")


async def dispensings_of(
    call: Call, member: str, *, are_exports: bool = False, warns_of_inherited: bool = False
) -> RecallPage[Dispensing]:
    """Returns a page of the events in which `member` gave out goods of the recall in the request's
    URL: to customers outside the consortium if they `are_exports`, and otherwise to patients."""
    limit = call.arguments["limit"]
    number, _, lot = (call.arguments["after"] or "0").partition(" ")
    after = (int(number, 16), lot)
    capture_gaps: EventGaps = event_gaps(call, member)
    if are_exports and not capture_gaps and member in call.api.sales_gaps:
        capture_gaps = await call.api.sales_gaps[member]()

    def read(snapshot: Snapshot, state: StateSnapshot) -> RecallPage[Dispensing]:
        progress = requested_progress(call, snapshot, state)
        gaps = tuple(dict.fromkeys((*view_gaps(snapshot, progress, member), *capture_gaps)))
        if warns_of_inherited:
            gaps += _inherited_gaps(state, progress, member)
        given = given_by(snapshot, progress, member, after, are_exports=are_exports)
        rows = tuple(_dispensing(state, row) for row in islice(given, limit))
        if next(given, None) is None:
            return RecallPage(rows, None, gaps=gaps)
        # A fixed width, because clients compare cursors as text and stop unless they grow.
        return RecallPage(rows, f"{rows[-1].number:016x} {rows[-1].lot}", gaps=gaps)

    return await call.backend.read_goods(read)


def _dispensing(state: StateReader, given: Given) -> Dispensing:
    entry = lookups.event(state, given.event)
    assert entry is not None, "the state lacks an event that the view has"
    cautions: list[Caution] = []
    if given.is_refused:
        cautions.append("refused")
    if not given.is_certain:
        cautions.append("lot_unknown")
    if entry.tag == NO_PATIENT:
        cautions.append("no_patient")
    items = tuple(given.items) if given.pieces else ()
    amount = total_of(given.amount, given.unit)
    return Dispensing(given.lot, items, given.pieces, amount, given.event, entry, tuple(cautions))
