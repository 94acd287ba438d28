"""`medlock consortium proposal`: lists proposals and casts votes."""

import asyncio
import dataclasses
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, get_args

import click

from chain.card import card_fingerprint
from chain.document import to_document
from chain.errors import InvalidMessage
from chain.readiness import SignedReadiness, check_readiness
from cli.arguments import EXISTING_FILE, hex_id
from cli.connection import Address
from cli.error_mapping import explain
from cli.options import entry_document
from cli.output import column_table, lines, one_line, print_document, print_list, print_progress
from cli.records.bundle_submission import ledger_ms
from cli.session import Session, administrator_command, member_command
from client import endpoints
from client.api import decode
from client.errors import ClientError
from client.files import read_bounded
from client.models.consortium import RemainingGoods
from client.models.node import ReadinessStatements
from ledger.schema.consortium import (
    OrganizationAdmit,
    OrganizationRemove,
    OrganizationRestore,
    ParametersChange,
    ProposalEntry,
    ProposalRecount,
    RulesActivate,
    RulesCancel,
    Subject,
    concerned,
)
from ledger.schema.fields import Side
from node.operator.errors import MalformedFile
from testnet.network import node_api

READINESS_BYTES_MAX: Final = 65_536
FETCH_S_MAX: Final = 5.0
"""The timeout for fetching a readiness statement. It is short because the node may be down."""
_PENDING: Final = ("open", "approved")


@click.group()
def proposal() -> None:
    """List proposals and vote on them.

    The other `medlock consortium` commands create proposals.
    """


@proposal.command("list")
@member_command
async def list_command(session: Session) -> None:
    """List all proposals, including decided and expired ones."""
    found = [proposal async for proposal in session.api.items(endpoints.PROPOSALS)]
    found.sort(key=lambda proposal: (proposal.entry.opened_ms, proposal.id))
    at_ms = await ledger_ms(session.api)
    print_list(
        "proposals",
        [
            entry_document(
                proposal,
                about=_about(proposal.entry.subject),
                status=status_at(proposal.entry, at_ms),
            )
            for proposal in found
        ],
        proposal="id",
        type=lambda row: row["subject"]["type"],
        about="about",
        opened_by="organization",
        status="status",
        until="expires_ms",
    )


@proposal.command()
@click.argument("proposal", type=hex_id(16))
@member_command
async def show(session: Session, proposal: bytes) -> None:
    """Show a proposal, the votes cast, and the number of votes needed."""
    found = await session.api.get(endpoints.PROPOSAL, proposal)
    status = status_at(found.entry, await ledger_ms(session.api))
    head = entry_document(found, status=status, voters=found.voters, needed=found.needed)
    votes = [to_document(vote) for vote in found.votes]
    if status in _PENDING:
        _warn_of_consequences(found.entry.subject)
    cast = column_table(
        votes, "no votes yet", organization="organization", vote="side", at="voted_ms"
    )
    parts = [lines(head | {"subject": _shown(found.entry.subject)}), cast]
    goods = None if found.goods is None else to_document(found.goods)
    if found.goods is not None:
        parts.append(_describe_goods(found.goods))
    print_document(head | {"votes": votes, "goods": goods}, "\n\n".join(parts))


def status_at(entry: ProposalEntry, at_ms: int) -> str:
    """Returns a proposal's status at `at_ms`, including `expired`, which is never stored."""
    return "expired" if entry.status in _PENDING and at_ms >= entry.expires_ms else entry.status


def _describe_goods(goods: RemainingGoods) -> str:
    listed = [
        *(f"  lot {one_line(lot)}" for lot in goods.lots),
        *(
            f"  shipment {shipment}, which can still be received"
            for shipment in goods.shipments_from
        ),
        *(f"  shipment {shipment}, which its sender can void" for shipment in goods.shipments_to),
        *([] if goods.is_complete else ["  and more"]),
    ]
    if not listed:
        return "The member leaves no goods behind."
    return "\n".join(["These goods stay recorded under the member's name:", *listed])


_readiness_option = click.option(
    "--readiness",
    "given",
    callback=lambda _context, _option, paths: [
        statement for path in paths for statement in _read_readiness(path)
    ],
    type=EXISTING_FILE,
    multiple=True,
    help="A file with a readiness statement from a node's API, instead of --ask. Repeatable.",
)
_ask_option = click.option(
    "--ask",
    "nodes",
    metavar="URL",
    multiple=True,
    help=(
        "Fetch a readiness statement from the node at URL. Repeatable. Default, without "
        "--readiness: the node that receives the vote or, in a test network, every node needed."
    ),
)


@proposal.command()
@click.argument("proposal", type=hex_id(16))
@click.argument("side", type=click.Choice(get_args(Side)))
@_readiness_option
@_ask_option
@administrator_command
async def vote(
    session: Session,
    proposal: bytes,
    side: Side,
    given: list[SignedReadiness],
    nodes: tuple[str, ...],
) -> None:
    """Vote for or against a proposal. Requires an administrator.

    Votes are final. If the proposal changes the validator set or the rules, the deciding vote must
    include readiness statements: from the new validator for an admission, from a quorum of the
    remaining validators for a removal, or from all validators for new rules.
    """
    statements = await _readiness_for(session, proposal, given, nodes)
    builder = session.api.builder()
    builder.vote(proposal, side, statements)
    ready = [statement.readiness.member for statement in statements]
    made = await session.submit(builder, proposal=proposal, side=side, ready=ready)
    made["status"] = (await session.api.get(endpoints.PROPOSAL, proposal)).entry.status
    print_document(
        made, f"voted {side} at height {made['height']}; the proposal is {made['status']}"
    )


@proposal.command()
@click.argument("proposal", type=hex_id(16))
@_readiness_option
@_ask_option
@administrator_command
async def recount(
    session: Session, proposal: bytes, given: list[SignedReadiness], nodes: tuple[str, ...]
) -> None:
    """Count the votes again, and apply the proposal if it passes. Requires an administrator.

    A recount helps in two cases. An open proposal may need fewer votes than before, because members
    have been suspended or removed. And for 14 days after a proposal to suspend a member has
    expired, a recount ignores the members that did not vote.
    """
    statements = await _readiness_for(session, proposal, given, nodes)
    made = await session.submit(ProposalRecount(proposal, statements), proposal=proposal)
    print_document(made, f"recounted at height {made['height']}; the proposal has passed")


async def _readiness_for(
    session: Session, proposal: bytes, given: list[SignedReadiness], nodes: Sequence[str]
) -> tuple[SignedReadiness, ...]:
    """Returns the readiness statements to include in a vote on `proposal`. `given` has the
    statements that the user supplied as files. More are fetched from running nodes if the user
    listed API URLs in `nodes`, or if `given` is empty."""
    subject = (await session.api.get(endpoints.PROPOSAL, proposal)).entry.subject
    required_keys = (await session.api.get(endpoints.MEMBERS)).readiness_keys(subject)
    if required_keys and (nodes or not given):
        given += await _fetch_statements(session, required_keys, nodes)
    return _select_statements(session, required_keys, given)


async def propose(session: Session, subject: Subject) -> None:
    """Opens a governance proposal for the change `subject`, and prints the proposal's ID."""
    member = concerned(subject)
    if member is not None and not isinstance(subject, OrganizationAdmit):
        await session.api.organization_id(member)
    builder = session.api.builder()
    opened = builder.open_proposal(subject)
    made = await session.submit(builder, proposal=opened, subject=to_document(subject))
    _warn_of_consequences(subject)
    print_document(
        made,
        f"proposal {made['proposal']}\nopened at height {made['height']}; each member votes with "
        f"medlock consortium proposal vote {made['proposal']} for (or against)",
    )


def _warn_of_consequences(subject: Subject) -> None:
    """Prints a warning about the consequences if a proposal restores or removes a member."""
    if isinstance(subject, OrganizationRestore):
        print_progress(
            f"The creator of this card will control {subject.organization}. Before you vote, call "
            "someone you know there and compare the card's fingerprint."
        )
    if not isinstance(subject, OrganizationRemove):
        return
    member, successor = subject.organization, subject.successor
    if successor is None:
        print_progress(
            f"Without a successor, no node can grant keys for the records that {member} wrote. "
            "Only patients, and readers who already have a key or get one from the patient, can "
            "still decrypt them; emergency access cannot. Its patients can no longer be "
            "activated, recover lost keys or be merged, and they lose those records if they lose "
            "their keys. Verification requests for its products go unanswered, and only a "
            "regulator can recall them."
        )
    else:
        print_progress(
            f"{successor} takes over the patients of {member} and receives its encryption keys, "
            "which decrypt everything that was ever sealed to it. The removal needs the vote of "
            f"{successor}. Once it is approved, the operator of {member} must run medlock "
            f"consortium organization hand-over PROPOSAL --to {successor}."
        )


def _about(subject: Subject) -> str:
    match subject:
        case ParametersChange():
            return " ".join(f"{parameter.name}={parameter.value}" for parameter in subject.values)
        case RulesActivate() | RulesCancel():
            return f"version {subject.version}"
        case _:
            return str(concerned(subject))


def _shown(subject: Subject) -> dict[str, Any]:
    """Returns a proposal's subject for display, with a fingerprint in place of public keys."""
    document: dict[str, Any] = to_document(subject)
    match subject:
        case OrganizationAdmit(card=card) | OrganizationRestore(card=card):
            return {
                "type": document["type"],
                "organization": card.id,
                "name": card.name,
                "role": card.role,
                "gs1_prefixes": " ".join(card.gs1_prefixes) or "-",
                "node": "-" if card.node is None else ", ".join(card.node.addresses),
                "fingerprint": card_fingerprint(card),
            }
        case ParametersChange():
            return {
                "type": document["type"],
                **{parameter.name: parameter.value for parameter in subject.values},
            }
        case _:
            return document


async def _fetch_statements(
    session: Session, required_keys: Mapping[str, bytes], nodes: Sequence[str]
) -> list[SignedReadiness]:
    """Fetches readiness statements from the API URLs in `nodes`. If `nodes` is empty, asks the
    session's node or, in a test network, the node of each member in `required_keys`, which maps
    members to their consensus keys.

    Nodes that are unreachable or not ready are reported and skipped, because the ledger decides
    whether the remaining statements are enough.
    """
    own, network = session.endpoint.address, session.endpoint.testnet
    addresses = [own.elsewhere(base) for base in nodes]
    if not nodes and network is not None:
        names = (node.name for node in network.validators if node.org in required_keys)
        addresses = [Address(*node_api(network, name), own.timeout_s) for name in names]
    responses = await asyncio.gather(
        *(_fetch_from(session, address) for address in addresses or [own])
    )
    return [statement for response in responses for statement in response]


async def _fetch_from(session: Session, address: Address) -> tuple[SignedReadiness, ...]:
    limited = dataclasses.replace(address, timeout_s=min(address.timeout_s, FETCH_S_MAX))
    try:
        async with limited.connect(session.wallet) as (api, _):
            return (await api.get(endpoints.READINESS)).readiness
    except ClientError as error:
        print_progress(f"no readiness statement from {address.base}: {explain(error).cause}")
        return ()


def _select_statements(
    session: Session, required_keys: Mapping[str, bytes], found: Sequence[SignedReadiness]
) -> tuple[SignedReadiness, ...]:
    """Picks from `found` the latest valid readiness statement of each member in `required_keys`,
    which maps members to the consensus keys that must have signed."""
    latest: dict[str, SignedReadiness] = {}
    for signed in found:
        statement = signed.readiness
        if required_keys.get(statement.member) != statement.consensus_key:
            continue
        try:
            check_readiness(signed, session.network.genesis_hash)
        except InvalidMessage:
            print_progress(
                f"ignoring the readiness statement of {statement.member}: invalid signature"
            )
            continue
        if (
            statement.member not in latest
            or latest[statement.member].readiness.at_ms < statement.at_ms
        ):
            latest[statement.member] = signed
    for member, signed in sorted(latest.items()):
        ready = signed.readiness
        print_progress(
            f"{member} is at height {ready.height} and supports rules up to version "
            f"{ready.rules_version}"
        )
        if not ready.has_all_content:
            print_progress(
                f'{member} lacks content: a new validator needs storage.keep = "all", and must '
                "have fetched all attachments"
            )
    return tuple(signed for _, signed in sorted(latest.items()))


def _read_readiness(path: Path) -> tuple[SignedReadiness, ...]:
    raw = read_bounded(path, READINESS_BYTES_MAX)
    try:
        return decode(ReadinessStatements, json.loads(raw[:READINESS_BYTES_MAX])).readiness
    except ClientError as error:
        raise MalformedFile(f"{path}: {error.cause}", origin=error) from None
    except ValueError, RecursionError:
        raise MalformedFile(f"{path} is not valid JSON") from None
