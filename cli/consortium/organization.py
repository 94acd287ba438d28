"""`medlock consortium organization`: manages members and their keys."""

import re
from pathlib import Path
from typing import Any, Final, get_args

import click

from chain.card import Card, card_fingerprint
from chain.document import to_document
from chain.keys import EncryptionKey
from cli.arguments import EXISTING_FILE, Fingerprint, directory_instead, gs1_prefix, hex_id, require
from cli.consortium.proposal import propose, status_at
from cli.keys.key_replacement import OVERLAP_S_MAX, replace_organization_key
from cli.node.genesis import member_document, prefix_lines
from cli.output import column_table, json_option, lines, print_document, print_progress
from cli.records.bundle_submission import ledger_ms
from cli.session import Invocation, Session, administrator_command, member_command
from client import endpoints
from client.models.consortium import Consortium
from ledger.governance.departures import missing_keys
from ledger.ids import organization_owner
from ledger.records.custodians import joined_pairs
from ledger.schema.consortium import (
    OrganizationAdmit,
    OrganizationPrefixes,
    OrganizationReinstate,
    OrganizationRemove,
    OrganizationRestore,
    OrganizationSuspend,
)
from ledger.schema.custodians import (
    CUSTODIAN_NAMING,
    CUSTODIAN_PAIR,
    CUSTODIANS,
    KEY_HEIRS,
    Coverage,
    CustodiansApprove,
    CustodiansEntry,
    CustodiansName,
)
from ledger.schema.discovery import DiscoverySet
from ledger.schema.identity import ORGANIZATION_KEY, OrganizationEntry
from ledger.schema.record import SHARES
from ledger.schema.succession import FormerMemberEntry, KeyRange
from node.operator.directory import Directory, read_card
from node.operator.errors import InvalidArgument, InvalidMemberCard, TransactionRejected

_DISCOVERY_WARNING: Final = (
    "Warning: every hospital that is asked learns the name in the question. With its service key, "
    "it can tie that name to the pseudonyms found, also yours, and so to their metadata, including "
    "that restricted records exist. If your organization's name alone reveals a condition, run "
    "`medlock consortium organization discovery off`."
)


@click.group()
def organization() -> None:
    """Admit, suspend, restore or remove members; rotate your organization's key."""


@organization.command("list")
@member_command
async def list_command(session: Session) -> None:
    """List current and former members.

    Shows each member's role and node, and whether it is a validator or suspended.
    """
    consortium = await session.api.get(endpoints.MEMBERS)
    found = [_document(consortium, member) for member in consortium.members]
    members = column_table(
        found,
        organization="id",
        role="role",
        node=lambda row: row["node"] and row["node"]["addresses"][0],
        consensus=lambda row: "validator" if row["validator"] else row["node"] and "observer",
        status=lambda row: "suspended" if row["suspended"] else "active",
    )
    print_document(
        {"organizations": found, "former": [to_document(member) for member in consortium.former]},
        "\n".join([members, *prefix_lines(found, "id"), *map(_departure, consortium.former)]),
    )


def _departure(left: FormerMemberEntry) -> str:
    if left.successor is None:
        return f"{left.organization} has left without a successor. Lost: {left.loss}"
    lost = left.loss and f". Lost: {left.loss}"
    return f"{left.organization} has left; its successor is {left.successor}{lost}"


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
    joined = {field: ", ".join(document[field]) or None for field in ("gs1_prefixes", "addresses")}
    print_document(document, lines(document | joined))


_fingerprint_option: Final = click.option(
    "--fingerprint",
    "expected",
    type=Fingerprint(),
    help="Reject the card unless it has this fingerprint, as confirmed by the organization.",
)


@organization.command()
@click.argument("path", metavar="CARD", type=EXISTING_FILE)
@_fingerprint_option
@administrator_command
def admit(invocation: Invocation, path: Path, expected: str | None) -> None:
    """Propose to admit the organization described by CARD.

    Requires an administrator of any member. The new member's node starts as an observer; use
    `medlock consortium validator admit` to make it a validator.
    """
    card = _confirmed_card(path, expected)
    invocation.run(lambda session: propose(session, OrganizationAdmit(card)))


@organization.command()
@click.argument("name", metavar="ORG")
@click.argument("path", metavar="CARD", type=EXISTING_FILE)
@_fingerprint_option
@administrator_command
def restore(invocation: Invocation, name: str, path: Path, expected: str | None) -> None:
    """Propose to give the suspended member ORG the new keys in CARD.

    Requires an administrator of another member. ORG creates the card with `medlock init --restore`.
    If the proposal passes, ORG's suspension ends, and the keys of all its current staff and
    services stop working.
    """
    card = _confirmed_card(path, expected)
    invocation.run(lambda session: propose(session, OrganizationRestore(name, card)))


def _own_member(session: Session) -> str:
    if session.wallet.organization is None:
        raise InvalidArgument(
            "this wallet has no organization", fix="use an administrator's wallet"
        )
    return session.wallet.organization


def _confirmed_card(path: Path, expected: str | None) -> Card:
    card = read_card(path)
    found = card_fingerprint(card)
    if expected not in {None, found}:
        raise InvalidMemberCard(
            f"{path} has the fingerprint {found}",
            why="the fingerprint differs from the one passed to --fingerprint",
            fix="ask the organization for its card.json again",
        )
    print_progress(f"{card.id} ({card.name}, {card.role}) has the fingerprint {found}")
    return card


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
@click.argument("gs1_prefixes", metavar="[PREFIX]...", type=gs1_prefix, nargs=-1)
@administrator_command
async def prefixes(session: Session, name: str, gs1_prefixes: tuple[str, ...]) -> None:
    """Propose to replace all GS1 company prefixes of ORG.

    Requires an administrator of any member. Voters should ask GS1 whether ORG owns the prefixes.
    """
    await propose(session, OrganizationPrefixes(name, gs1_prefixes))


@organization.command()
@click.argument("name", metavar="ORG")
@click.option(
    "--successor",
    metavar="ORG",
    help="The member that takes over the removed member's patients and keys.",
)
@click.option("--loss", metavar="TEXT", help="What will be lost without a successor or a key.")
@click.option(
    "--lost-key",
    "lost",
    metavar="NUMBER[-NUMBER]",
    multiple=True,
    callback=lambda _context, _option, given: tuple(map(_parse_key_range, given)),
    help="A key or range of keys that ORG cannot hand over to its successor. Repeatable.",
)
@require(
    lambda given: (given["successor"] is None) + bool(given["lost"]) == bool(given["loss"]),
    "a removal needs --successor, --loss, or both together with --lost-key",
    "pass --successor ORG, or describe what will be lost with --loss TEXT",
)
@administrator_command
async def remove(
    session: Session, name: str, successor: str | None, loss: str | None, lost: tuple[KeyRange, ...]
) -> None:
    """Propose to remove ORG from the consortium permanently.

    Requires an administrator of any member. ORG must not be a validator. Its stock stays recorded
    under its name.
    """
    await propose(session, OrganizationRemove(name, successor, loss or "", lost))


def _parse_key_range(text: str) -> KeyRange:
    found = re.fullmatch(r"([0-9]{1,9})(?:-([0-9]{1,9}))?", text)
    if found is None:
        raise InvalidArgument(f"invalid --lost-key: {text!r}", fix="pass a number, or FIRST-LAST")
    return KeyRange(int(found[1]), int(found[2] or found[1]))


@organization.command("hand-over")
@click.argument("proposal", type=hex_id(16))
@click.option("--to", "successor", metavar="ORG", required=True, help="The successor.")
@member_command
async def hand_over(session: Session, proposal: bytes, successor: str) -> None:
    """Seal your organization's keys to the successor named in the approved PROPOSAL.

    Requires the service wallet. This cannot be undone: the successor can decrypt everything that
    was sealed to your organization, and your membership ends when its gateway accepts the keys.
    """
    member = session.wallet.organization
    entry = (await session.api.get(endpoints.PROPOSAL, proposal)).entry
    subject, check = entry.subject, f"medlock consortium proposal show {proposal.hex()}"
    if not isinstance(subject, OrganizationRemove) or (
        (subject.organization, subject.successor) != (member, successor)
    ):
        raise InvalidArgument(
            f"this is not a proposal to remove your organization with {successor} as its successor",
            fix=f"check the proposal with {check}",
        )
    consortium = await session.api.get(endpoints.MEMBERS)
    keys = {member.id: member.encryption_key for member in consortium.members}
    await _check_has_keys(session, subject, keys[subject.organization])
    # The ledger checks all of this too, but only after the sealed keys have left this machine.
    if (status := status_at(entry, await ledger_ms(session.api))) != "approved":
        wait = f"wait until {check} reports the status approved"
        raise InvalidArgument(
            f"the proposal is {status}, so no keys were handed over",
            why="keys cannot be taken back, so a handover needs the members' current approval",
            fix=wait if status == "open" else "have the removal proposed again",
        )
    if successor in consortium.suspended or successor not in keys:
        raise InvalidArgument(
            f"{successor} is suspended or has left, so no keys were handed over",
            why="keys cannot be taken back, and a suspended member's own keys may be stolen",
            fix="have the removal proposed again with an active member as the successor",
        )
    await _check_no_shares(session, subject.organization, successor)
    builder = session.api.builder()
    builder.hand_over(proposal, keys[successor])
    made = await session.submit(builder, proposal=proposal, successor=successor)
    print_document(
        made,
        f"keys sealed to {successor} at height {made['height']}; the removal takes effect when its "
        "gateway accepts them",
    )


async def _check_no_shares(session: Session, member: str, successor: str) -> None:
    """Raises `InvalidArgument` while a handover would give one member both shares of a key."""
    approved = await session.api.value(KEY_HEIRS.key(), KEY_HEIRS)
    heirs = approved.heirs if approved else ()
    for pair in sorted(joined_pairs(heirs, member)):
        if split := await session.api.value(CUSTODIAN_PAIR.key(*pair), CUSTODIAN_PAIR):
            raise InvalidArgument(
                f"{' and '.join(pair)} still have key shares, so no keys were handed over",
                why="one member would have both shares of other members' keys",
                fix=f"wait until the gateway of {successor} has erased them ({split.uses} left)",
            )


async def _check_has_keys(
    session: Session, subject: OrganizationRemove, current: EncryptionKey
) -> None:
    """Checks before a handover that the wallet has every encryption key that the departing
    organization has had, up to its `current` one, except those that the removal proposal `subject`
    declares lost. Raises `InvalidArgument` if not."""

    async def number_of(key: EncryptionKey) -> int:
        state_key = ORGANIZATION_KEY.key(subject.organization, key.hash)
        entry = await session.api.value(state_key, ORGANIZATION_KEY)
        return 0 if entry is None else entry.number

    count = await number_of(current)
    held = [await number_of(key.public) for key in session.wallet.organization_keys]
    if missing := missing_keys(count, held, subject.lost_keys):
        options = " ".join(f"--lost-key {span.first}-{span.last}" for span in missing)
        raise InvalidArgument(
            f"this wallet lacks some of the {count} encryption keys that the organization has had",
            why="the successor could not grant access to the records that those keys decrypt",
            fix=(
                "use the service wallet or a backup of it; if the keys are lost, have the removal "
                f"proposed again with {options} --loss TEXT"
            ),
        )


@organization.command()
@click.argument("switch", type=click.Choice(["on", "off"]))
@administrator_command
async def discovery(session: Session, switch: str) -> None:
    """Turn finding patients on or off for your hospital or clinic.

    While it is on, your clinicians can ask the other members that are on for a person, and theirs
    can ask you. Every asked hospital learns the name. Stay off if your organization's name alone
    reveals a condition.
    """
    owner = organization_owner(_own_member(session))
    done = await session.submit(DiscoverySet(owner, switch == "on"), discovery=switch)
    if switch == "on":
        print_progress(_DISCOVERY_WARNING)
    print_document(done, f"finding patients is {switch} from height {done['height']}")


@organization.command()
@click.argument("members", metavar="[ORG ORG]", nargs=-1)
@click.option(
    "--coverage",
    type=click.Choice(get_args(Coverage)),
    help="Emergency summaries or all unrestricted records (default: as before, or summaries).",
)
@click.option("--none", "dismiss", is_flag=True, help="Dismiss the custodians.")
@click.option("--approve", is_flag=True, help="Approve these custodians, as a privacy officer.")
@require(
    lambda given: (
        (len(given["members"]) == SHARES and not given["dismiss"])
        or not (given["members"] or given["coverage"] or given["approve"])
    ),
    "key custodians are named as a pair",
    "pass two other members, with or without --coverage, or pass only --none",
)
@administrator_command
async def custodians(
    session: Session,
    *,
    members: tuple[str, ...],
    coverage: Coverage | None,
    dismiss: bool,
    approve: bool,
) -> None:
    """Show or name your organization's two key custodians.

    An administrator names them. For a new custodian or a wider coverage, a privacy officer then
    repeats the command with --approve. Custodians grant keys while your node is down. If they
    collude, they can read all covered records without a log entry.
    """
    own = _own_member(session)
    entry = await session.api.value(CUSTODIANS.key(own), CUSTODIANS)
    entry = entry or CustodiansEntry((), "summaries")
    if members or dismiss:
        action = CustodiansApprove if approve else CustodiansName
        try:
            await session.submit(action(members, coverage or entry.coverage))
        except TransactionRejected as error:
            for index, member in enumerate(members):
                if error.field.endswith(f"members[{index}]"):
                    raise TransactionRejected(
                        f"{member} cannot be a key custodian",
                        why=error.why,
                        fix=error.fix,
                        origin=error,
                    ) from None
            raise
        entry = await session.api.value(CUSTODIANS.key(own), CUSTODIANS) or entry
    proposed = None
    if naming := await session.api.value(CUSTODIAN_NAMING.key(own), CUSTODIAN_NAMING):
        proposed = to_document(naming)
        print_progress(
            "A change is waiting for a privacy officer: medlock consortium organization custodians "
            f"{' '.join(naming.custodians.members)} --coverage {naming.custodians.coverage} "
            "--approve --as FILE"
        )
    elif members or dismiss:
        print_progress("Your gateway now updates the shares. `medlock status` shows its progress.")
    shown = {"custodians": ", ".join(entry.members) or "none", "coverage": entry.coverage}
    print_document(to_document(entry) | {"proposed": proposed}, lines(shown))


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

    The old key cannot decrypt anything written after the period given by --overlap. The new key is
    saved before it is submitted to the ledger. Back up the service wallet afterward.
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
        "gs1_prefixes": list(member.gs1_prefixes),
        "validator": member.id in consortium.validators,
        "suspended": member.id in consortium.suspended,
    }
