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
from cli.arguments import EXISTING_FILE, identifier
from cli.error_mapping import explain
from cli.options import moment
from cli.output import lines, print_document, print_progress, table
from cli.session import Invocation, Session, administrator_command, member_command
from client import endpoints
from client.api import decode
from client.errors import ClientError
from client.files import read_bounded
from client.models.consortium import CountedProposal
from client.models.node import ReadinessStatements
from client.models.paging import Listed
from ledger.schema.consortium import (
    OrganizationAdmit,
    OrganizationRelease,
    ParametersChange,
    ProposalEntry,
    RulesActivate,
    Subject,
    concerned,
)
from ledger.schema.fields import Side
from node.operator.errors import MalformedFile

READINESS_BYTES_MAX: Final = 65_536
ASK_S_MAX: Final = 5.0
"""The timeout for fetching a readiness statement. A node that is being removed is often down."""
_ID_BYTES: Final = 16


@click.group()
def proposal() -> None:
    """List proposals and vote on them.

    The other `medlock consortium` commands create proposals.
    """


@proposal.command("list")
@member_command
def list_command(invocation: Invocation) -> None:
    """List all proposals, including decided and expired ones."""

    async def act(session: Session) -> list[Listed[ProposalEntry]]:
        return [each async for each in session.api.items(endpoints.PROPOSALS)]

    found = sorted(invocation.run(act), key=lambda each: (each.entry.opened_ms, each.id))
    rows = [
        (
            each.id.hex(),
            each.entry.subject.__struct_config__.tag,
            _about(each.entry.subject),
            each.entry.organization,
            each.entry.status,
            moment(each.entry.expires_ms),
        )
        for each in found
    ]
    titles = ("proposal", "asks for", "about", "opened by", "status", "until")
    print_document(
        {"proposals": [*map(_document, found)]}, table(titles, rows, none="no proposals")
    )


@proposal.command()
@click.argument("proposal_id", metavar="PROPOSAL")
@member_command
def show(invocation: Invocation, proposal_id: str) -> None:
    """Show a proposal, the votes cast, and the number of votes needed."""
    wanted = identifier(proposal_id, _ID_BYTES, "PROPOSAL")

    counted = invocation.run(lambda session: session.api.get(endpoints.PROPOSAL, wanted))
    found = _counted(counted)
    head = {name: value for name, value in found.items() if name != "votes"}
    head["subject"] = _shown(counted.entry.subject)
    rows = [
        (each["organization"], each["side"], moment(each["voted_ms"])) for each in found["votes"]
    ]
    votes = table(("organization", "vote", "at"), rows, none="no votes yet")
    if counted.entry.status == "open":
        _say_consequences(counted.entry.subject)
    print_document(found, f"{lines(head)}\n\n{votes}")


@proposal.command()
@click.argument("proposal_id", metavar="PROPOSAL")
@click.argument("side", type=click.Choice(get_args(Side)))
@click.option(
    "--readiness",
    "files",
    type=EXISTING_FILE,
    multiple=True,
    help="A file with a readiness statement from a node's API, instead of --ask. Repeatable.",
)
@click.option(
    "--ask",
    "nodes",
    metavar="URL",
    multiple=True,
    help=(
        "Fetch a readiness statement from the node at URL. Repeatable. Default, without "
        "--readiness: all nodes of the test network, or the node that receives the vote."
    ),
)
@administrator_command
def vote(
    invocation: Invocation,
    proposal_id: str,
    side: Side,
    files: tuple[Path, ...],
    nodes: tuple[str, ...],
) -> None:
    """Vote for or against a proposal. Requires an administrator.

    Votes are final. If the proposal changes the validator set or the rules, the deciding vote must
    include readiness statements: from the candidate (admission), from a quorum of the remaining
    validators (removal), or from all validators (new rules).
    """
    wanted = identifier(proposal_id, _ID_BYTES, "PROPOSAL")
    given = [each for path in files for each in _read_readiness(path)]

    async def act(session: Session) -> dict[str, Any]:
        subject = (await session.api.get(endpoints.PROPOSAL, wanted)).entry.subject
        required_keys = (await session.api.get(endpoints.MEMBERS)).readiness_keys(subject)
        shown = _fitting(
            session, required_keys, [*given, *await _gathered(session, required_keys, nodes, files)]
        )
        builder = session.builder()
        builder.vote(wanted, side, shown)
        ready = [each.readiness.member for each in shown]
        made = await session.enact(builder, {"proposal": proposal_id, "side": side, "ready": ready})
        return {**made, "status": (await session.api.get(endpoints.PROPOSAL, wanted)).entry.status}

    made = invocation.run(act)
    print_document(
        made, f"voted {side} at height {made['height']}; the proposal is {made['status']}"
    )


def propose(invocation: Invocation, subject: Subject) -> None:
    """Opens a proposal and prints its id."""
    made = invocation.run(lambda session: open_proposal(session, subject))
    _say_consequences(subject)
    print_opened(made)


def _say_consequences(subject: Subject) -> None:
    """Warns about the irreversible consequences of removing a member."""
    if not isinstance(subject, OrganizationRelease):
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
            "which decrypt everything that was ever sealed to it. Before the deciding vote, "
            f"{successor} must vote in favor, and the operator of {member} must run medlock "
            f"consortium organization hand-over PROPOSAL --to {successor}."
        )


async def open_proposal(session: Session, subject: Subject) -> dict[str, Any]:
    """Opens a proposal; the document of what was done."""
    member = concerned(subject)
    if member is not None and not isinstance(subject, OrganizationAdmit):
        await session.organization(member)
    builder = session.builder()
    opened = builder.open_proposal(subject)
    return await session.enact(builder, {"proposal": opened.hex(), "subject": to_document(subject)})


def print_opened(made: Mapping[str, Any]) -> None:
    """Prints the result of `open_proposal`."""
    print_document(
        made,
        f"proposal {made['proposal']}\nopened at height {made['height']}; "
        f"each member votes with medlock consortium proposal vote {made['proposal']} for (or against)",
    )


def _about(subject: Subject) -> str:
    match subject:
        case ParametersChange():
            return " ".join(f"{each.name}={each.value}" for each in subject.values)
        case RulesActivate():
            return f"version {subject.version}"
        case _:
            return str(concerned(subject))


def _shown(subject: Subject) -> dict[str, Any]:
    """Returns the subject as shown to voters, with a card's fingerprint in place of its keys."""
    document: dict[str, Any] = to_document(subject)
    match subject:
        case OrganizationAdmit(card=card):
            return {
                "type": document["type"],
                "organization": card.id,
                "name": card.name,
                "role": card.role,
                "node": "-" if card.node is None else ", ".join(card.node.addresses),
                "fingerprint": card_fingerprint(card),
            }
        case ParametersChange():
            return {"type": document["type"], **{each.name: each.value for each in subject.values}}
        case _:
            return document


async def _gathered(
    session: Session,
    required_keys: Mapping[str, bytes],
    nodes: Sequence[str],
    files: Sequence[Path],
) -> list[SignedReadiness]:
    """Fetches readiness statements from nodes.

    Nodes that are unreachable or not ready are reported and skipped, because the ledger decides
    whether the remaining statements are enough.
    """
    if not required_keys:
        return []
    if not nodes and not files:
        network = session.endpoint.testnet
        known = network.nodes if network is not None else ()
        own = session.endpoint.address.base
        nodes = [each.api for each in known if each.org in required_keys] or [own]
    answers = await asyncio.gather(*(_shown_by(session, base) for base in nodes))
    return [each for answer in answers for each in answer]


async def _shown_by(session: Session, base: str) -> tuple[SignedReadiness, ...]:
    address = session.endpoint.address.elsewhere(base)
    there = dataclasses.replace(address, timeout_s=min(address.timeout_s, ASK_S_MAX))
    try:
        async with there.connect(session.wallet) as (api, _):
            return (await api.get(endpoints.READINESS)).readiness
    except ClientError as error:
        print_progress(f"no readiness statement from {base}: {explain(error).cause}")
        return ()


def _fitting(
    session: Session, required_keys: Mapping[str, bytes], found: Sequence[SignedReadiness]
) -> tuple[SignedReadiness, ...]:
    """Returns each required member's latest statement that is signed with its required key."""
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
        said = signed.readiness
        print_progress(
            f"{member} is at height {said.height} and supports rules up to version "
            f"{said.rules_version}"
        )
    return tuple(signed for _, signed in sorted(latest.items()))


def _read_readiness(path: Path) -> tuple[SignedReadiness, ...]:
    raw = read_bounded(path, READINESS_BYTES_MAX)
    try:
        return decode(ReadinessStatements, json.loads(raw[:READINESS_BYTES_MAX])).readiness
    except ClientError as refusal:
        raise MalformedFile(f"{path}: {refusal.cause}") from None
    except (ValueError, RecursionError):
        raise MalformedFile(f"{path} is not valid JSON") from None


def _document(each: Listed[ProposalEntry]) -> dict[str, Any]:
    return {"id": each.id.hex(), **to_document(each.entry)}


def _counted(found: CountedProposal) -> dict[str, Any]:
    return {
        **_document(Listed(found.id, found.entry)),
        "voters": found.voters,
        "needed": found.needed,
        "votes": [to_document(each) for each in found.votes],
    }
