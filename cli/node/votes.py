"""`medlock votes`: lets an operator accept the loss of a node's vote record."""

import contextlib
import os
import time
from pathlib import Path

import click

from cli.arguments import node_directory
from cli.connection import base_url
from cli.output import json_option, print_document, print_progress, wants_json
from node.blocks.overrides import NOTE_CHARACTERS_MAX, VoteOverride, accept_loss
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument, VoteRecordIntact
from storage.integrity import open_store
from storage.votes import VoteStore

votes = click.Group("votes")


@votes.command("accept-loss")
@node_directory
@click.option(
    "--operator", required=True, help="The name of the person who decides; it is logged and shown."
)
@click.option(
    "--reason",
    required=True,
    help="The reason; it is logged and shown. Must not contain clinical content.",
)
@click.option("--yes", is_flag=True, help="Skip the confirmation.")
@json_option
def accept_loss_command(
    path: Path,
    operator: str,
    reason: str,
    yes: bool,  # noqa: FBT001 - click's
) -> None:
    """Let a node vote again at once, although its vote record is lost."""
    for option, words in (("--operator", operator), ("--reason", reason)):
        if not words.strip() or len(words) > NOTE_CHARACTERS_MAX:
            raise InvalidArgument(f"{option} must be 1 to {NOTE_CHARACTERS_MAX} characters long")
    directory = Directory(path)
    config = directory.load_config({}, os.environ).config
    if not directory.has_node():
        raise InvalidArgument("this member has no node, and so no vote record")
    with (
        directory.lock(base_url(config)),
        contextlib.closing(VoteStore(directory.votes_path)) as store,
    ):
        condition = store.load().condition
        if condition == "ok":
            raise VoteRecordIntact
        override = VoteOverride(
            time.time_ns() // 1_000_000, operator, reason, condition, _tip_height(directory)
        )
        _confirm(override, known=yes)
        accept_loss(store, override)
    print_document(override.document(), f"{override.sentence()} Start it with medlock run.")


def _tip_height(directory: Directory) -> int | None:
    """The tip of the node's own store; a damaged store has to be repaired first (E051)."""
    if not directory.data_path.exists():
        return None
    with contextlib.closing(open_store(directory.data_path, directory.genesis().hash)) as store:
        tip = store.tip()
        assert tip is not None, "an opened store has a chain"
        return tip.header.height


def _confirm(override: VoteOverride, *, known: bool) -> None:
    """Explains the risk, and continues only if the operator confirms."""
    upto = (
        "any height: its blocks are gone too"
        if override.risky_to is None
        else (
            f"heights up to {override.risky_to} (above that too, if data/ was restored from a copy)"
        )
    )
    print_progress(
        f"The vote record is {override.condition}. This node may have voted already at {upto}.\n"
        "If it votes there again, and otherwise, two different blocks can be certified at one\n"
        "height, and the ledger splits. Without this override the node keeps silent and votes\n"
        "again by itself once the others are two heights further. Override only where they cannot\n"
        "get there without it, and on as few nodes as a quorum needs."
    )
    if known:
        return
    if wants_json():
        raise InvalidArgument("--json cannot ask for confirmation", fix="add --yes")
    click.confirm("Let this node vote again?", abort=True, err=True)
