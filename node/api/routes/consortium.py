"""Routes for organizations, their principals, and governance proposals."""

from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import replace

from chain.card import card_fingerprint
from chain.genesis import PARAMETER_RANGES
from client import endpoints
from client.models.consortium import (
    Consortium,
    CountedProposal,
    OrganizationList,
    OrganizationSummary,
    PrincipalDetails,
    ProposedParameter,
    RemainingGoods,
    StaffMember,
)
from client.models.paging import Page
from client.wallets.wallet import card_code
from ledger import queries
from ledger.governance import queries as governance_queries
from ledger.identity.links import person_of
from ledger.ids import organization_owner
from ledger.records.scopes import is_closed
from ledger.request import is_blocked
from ledger.schema.consortium import (
    OrganizationAdmit,
    OrganizationRemove,
    OrganizationRestore,
    ParametersChange,
    Subject,
)
from ledger.schema.identity import PROXY_KINDS
from ledger.state import StateReader, decoded
from ledger.succession import acting_for
from node.api.auth.access import ANY_TOKEN, COMMON_DATA, Scope, scoped
from node.api.auth.visibility import is_or_acts_for, own_organization
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_page, read_state
from node.api.server.parameters import MEMBER, identifier, paginated
from node.api.server.problems import not_found
from node.api.server.routing import Router
from node.backend import ViewUnavailable
from storage.protocols import StateSnapshot
from supply.view.answers.deliveries import open_deliveries
from supply.view.rules.goods import Stock
from supply.view.snapshot import Snapshot

ROUTES: Final = Router()
REMAINING_GOODS_MAX: Final = 100


@ROUTES.get(endpoints.ORGANIZATIONS, ANY_TOKEN)
async def list_organizations(call: Call) -> OrganizationList:
    """Lists the names, roles and owner IDs of all current and former members."""

    def read(state: StateReader) -> Iterator[OrganizationSummary]:
        view = decoded(state)
        for organization in queries.organizations(state):
            owner, acting = organization_owner(organization.id), acting_for(view, organization.id)
            yield OrganizationSummary(
                organization.id,
                owner,
                organization.name,
                organization.role,
                acting != organization.id,
                acting,
            )

    return OrganizationList(await read_state(call, lambda state: tuple(read(state))))


@ROUTES.get(endpoints.MEMBERS, ANY_TOKEN)
async def list_members(call: Call) -> Consortium:
    """Lists the members with their keys, and shows which are suspended and which are validators."""

    def read(state: StateReader) -> Consortium:
        suspended = governance_queries.suspended_members(state)
        validators, former = queries.validators(state).members, queries.former_members(state)
        return Consortium(queries.members(state), suspended, validators, former)

    return await read_state(call, read)


@ROUTES.get(
    endpoints.STAFF, scoped(Scope.LEDGER_READ, Scope.ORGANIZATION_READ), MEMBER, *paginated(16)
)
async def list_staff(call: Call) -> Page[StaffMember]:
    """Lists an organization's people, devices and services."""
    member = (
        call.arguments["member"] if call.may(Scope.LEDGER_READ) else await own_organization(call)
    )
    found = await read_state(call, lambda state: queries.organization(state, member))
    or_404(found, "organization", "path.member")

    def rows(state: StateReader, limit: int, after: bytes) -> list[tuple[Any, ...]]:
        ids = queries.staff_of(state, member, limit, after)
        view = decoded(state)
        found = [(principal, queries.principal(view, principal)) for principal in ids]
        return [
            (principal, entry.kind, entry.leased, is_blocked(view, entry), entry.purposes)
            for principal, entry in found
            if entry
        ]

    return await read_page(call, rows, StaffMember)


@ROUTES.get(endpoints.PRINCIPAL, ANY_TOKEN, identifier("id", 16, "the principal's ID"))
async def get_principal(call: Call) -> PrincipalDetails:
    """Returns a principal with its public keys.

    Any caller may look up staff, because staff appear in patients' access logs. Staff may look up
    any patient by pseudonym, because an access request or the reason for a break-glass access must
    be sealed to the patient's key before any permission exists.
    """
    principal = call.arguments["id"]
    found = await read_state(call, lambda state: queries.principal(state, principal))
    is_staff = call.authenticated.kind not in PROXY_KINDS
    if found is None or not (
        is_staff or found.kind not in PROXY_KINDS or await is_or_acts_for(call, principal)
    ):
        raise not_found("principal", "path.id")
    key = found.encryption_key
    code = card_code(principal, key) if key is not None and found.kind in PROXY_KINDS else None

    def details(state: StateSnapshot) -> PrincipalDetails:
        view = decoded(state)
        person = person_of(view, principal)
        join = person.join(principal)
        card = principal if join is None or is_closed(view, join.other) else join.other
        governors = person.governors(principal, call.next_block_ms(state))
        survivor = person.survivor(principal)
        merged_into = None if survivor == principal else survivor
        return PrincipalDetails(principal, found, code, governors, card, merged_into)

    return await read_state(call, details)


@ROUTES.get(endpoints.PROPOSALS, COMMON_DATA, *paginated(16))
async def list_proposals(call: Call) -> Page[Any]:
    """Lists all proposals, including decided and expired ones."""
    return await read_page(call, governance_queries.proposals, endpoints.PROPOSALS.item)


@ROUTES.get(endpoints.PROPOSAL, COMMON_DATA, identifier("id", 16, "the proposal's ID"))
async def get_proposal(call: Call) -> CountedProposal:
    """Returns a proposal with its votes and the number of votes that it needs."""
    proposal = call.arguments["id"]

    def read(state: StateReader) -> CountedProposal:
        entry = or_404(governance_queries.proposal(state, proposal), "proposal", "path.id")
        count = governance_queries.count_on(state, proposal, entry)
        votes, subject = governance_queries.votes_on(state, proposal), entry.subject
        card = None
        if isinstance(subject, OrganizationAdmit | OrganizationRestore):
            card = card_fingerprint(subject.card)
        changed = tuple(_proposed_parameters(state, subject))
        voters, needed = count.voters, count.needed
        return CountedProposal(proposal, entry, votes, voters, needed, card, None, changed)

    counted = await read_state(call, read)
    removal = counted.entry.subject
    if not isinstance(removal, OrganizationRemove):
        return counted
    try:
        goods = await call.backend.read_goods(
            lambda snapshot, _: _remaining_goods(snapshot, removal.organization)
        )
    except ViewUnavailable:  # Members must be able to vote during a rebuild.
        goods = RemainingGoods((), (), (), is_complete=False)
    return replace(counted, goods=goods)


def _proposed_parameters(state: StateReader, subject: Subject) -> Iterator[ProposedParameter]:
    if not isinstance(subject, ParametersChange):
        return
    current = queries.parameters(state)
    for proposed in subject.values:
        name, meaning = proposed.name, PARAMETER_RANGES[proposed.name].meaning
        yield ProposedParameter(name, meaning, getattr(current, name), proposed.value)


def _remaining_goods(snapshot: Snapshot, member: str) -> RemainingGoods:
    limit = REMAINING_GOODS_MAX
    lots = sorted(key.lot for key in snapshot.counters(Stock, member, "active"))
    sent = sorted(entry.event for entry in open_deliveries(snapshot, sender=member))
    due = sorted(entry.event for entry in open_deliveries(snapshot, receiver=member))
    is_current = not snapshot.is_behind and not snapshot.parked()
    is_complete = is_current and max(len(lots), len(sent), len(due)) <= limit
    return RemainingGoods(tuple(lots[:limit]), tuple(sent[:limit]), tuple(due[:limit]), is_complete)
