"""Routes for a patient's consents, their access log, and access decisions."""

from collections.abc import Iterator
from hashlib import sha256
from itertools import islice
from typing import Final, get_args

from client import endpoints
from client.models.paging import Page
from client.models.patients import (
    ExplainedDecision,
    ExplainedExemption,
    Grantee,
    ListedAccess,
    ListedConsent,
)
from ledger import queries
from ledger.access import patient_queries
from ledger.access.care_relationships import is_grantee
from ledger.access.consents import listed_consents, overriding, revokers
from ledger.access.decision import EXEMPTIONS, WHY, Actor, Target, decide, exemptions, target_of
from ledger.access.looks import earlier_in_look
from ledger.identity.links import counterpart, person_of
from ledger.identity.persons import id_in_use, survivor
from ledger.identity.proxies import appointments_over
from ledger.ids import grantee_of, logged_ms, owner_of
from ledger.records.scopes import is_closed
from ledger.schema.care import EMERGENCY
from ledger.schema.consent import CONSENT, AccessedContent, AccessEntry, ConsentEntry
from ledger.schema.fields import ALWAYS, Period, Purpose
from ledger.schema.identity import OWNER, PROXY_KINDS
from ledger.schema.table import time_bytes
from ledger.state import EntryReader, StateReader, decoded
from node.api.auth.access import PATIENT_DATA
from node.api.auth.visibility import acts_for, check_owner, may_see
from node.api.routes.records import CATEGORY_KEY, RECORD_ID, describe_principal
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_page, read_state
from node.api.server.parameters import PATIENT, choice, cursor, identifier, number, paginated
from node.api.server.problems import not_found
from node.api.server.routing import Router
from storage.protocols import StateSnapshot

ROUTES: Final = Router()
_WAITING: Final = (
    "Access denied: until the waiting period of a merge or join ends, it covers only the records "
    "of the hospital that made it."
)
_READER: Final = (
    cursor("actor", 16, "the reader's ID; defaults to the caller"),
    choice("purpose", get_args(Purpose), "TREAT", "the purpose of use (HL7 v3 PurposeOfUse)"),
)


@ROUTES.get(endpoints.CONSENTS, PATIENT_DATA, PATIENT, *paginated(48))
async def list_consents(call: Call) -> Page[ListedConsent]:
    """Lists a patient's consents, sorted by grantee, including those that have ended."""
    owner = call.arguments["owner"]
    await check_owner(call, owner, "consent")

    def rows(state: StateSnapshot, limit: int, after: bytes) -> list[tuple[bytes, ListedConsent]]:
        found = CONSENT.page(state, owner, limit, after)
        return [(row[0], listed_consent(call, state, *row)) for row in found]

    return await read_page(call, rows, lambda _, item: item)


@ROUTES.get(endpoints.CONSENT, PATIENT_DATA, identifier("id", 48, "the consent's ID"))
async def get_consent(call: Call) -> ListedConsent:
    """Returns a consent and, if it denies access, the kinds of access that remain possible."""
    consent, caller = call.arguments["id"], call.authenticated

    def read(state: StateSnapshot) -> ListedConsent | None:
        entry = CONSENT.get(decoded(state), consent)
        return None if entry is None else listed_consent(call, state, consent, entry)

    found = or_404(await read_state(call, read), "consent", "path.id")
    if caller.kind in PROXY_KINDS or not is_grantee(consent, caller.principal, caller.member):
        for category in found.entry.categories or (None,):
            if not await may_see(call, owner_of(consent), "consent", category):
                raise not_found("consent", "path.id")
    return found


@ROUTES.get(
    endpoints.ACCESSES,
    PATIENT_DATA,
    PATIENT,
    choice("order", ("oldest", "newest"), "oldest", "whether the oldest or the newest come first"),
    number("from", 0, ALWAYS.end_ms, "the start time, inclusive (UTC milliseconds)", 0),
    number("until", 0, ALWAYS.end_ms, "the end time, exclusive (UTC milliseconds)", ALWAYS.end_ms),
    *paginated(40),
)
async def list_accesses(call: Call) -> Page[ListedAccess]:
    """Lists the logged accesses to a patient's records, oldest or newest first."""
    owner = call.arguments["owner"]
    await check_owner(call, owner, "consent")
    newest = call.arguments["order"] == "newest"
    query = patient_queries.newest_accesses_of if newest else patient_queries.accesses_of

    def rows(state: StateSnapshot, limit: int, after: bytes) -> list[tuple[bytes, ListedAccess]]:
        view = decoded(state)
        end_ms = min(call.arguments["until"], state.header.timestamp_ms + 1)
        found = query(view, owner, limit, after, Period(call.arguments["from"], end_ms))
        return [(row[0], listed_access(view, *row, call.arguments["from"])) for row in found]

    return await read_page(call, rows, lambda _, item: item)


@ROUTES.get(
    endpoints.EMERGENCY_ACCESSES,
    PATIENT_DATA,
    identifier("id", 32, "the ID of an emergency, or of a transfer's review"),
    *paginated(40),
)
async def list_emergency_accesses(call: Call) -> Page[ListedAccess]:
    """Lists what was read under an emergency or a transfer, oldest first.

    It covers all of the person's IDs.
    """
    case = call.arguments["id"]
    entry = await read_state(call, lambda state: EMERGENCY.get(decoded(state), case))
    if entry is None or not await may_see(call, owner_of(case), "consent"):
        raise not_found("emergency", "path.id")

    def rows(state: StateSnapshot, limit: int, after: bytes) -> list[tuple[bytes, ListedAccess]]:
        view, cited = decoded(state), entry.transfer or case
        found = patient_queries.accesses_citing(view, cited, entry.opened_ms, after)
        return [(row[0], listed_access(view, *row)) for row in islice(found, limit)]

    return await read_page(call, rows, lambda _, item: item)


@ROUTES.get(endpoints.RECORD_DECISION, PATIENT_DATA, RECORD_ID, *_READER)
async def explain_record_decision(call: Call) -> ExplainedDecision:
    """Explains whether someone may read a record now."""
    found = await read_state(call, lambda state: target_of(decoded(state), call.arguments["id"]))
    if found is None or not await _may_ask(call, found):
        raise not_found("record", "path.id")
    return await _decide(call, found)


@ROUTES.get(endpoints.CATEGORY_DECISION, PATIENT_DATA, *CATEGORY_KEY, *_READER)
async def explain_category_decision(call: Call) -> ExplainedDecision:
    """Explains whether someone may currently read all of an author's records in a category."""
    owner, category, author = (call.arguments[parameter.name] for parameter in CATEGORY_KEY)
    target = Target(owner, category, author, None, None)
    if not await _may_ask(call, target):
        raise not_found("owner", "path.owner")
    return await _decide(call, target)


def exemptions_of(
    state: StateSnapshot, consent: bytes, entry: ConsentEntry
) -> tuple[ExplainedExemption, ...]:
    """Returns the kinds of access that override a consent that denies access. `entry` is that
    consent, and `consent` is its ID."""
    view = decoded(state)
    winning = overriding(view, consent, entry, state.header.timestamp_ms)
    return (
        *(
            ExplainedExemption(exemption, EXEMPTIONS[exemption])
            for exemption in exemptions(view, consent, entry)
        ),
        *(
            ExplainedExemption("permission", EXEMPTIONS["permission"], permission)
            for permission in winning
        ),
    )


def listed_access(
    state: StateReader,
    access: bytes,
    entry: AccessEntry,
    from_ms: int = 0,
    member: str | None = None,
) -> ListedAccess:
    """Returns the access log `entry`, whose ID is `access`, with its reader and any dispute, for a
    list that starts at `from_ms`. The list is for `member`, by default the reader's."""
    reader = describe_principal(
        state, owner_of(access), entry.actor, entry.organization, entry.named
    )
    dispute = patient_queries.dispute(state, access)
    continues, _ = next(earlier_in_look(state, access, entry, from_ms), (None, None))
    view, patient = decoded(state), owner_of(access)
    person = id_in_use(view, patient, member or entry.organization)
    parts = tuple(
        AccessedContent(counterpart(view, content.category, patient, person), content.author)
        for content in entry.contents
    )
    return ListedAccess(access, logged_ms(access), reader, entry, dispute, continues, person, parts)


def listed_consent(
    call: Call, state: StateSnapshot, consent: bytes, entry: ConsentEntry
) -> ListedConsent:
    """Returns the consent `entry`, whose ID is `consent`, with its grantee and exemptions."""
    grantee_id = grantee_of(consent)
    clinician = queries.principal(state, grantee_id)
    named = clinician or OWNER.get(decoded(state), grantee_id)
    assert named is not None, "a consent's grantee is neither a clinician nor an organization"
    member = queries.organization(state, named.organization)
    assert member is not None, "a grantee's organization is missing from the state"
    known = patient_queries.reader(state, owner_of(consent), grantee_id)
    name = None if known is None else known.note
    is_app = clinician is not None and clinician.kind == "app"
    principal = None if clinician is None else grantee_id
    grantee = Grantee(member.id, member.name, principal, name, is_app)
    status = patient_queries.status_of(entry, call.next_block_ms(state))
    is_void = status != "ended" and is_closed(decoded(state), owner_of(consent))
    return ListedConsent(
        consent,
        grantee,
        entry,
        exemptions_of(state, consent, entry),
        "erased" if is_void else status,
        _decision_of(decoded(state), consent, entry, is_app=is_app),
        id_in_use(decoded(state), owner_of(consent), call.authenticated.member),
        tuple(_recorded_alike(call, state, consent, entry)),
    )


def _recorded_alike(
    call: Call, state: StateSnapshot, consent: bytes, entry: ConsentEntry
) -> Iterator[bytes]:
    """Yields the active consents under the person's other merged IDs that staff recorded like this
    one, and that the caller may revoke. The ledger replaces such a consent only under one ID."""
    if entry.by_staff is None:
        return
    view, owner, at_ms = decoded(state), owner_of(consent), call.next_block_ms(state)
    for patient in person_of(view, owner).merged(owner):
        if patient == owner or not _may_revoke(call, view, patient, at_ms):
            continue
        for other, alike in listed_consents(view, patient, grantee_of(consent)).items():
            if _origin_of(alike) == _origin_of(entry) and alike.is_active(at_ms):
                yield other


def _may_revoke(call: Call, state: EntryReader, patient: bytes, at_ms: int) -> bool:
    caller = call.authenticated
    if caller.kind not in PROXY_KINDS:
        return True  # Staff may revoke all such consents or none, since the parties are the same.
    appointing = [who for who, _ in appointments_over(state, patient, caller.principal, at_ms)]
    return not {caller.principal, *appointing}.isdisjoint(revokers(state, patient, at_ms))


def _origin_of(entry: ConsentEntry) -> str:
    """Returns the kind and the hospital of a consent that staff recorded, or else ""."""
    return "" if entry.by_staff is None else f"{entry.by_staff.kind} {entry.by_staff.hospital}"


def _decision_of(state: EntryReader, consent: bytes, entry: ConsentEntry, *, is_app: bool) -> bytes:
    """Returns a value that is the same for all consents that make up one decision."""
    if entry.effect == "deny":
        return sha256(consent).digest()  # Lifting one block must never lift another.
    if entry.by_staff is not None:
        occasion = survivor(state, owner_of(consent)) + _origin_of(entry).encode()
    else:
        occasion = b"" if is_app else entry.granted_by + time_bytes(entry.granted_ms)
    return sha256(grantee_of(consent) + occasion).digest()


async def _may_ask(call: Call, target: Target) -> bool:
    """Returns whether the caller may see the access decision for the reader named in the request
    and the records in `target`.

    Staff whose only tie to the patient is that their organization wrote the records may ask only
    about their own access, because the response lists the patient's consents for the reader.
    """
    is_own = call.arguments["actor"] in {b"", call.authenticated.principal}
    author = target.author if is_own else None
    return await may_see(call, target.patient, category=target.category, author=author)


async def _decide(call: Call, target: Target) -> ExplainedDecision:
    reader: bytes = call.arguments["actor"] or call.authenticated.principal

    def read(state: StateSnapshot) -> ExplainedDecision:
        view, at_ms = decoded(state), call.next_block_ms(state)
        entry = queries.principal(view, reader)
        member = None if entry is None or entry.kind in PROXY_KINDS else entry.organization
        decision = decide(view, Actor(reader, member), target, call.arguments["purpose"], at_ms)
        is_waiting = (
            decision.why == "nothing_permits"
            and member is None
            and acts_for(view, reader, target.patient, at_ms, "read", target.category)
        )
        text = _WAITING if is_waiting else WHY[decision.why]
        return ExplainedDecision(
            at_ms,
            decision.permit,
            decision.basis,
            decision.cited,
            decision.why,
            text,
            decision.considered,
        )

    return await read_state(call, read)
