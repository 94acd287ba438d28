"""`medlock consortium organization`: admits, suspends and removes members, and rotates keys."""

from pathlib import Path
from typing import Any

import click

from chain.card import card_fingerprint
from chain.document import to_document
from cli.arguments import EXISTING_FILE, Fingerprint, directory_instead, hex_id, require
from cli.consortium.proposal import propose
from cli.keys.key_replacement import OVERLAP_S_MAX, replace_organization_key
from cli.node.genesis import member_document
from cli.output import column_table, json_option, lines, print_document, print_progress
from cli.session import Invocation, Session, administrator_command, member_command
from client import endpoints
from client.models.consortium import Consortium
from ledger.schema.consortium import (
    OrganizationAdmit,
    OrganizationReinstate,
    OrganizationRelease,
    OrganizationSuspend,
)
from ledger.schema.identity import OrganizationEntry
from ledger.schema.succession import FormerMemberEntry
from node.operator.directory import Directory, read_card
from node.operator.errors import InvalidArgument, InvalidMemberCard


@click.group()
def organization() -> None:
    """List, admit, suspend or remove members; rotate your key."""


@organization.command("list")
@member_command
async def list_command(session: Session) -> None:
    """List current and former members.

    Shows each member's role and node, and whether it is a validator or suspended.
    """
    consortium = await session.api.get(endpoints.MEMBERS)
    found = [_document(consortium, each) for each in consortium.members]
    members = column_table(
        found,
        organization="id",
        role="role",
        node=lambda each: each["node"] and each["node"]["addresses"][0],
        consensus=lambda each: "validator" if each["validator"] else each["node"] and "observer",
        status=lambda each: "suspended" if each["suspended"] else "active",
    )
    print_document(
        {"organizations": found, "former": [to_document(each) for each in consortium.former]},
        "\n".join([members, *map(_departure, consortium.former)]),
    )


def _departure(left: FormerMemberEntry) -> str:
    if left.successor is None:
        return f"{left.organization} has left without a successor. Lost: {left.loss}"
    return f"{left.organization} has left; its successor is {left.successor}"


@organization.command("card")
@click.argument("path", metavar="[CARD]", type=EXISTING_FILE, required=False)
@directory_instead("CARD")
@json_option
def card_command(path: Path | None, directory: Path | None) -> None:
    """Verify a member card and show its fingerprint.

    Anyone can create a card in any name, so confirm the fingerprint with its author by phone.
    """
    if path is None:
        if directory is None:
            raise InvalidArgument("no card specified", fix="pass CARD or --dir DIR")
        path = Directory(directory).card_path
    document = member_document(read_card(path))
    print_document(
        document, lines(document | {"addresses": ", ".join(document["addresses"]) or None})
    )


@organization.command()
@click.argument("path", metavar="CARD", type=EXISTING_FILE)
@click.option(
    "--fingerprint",
    "expected",
    type=Fingerprint(),
    help="Reject the card unless it has this fingerprint, as confirmed by the organization.",
)
@administrator_command
def admit(invocation: Invocation, path: Path, expected: str | None) -> None:
    """Propose to admit the organization described by CARD.

    Requires an administrator of any member. The new member's node starts as an observer; use
    `medlock consortium validator admit` to make it a validator.
    """
    card = read_card(path)
    found = card_fingerprint(card)
    if expected not in {None, found}:
        raise InvalidMemberCard(
            f"{path} has the fingerprint {found}",
            why="the fingerprint differs from the one passed to --fingerprint",
            fix="ask the organization for its card.json again",
        )
    print_progress(f"{card.id} ({card.name}, {card.role}) has the fingerprint {found}")
    invocation.run(lambda session: propose(session, OrganizationAdmit(card)))


@organization.command()
@click.argument("name", metavar="ORG")
@administrator_command
async def suspend(session: Session, name: str) -> None:
    """Propose to suspend ORG. Requires an administrator of any member."""
    await propose(session, OrganizationSuspend(name))


@organization.command()
@click.argument("name", metavar="ORG")
@administrator_command
async def reinstate(session: Session, name: str) -> None:
    """Propose to end the suspension of ORG. Requires an administrator of any member."""
    await propose(session, OrganizationReinstate(name))


@organization.command()
@click.argument("name", metavar="ORG")
@click.option(
    "--successor",
    metavar="ORG",
    help="The member that takes over the removed member's patients and keys.",
)
@click.option("--loss", metavar="TEXT", help="If there is no successor, what will be lost.")
@require(
    lambda given: (given["successor"] is None) == bool(given["loss"]),
    "a removal needs exactly one of --successor and --loss",
    "pass --successor ORG, or describe what will be lost with --loss TEXT",
)
@administrator_command
async def remove(session: Session, name: str, successor: str | None, loss: str | None) -> None:
    """Propose to remove ORG from the consortium permanently.

    Requires an administrator of any member. ORG must not be a validator. Its stock stays recorded
    under its name.
    """
    await propose(session, OrganizationRelease(name, successor, loss or ""))


@organization.command("hand-over")
@click.argument("proposal", type=hex_id(16))
@click.option("--to", "successor", metavar="ORG", required=True, help="The successor.")
@member_command
async def hand_over(session: Session, proposal: bytes, successor: str) -> None:
    """Seal your organization's keys to the successor named in PROPOSAL.

    Requires the service wallet. This cannot be undone: even if the proposal fails, the successor
    can decrypt everything that was sealed to your organization.
    """
    member = session.wallet.organization
    subject = (await session.api.get(endpoints.PROPOSAL, proposal)).entry.subject
    if member is None or subject != OrganizationRelease(member, successor, ""):
        raise InvalidArgument(
            f"this is not a proposal to remove your organization with {successor} as its successor",
            fix=f"check the proposal with medlock consortium proposal show {proposal.hex()}",
        )
    await session.organization(successor)
    keys = {each.id: each.encryption_key for each in await session.api.members()}
    if all(each.public != keys[member] for each in session.wallet.organization_keys):
        raise InvalidArgument(
            "this wallet does not have the organization's current encryption key",
            fix="use the service wallet: pass the node's directory with --dir and omit --as",
        )
    builder = session.builder()
    builder.hand_over(proposal, keys[member], keys[successor])
    made = await session.submit(builder, proposal=proposal, successor=successor)
    print_document(
        made,
        f"keys sealed to {successor} at height {made['height']}; the proposal can be decided once "
        "its gateway has accepted them",
    )


@organization.command("rotate-key")
@click.option(
    "--service-wallet",
    help="The wallet that stores the new key, if the organization runs no gateway.",
)
@click.option(
    "--overlap",
    "overlap_s",
    type=click.IntRange(0, OVERLAP_S_MAX),
    default=3_600,
    show_default=True,
    help="Seconds during which transactions sealed to the old key are still accepted.",
)
@administrator_command
def rotate_key(invocation: Invocation, service_wallet: str | None, overlap_s: int) -> None:
    """Replace your organization's encryption key. Requires an administrator.

    The old key cannot decrypt anything written after the overlap. The new key is saved before it is
    submitted to the ledger. Back up the service wallet afterward.
    """
    made = invocation.run(
        lambda session: replace_organization_key(
            invocation, session, service_wallet, 1_000 * overlap_s
        )
    )
    print_document(
        made,
        (
            f"{made['organization']} has a new encryption key as of height {made['height']}; the "
            f"old key is accepted for another {overlap_s} s. Back up the service wallet now."
        ),
    )


def _document(consortium: Consortium, member: OrganizationEntry) -> dict[str, Any]:
    node = member.node
    return {
        "id": member.id,
        "name": member.name,
        "role": member.role,
        "node": None
        if node is None
        else {"consensus_key": node.consensus_key.hex(), "addresses": list(node.addresses)},
        "validator": member.id in consortium.validators,
        "suspended": member.id in consortium.suspended,
    }
