"""`medlock genesis`: creates a network's genesis file from member cards, and shows it."""

import time
from pathlib import Path
from typing import Any

import click
from msgspec.structs import asdict

from chain.card import card_fingerprint
from chain.genesis import TESTNET_PARAMETERS, Genesis, Member
from chain.text import fingerprint
from cli.arguments import EXISTING_FILE, directory_instead, genesis_file, output_option
from cli.output import json_option, lines, print_document, print_progress, table
from client.genesis_file import save_genesis
from node.operator.directory import Directory, read_card, read_genesis
from node.operator.errors import AlreadyExists, GenesisMismatch, InvalidArgument
from node.operator.founding import PARAMETERS, founding_warnings, make_genesis

genesis = click.Group("genesis")


@genesis.command()
@click.argument("cards", nargs=-1, required=True, type=click.Path(path_type=Path))
@output_option
@click.option("--chain-id", default="medlock", show_default=True, help="The name of the network.")
@click.option(
    "--first-proposer", help="The primary for the first block (default: the first validator by ID)."
)
@click.option(
    "--parameter",
    "parameters",
    multiple=True,
    help="Set a consortium parameter, as KEY=NUMBER. Repeatable.",
)
@click.option("--force", is_flag=True, help="Replace an existing file.")
@json_option
def create(
    *,
    cards: tuple[Path, ...],
    output: Path,
    chain_id: str,
    first_proposer: str | None,
    parameters: tuple[str, ...],
    force: bool,
) -> None:
    """Create a genesis file from the founding members' cards.

    Each member then copies the genesis file into its node directory.
    """
    if output.exists() and not force:
        raise AlreadyExists(
            f"{output} already exists",
            why="replacing the genesis file of a running network would split it",
            fix="pass --force to replace the file",
        )
    made = make_genesis(
        [read_card(path) for path in cards],
        chain_id,
        first_proposer,
        dict(map(_parameter, parameters)),
        time.time_ns() // 1_000_000,
    )
    save_genesis(output, made)
    document = _document(made)
    print_document({**document, "file": str(output)}, _summary(document))
    for warning in founding_warnings(made):
        print_progress(f"Warning: {warning}")
    print_progress(f"Next: send {output} to every member, and confirm its fingerprint by phone.")


@genesis.command()
@click.argument("file", type=EXISTING_FILE, required=False)
@directory_instead("FILE")
@json_option
def show(file: Path | None, directory: Path | None) -> None:
    """Show a network's fingerprint, founders and initial parameters.

    With --dir, also checks that your card is unchanged, if the file lists your member. Votes do not
    change the file, so see `medlock consortium organization list` and `medlock consortium
    parameters show` for the current state.
    """
    found = read_genesis(genesis_file(file, directory, "FILE"))
    if file is None and directory is not None:
        _check_own_card(found, Directory(directory))
    document = _document(found)
    print_document(document, f"{_summary(document)}\n\n{lines(document['parameters'])}")


def member_document(member: Member) -> dict[str, Any]:
    """Summarizes a member card for display, with a fingerprint in place of its keys."""
    return {
        "org": member.id,
        "name": member.name,
        "role": member.role,
        "gs1_prefixes": list(member.gs1_prefixes),
        "addresses": [] if member.node is None else list(member.node.addresses),
        "fingerprint": card_fingerprint(member),
    }


def prefix_lines(members: list[dict[str, Any]], name: str) -> list[str]:
    """Returns a line such as "GS1 prefixes of ORG: 0614141" for each of `members` that has any.
    `name` is the dict key under which each member's ID is stored."""
    held = [member for member in members if member["gs1_prefixes"]]
    return [
        f"GS1 prefixes of {member[name]}: {', '.join(member['gs1_prefixes'])}" for member in held
    ]


def _check_own_card(found: Genesis, directory: Directory) -> None:
    if not directory.card_path.exists():
        return
    own = directory.card().member
    for member in found.members:
        if member.id == own.id and member != own:
            raise GenesisMismatch(
                (
                    f"the card for {own.id} in the genesis file is not yours: it has the "
                    f"fingerprint {card_fingerprint(member)}"
                ),
                why=(
                    f"your {directory.card_path} has the fingerprint {card_fingerprint(own)}; the "
                    "author of the other card could act in your name"
                ),
                fix="send your card again, and ask for a new genesis file",
            )


def _document(found: Genesis) -> dict[str, Any]:
    return {
        "chain_id": found.chain_id,
        "genesis_hash": found.hash.hex(),
        "fingerprint": fingerprint(found.hash),
        "members": [member_document(member) for member in found.members],
        "validators": list(found.validators.members),
        "quorum": found.validators.quorum,
        "parameters": asdict(found.parameters),
    }


def _summary(document: dict[str, Any]) -> str:
    head = {
        "chain_id": document["chain_id"],
        "fingerprint": document["fingerprint"],
        "validators": ", ".join(document["validators"]),
        "quorum": document["quorum"],
    }
    rows = [
        (
            member["org"],
            member["role"],
            ", ".join(member["addresses"]) or "-",
            member["fingerprint"],
        )
        for member in document["members"]
    ]
    members = table(("member", "role", "node", "fingerprint of its card"), rows)
    return "\n".join([lines(head), "", members, *prefix_lines(document["members"], "org")])


def _parameter(text: str) -> tuple[str, int]:
    name, _, number = text.partition("=")
    if name not in PARAMETERS or not (number.isascii() and number.isdigit()):
        raise InvalidArgument(
            f"invalid --parameter {text}",
            fix=f"pass KEY=NUMBER, where KEY is one of {', '.join(PARAMETERS)}",
        )
    if int(number) == TESTNET_PARAMETERS.get(name):
        raise InvalidArgument(
            f"--parameter {text} is only for test networks",
            why="this value removes a safeguard against the takeover of a patient's keys",
            fix="choose another value, or run medlock testnet up",
        )
    return name, int(number)
