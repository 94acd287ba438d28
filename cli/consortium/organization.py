"""`medlock consortium organization`: the members of the consortium, their suspension and their keys."""

from pathlib import Path
from typing import Any

import click

from chain.card import card_fingerprint
from chain.document import to_document
from cli.arguments import EXISTING_FILE, Fingerprint, directory_instead, identifier
from cli.consortium.proposal import propose
from cli.keys.key_replacement import OVERLAP_S_MAX, replace_organization_key
from cli.node.genesis import member_document
from cli.output import json_option, lines, print_document, print_progress, table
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
    """List, admit, suspend, reinstate or release members; replace your own key."""


@organization.command("list")
@member_command
def list_command(invocation: Invocation) -> None:
    """List the members with their role and node, and whether they are validators or suspended;
    then the former members."""

    consortium = invocation.run(lambda session: session.api.get(endpoints.MEMBERS))
    found = [_document(consortium, each) for each in consortium.members]
    rows = [
        (
            each["id"],
            each["role"],
            "-" if each["node"] is None else each["node"]["addresses"][0],
            "votes" if each["validator"] else "follows" if each["node"] else "-",
            "suspended" if each["suspended"] else "-",
        )
        for each in found
    ]
    titles = ("organization", "role", "node", "consensus", "standing")
    print_document(
        {"organizations": found, "former": [to_document(each) for each in consortium.former]},
        "\n".join([table(titles, rows), *map(_departure, consortium.former)]),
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
    """Check the signatures of a member card, and show it with its fingerprint. Compare that with
    its author by phone: anybody can make a card in any name."""
    if path is None:
        if directory is None:
            raise InvalidArgument("no card is given", fix="give CARD or --dir DIR")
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
    help="The fingerprint that the organization has told you; another card is refused.",
)
@administrator_command
def admit(invocation: Invocation, path: Path, expected: str | None) -> None:
    """Propose to admit the organization of CARD, as an administrator of any member. Its node then
    follows the chain; `medlock consortium validator admit` gives it a seat."""
    card = read_card(path)
    found = card_fingerprint(card)
    if expected not in {None, found}:
        raise InvalidMemberCard(
            f"{path} has the fingerprint {found}",
            why="it is not the card whose fingerprint you were told",
            fix="ask the organization for its card.json again",
        )
    print_progress(f"{card.id} ({card.name}, {card.role}) has the fingerprint {found}")
    propose(invocation, OrganizationAdmit(card))


@organization.command()
@click.argument("name", metavar="ORG")
@administrator_command
def suspend(invocation: Invocation, name: str) -> None:
    """Propose to suspend ORG, as an administrator of any member."""
    propose(invocation, OrganizationSuspend(name))


@organization.command()
@click.argument("name", metavar="ORG")
@administrator_command
def reinstate(invocation: Invocation, name: str) -> None:
    """Propose to lift the suspension of ORG, as an administrator of any member."""
    propose(invocation, OrganizationReinstate(name))


@organization.command()
@click.argument("name", metavar="ORG")
@click.option("--successor", metavar="ORG", help="The member that takes over patients and keys.")
@click.option("--loss", metavar="TEXT", help="Without a successor: tell the voters what is lost.")
@administrator_command
def remove(invocation: Invocation, name: str, successor: str | None, loss: str | None) -> None:
    """Propose to release ORG from the consortium for good, as an administrator of any member. It
    must have no seat, no goods and no open shipments."""
    if (successor is None) == (not loss):
        raise InvalidArgument(
            "a proposal to release a member needs either a successor or a loss",
            fix="give --successor ORG, or say with --loss TEXT what is lost without one",
        )
    propose(invocation, OrganizationRelease(name, successor, loss or ""))


@organization.command("hand-over")
@click.argument("proposal_id", metavar="PROPOSAL")
@click.option("--to", "successor", metavar="ORG", required=True, help="The successor.")
@member_command
def hand_over(invocation: Invocation, proposal_id: str, successor: str) -> None:
    """Seal your organization's encryption keys to the successor that PROPOSAL names, with the
    service wallet. This cannot be taken back: even if the proposal fails, the successor can open
    everything that was sealed to your organization."""
    wanted = identifier(proposal_id, 16, "PROPOSAL")

    async def act(session: Session) -> dict[str, Any]:
        wallet = session.wallet
        subject = (await session.api.get(endpoints.PROPOSAL, wanted)).entry.subject
        if wallet.organization is None or subject != OrganizationRelease(
            wallet.organization, successor, ""
        ):
            raise InvalidArgument(
                f"this is no proposal to release your organization with {successor} as successor",
                fix=f"medlock consortium proposal show {proposal_id} says what it asks for",
            )
        await session.organization(successor)
        keys = {each.id: each.encryption_key for each in await session.api.members()}
        if all(each.public != keys[wallet.organization] for each in wallet.organization_keys):
            raise InvalidArgument(
                "this wallet does not have the organization's present encryption key",
                fix="use the service wallet: give the node's directory with --dir, and no --as",
            )
        builder = session.builder()
        builder.hand_over(wanted, keys[wallet.organization], keys[successor])
        return await session.enact(builder, {"proposal": proposal_id, "successor": successor})

    made = invocation.run(act)
    print_document(
        made,
        f"the keys are sealed to {successor} since height {made['height']}; the proposal can be "
        "decided once its gateway has accepted them",
    )


@organization.command("rotate-key")
@click.option(
    "--service-wallet",
    help="For an organization without a gateway: the wallet that gets the new key.",
)
@click.option(
    "--overlap",
    "overlap_s",
    type=click.IntRange(0, OVERLAP_S_MAX),
    default=3_600,
    show_default=True,
    help="Seconds for which transactions that are sealed to the old key may still be under way.",
)
@administrator_command
def rotate_key(invocation: Invocation, service_wallet: str | None, overlap_s: int) -> None:
    """Replace the organization's encryption key, as its administrator.

    The old key opens nothing that is written after the overlap. The new one is on disk before the
    ledger knows it; back up the service wallet afterwards.
    """
    made = invocation.run(
        lambda session: replace_organization_key(
            invocation, session, service_wallet, 1_000 * overlap_s
        )
    )
    print_document(
        made,
        f"{made['organization']} has a new encryption key since height {made['height']}; the "
        f"overlap ends in {overlap_s} s. Back up the service wallet now.",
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
