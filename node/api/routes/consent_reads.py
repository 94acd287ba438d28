"""Reading a patient's consents, the accesses to their data, and access decisions.

`node.api.auth.visibility` decides who may see what.
"""

from typing import Any

from aiohttp import web

from ledger import queries
from ledger.access import patient_queries
from ledger.access.care_relationships import is_grantee
from ledger.access.decision import EXEMPTIONS, WHY, Actor, Target
from ledger.identity.proxies import PROXY_KINDS
from ledger.ids import grantee_of, logged_ms, owner_of
from ledger.schema.consent import AccessEntry, ConsentEntry
from ledger.schema.fields import Period, Purpose
from ledger.schema.identity import OWNER, PrincipalEntry
from ledger.state import StateReader, decoded
from node.api.auth.visibility import check_owner, may_see
from node.api.routes.documents import (
    AccessDocument,
    AccessPage,
    ConsentDocument,
    ConsentPage,
    DecisionDocument,
    ExemptionDocument,
    GranteeDocument,
    ReaderDocument,
)
from node.api.server.calls import Call
from node.api.server.paging import or_404, page, read_state
from node.api.server.problems import not_found
from storage.protocols import StateSnapshot


async def consents(call: Call) -> web.Response:
    """A patient's consents, by grantee, including those that have ended."""
    owner: bytes = call.arguments["owner"]
    await check_owner(call, owner, "consent")

    def read(state: StateReader, limit: int, after: bytes) -> tuple[Any, ...]:
        found = patient_queries.consents_of(state, owner, limit, after)
        return tuple((each, _consent_document(state, each, entry)) for each, entry in found)

    return call.reply(ConsentPage(*await page(call, read, lambda _, document: document)))


async def consent(call: Call) -> web.Response:
    """One consent, and what a denial does not stop."""
    wanted: bytes = call.arguments["id"]

    def read(state: StateReader) -> ConsentDocument | None:
        entry = patient_queries.consent(state, wanted)
        if entry is None:
            return None
        return _consent_document(state, wanted, entry)

    found = await read_state(call, read)
    caller = call.authenticated
    is_named = caller.kind not in PROXY_KINDS and is_grantee(
        wanted, caller.principal, caller.member
    )
    if found is not None and not is_named:
        for category in found.consent.categories or (None,):
            if not await may_see(call, owner_of(wanted), "consent", category):
                found = None
                break
    return call.reply(or_404(found, "consent", "path.id"))


def _consent_document(state: StateReader, consent: bytes, entry: ConsentEntry) -> ConsentDocument:
    grantee = grantee_of(consent)
    clinician = queries.principal(state, grantee)
    named = clinician or OWNER.get(decoded(state), grantee)
    assert named is not None, "a consent is for a clinician or an organization"
    member = queries.organization(state, named.organization)
    assert member is not None, "organizations are never removed"
    told = patient_queries.reader(state, owner_of(consent), grantee)
    document = GranteeDocument(
        member.id,
        member.name,
        None if clinician is None else grantee,
        None if told is None else told.note,
    )
    return ConsentDocument(consent, document, entry, exemptions_of(state, consent, entry))


def exemptions_of(
    state: StateReader, consent: bytes, entry: ConsentEntry
) -> tuple[ExemptionDocument, ...]:
    """What a denial does not stop, with explanations."""
    found = patient_queries.exemptions_from(state, consent, entry)
    return tuple(ExemptionDocument(each, EXEMPTIONS[each]) for each in found)


async def accesses(call: Call) -> web.Response:
    """Who read which data of a patient, by time."""
    owner: bytes = call.arguments["owner"]
    await check_owner(call, owner, "consent")

    newest = call.arguments["order"] == "newest"
    query = patient_queries.newest_accesses_of if newest else patient_queries.accesses_of

    def read(state: StateSnapshot, limit: int, after: bytes) -> tuple[Any, ...]:
        view = decoded(state)
        end_ms = min(call.arguments["until"], state.header.timestamp_ms + 1)
        found = query(view, owner, limit, after, Period(call.arguments["from"], end_ms))
        return tuple((each, access_document(view, each, entry)) for each, entry in found)

    return call.reply(AccessPage(*await page(call, read, lambda _, document: document)))


def access_document(state: StateReader, access: bytes, entry: AccessEntry) -> AccessDocument:
    """A logged access, with who it was and whether it is disputed."""
    reader = queries.principal(state, entry.actor)
    assert reader is not None, "whoever logged an access is known"
    member = None if entry.organization is None else queries.organization(state, entry.organization)
    told = patient_queries.reader(state, owner_of(access), entry.actor)
    return AccessDocument(
        access,
        logged_ms(access),
        ReaderDocument(
            reader.kind,
            None if member is None else member.name,
            None if told is None else told.note,
        ),
        entry,
        patient_queries.dispute(state, access),
    )


async def record_decision(call: Call) -> web.Response:
    """Whether someone may read a record now, on which basis, and why."""
    record: bytes = call.arguments["id"]
    found = await read_state(call, lambda state: patient_queries.target(state, record))
    if found is None or not await may_see(call, found.patient, category=found.category):
        raise not_found("record", "path.id")
    return await _decide(call, found)


async def category_decision(call: Call) -> web.Response:
    """Whether someone may read everything of a category and author now, on which basis, and why."""
    owner: bytes = call.arguments["owner"]
    category: bytes = call.arguments["category"]
    await check_owner(call, owner, category=category)
    author: bytes = call.arguments["author"]
    return await _decide(call, Target(owner, category, author, None, None))


async def _decide(call: Call, target: Target) -> web.Response:
    reader: bytes = call.arguments["actor"] or call.authenticated.principal
    purpose: Purpose = call.arguments["purpose"]

    def decide(state: StateSnapshot) -> DecisionDocument:
        at_ms = call.api.next_block_ms(state.header)
        view = decoded(state)
        actor = _actor(reader, queries.principal(view, reader))
        said = patient_queries.decision(view, actor, target, purpose, at_ms)
        return DecisionDocument(
            at_ms, said.permit, said.basis, said.cited, said.why, WHY[said.why], said.considered
        )

    return call.reply(await read_state(call, decide))


def _actor(principal: bytes, entry: PrincipalEntry | None) -> Actor:
    if entry is None or entry.kind in PROXY_KINDS:
        return Actor(principal, None)
    return Actor(principal, entry.organization)
