"""Reading the ledger's state: members, proposals, principals, category keys, records.

`node.api.auth.visibility` decides who may see what.
"""

from aiohttp import web

from chain.card import card_fingerprint
from client.wallets.card_code import card_code
from ledger import queries
from ledger.access import patient_queries
from ledger.governance import governance_queries
from ledger.governance.succession import acting_for
from ledger.identity.proxies import PROXY_KINDS
from ledger.ids import organization_owner, owner_of
from ledger.schema.consortium import OrganizationAdmit
from ledger.schema.record import CategoryEntry, RecordEntry
from ledger.state import StateReader, decoded
from node.api.auth.visibility import check_owner, is_or_acts_for, may_see
from node.api.routes.documents import (
    CategoryDocument,
    CategoryPage,
    CountedProposal,
    MemberPage,
    OrganizationDocument,
    OrganizationPage,
    PrincipalDocument,
    ProposalDocument,
    ProposalPage,
    RecordDocument,
    VersionPage,
)
from node.api.server.calls import Call
from node.api.server.paging import or_404, page, read_state
from node.api.server.problems import not_found

_ID_BYTES = 16


async def organizations(call: Call) -> web.Response:
    """The names and roles of all organizations."""
    return call.reply(OrganizationPage(tuple(await read_state(call, _organizations))))


def _organizations(state: StateReader) -> list[OrganizationDocument]:
    view, found = decoded(state), []
    for each in queries.organizations(state):
        owner, acting = organization_owner(each.id), acting_for(view, each.id)
        is_former = acting != each.id
        found.append(OrganizationDocument(each.id, owner, each.name, each.role, is_former, acting))
    return found


async def members(call: Call) -> web.Response:
    """The members, with which are suspended and which are validators, and the former ones."""
    return call.reply(
        await read_state(
            call,
            lambda state: MemberPage(
                queries.members(state),
                governance_queries.suspended_members(state),
                queries.validators(state).members,
                queries.former_members(state),
            ),
        )
    )


async def proposals(call: Call) -> web.Response:
    """All proposals to the members, including decided and expired ones."""
    return call.reply(
        ProposalPage(*await page(call, governance_queries.proposals, ProposalDocument))
    )


async def proposal(call: Call) -> web.Response:
    """One proposal with the votes on it."""
    wanted: bytes = call.arguments["id"]

    def read(state: StateReader) -> CountedProposal | None:
        entry = governance_queries.proposal(state, wanted)
        if entry is None:
            return None
        count = governance_queries.count_on(state, wanted, entry)
        votes = governance_queries.votes_on(state, wanted)
        subject = entry.subject
        card = card_fingerprint(subject.card) if isinstance(subject, OrganizationAdmit) else None
        return CountedProposal(wanted, entry, votes, count.voters, count.needed, card)

    return call.reply(or_404(await read_state(call, read), "proposal", "path.id"))


async def principal(call: Call) -> web.Response:
    """One principal with its keys. Everybody may know who is staff of whom: patients find them in
    their access log. Staff who know a patient's pseudonym get the keys to which a request for
    access, or the reason of an emergency, is sealed: before there is any basis."""
    wanted: bytes = call.arguments["id"]
    found = await read_state(call, lambda state: queries.principal(state, wanted))
    is_open = call.authenticated.kind not in PROXY_KINDS
    if found is None or not (
        is_open or found.kind not in PROXY_KINDS or await is_or_acts_for(call, wanted)
    ):
        raise not_found("principal", "path.id")
    key = found.encryption_key
    code = card_code(wanted, key) if key is not None and found.kind in PROXY_KINDS else None
    return call.reply(PrincipalDocument(wanted, found, code))


async def record(call: Call) -> web.Response:
    """The current version of a record."""
    wanted: bytes = call.arguments["id"]
    found = await read_state(call, lambda state: queries.record(state, wanted))
    if found is None or not await may_see(call, owner_of(wanted), category=category_of(found)):
        raise not_found("record", "path.id")
    return call.reply(RecordDocument(wanted, found))


async def record_versions(call: Call) -> web.Response:
    """All versions of a record, oldest first."""
    wanted: bytes = call.arguments["id"]
    limit: int = call.arguments["limit"]
    after: int = call.arguments["after"]
    found = await read_state(
        call, lambda state: queries.record_versions(state, wanted, limit + 1, after)
    )
    is_seen = await may_see(call, owner_of(wanted), category=category_of(*found))
    if not is_seen or (not found and after == 0):
        raise not_found("record", "path.id")
    following = found[limit - 1].version if len(found) > limit else None
    return call.reply(VersionPage(wanted, found[:limit], following))


async def categories(call: Call) -> web.Response:
    """Current epochs of an owner's category keys, by category and author."""
    owner: bytes = call.arguments["owner"]
    await check_owner(call, owner)
    limit: int = call.arguments["limit"]
    cursor: bytes = call.arguments["after"]
    after = (cursor[:_ID_BYTES], cursor[_ID_BYTES:]) if cursor else None
    found = await read_state(
        call, lambda state: queries.categories_of(state, owner, limit + 1, after)
    )
    shown = tuple(CategoryDocument(owner, *each) for each in found[:limit])
    following = (shown[-1].category + shown[-1].author).hex() if len(found) > limit else None
    return call.reply(CategoryPage(shown, following))


async def category(call: Call) -> web.Response:
    """The current epoch of one category key, or the requested one."""
    owner: bytes = call.arguments["owner"]
    category_id: bytes = call.arguments["category"]
    author: bytes = call.arguments["author"]
    epoch: int | None = call.arguments["epoch"]

    def read(state: StateReader) -> CategoryEntry | None:
        if epoch is None:
            return queries.category(state, owner, category_id, author)
        earlier = patient_queries.epoch(state, owner, category_id, author, epoch)
        return None if earlier is None else CategoryEntry(epoch, earlier.seals)

    found = await read_state(call, read)
    if found is None or not await may_see(call, owner, category=category_id):
        raise not_found("category", "path.category")
    return call.reply(CategoryDocument(owner, category_id, author, found))


def category_of(*versions: RecordEntry) -> bytes | None:
    """The category of a record, as far as `versions` of it tell."""
    return next((each.content.category for each in versions if each.content is not None), None)
