"""`medlock votes`: marks a node's vote record as lost, or lets the node vote despite the loss."""

import contextlib
import os
import time
from pathlib import Path

import click

from cli.arguments import node_directory
from cli.output import json_option, print_document, print_progress, wants_json
from gateway.core.changes import mark_restored
from gateway.keys.vault import GATEWAY_FOLDER
from gateway.records.local_log import set_aside
from node.blocks.overrides import NOTE_CHARACTERS_MAX, VoteOverride, accept_loss
from node.maintenance.versions import open_chain
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument, VoteRecordIntact
from storage.disk import RealDisk
from storage.votes import VoteStore

votes = click.Group("votes")


@votes.command()
@node_directory
@json_option
def forget(path: Path) -> None:
    """Mark the vote record of a stopped node as lost, after its directory was restored or copied.

    The node then abstains until voting is safe, and serves no data until it has caught up. The
    gateway's local log of reads is out of date too, so the gateway starts a new log and submits the
    old log's lines again. It also opens the inbox entry gateway.restored.
    """
    directory = _node_directory(path)
    with directory.lock(""):
        VoteStore(directory.votes_path).forget()
        directory.mark_recovering()
        set_aside(path / GATEWAY_FOLDER, RealDisk())
        mark_restored(path)
    print_document({"forgotten": True}, "The node will abstain until it is safe to vote again.")


@votes.command("accept-loss")
@node_directory
@click.option(
    "--operator", required=True, help="The name of the person making this decision. It is logged."
)
@click.option(
    "--reason",
    required=True,
    help="The reason, which is logged and displayed. Do not include clinical content.",
)
@click.option("--yes", is_flag=True, help="Skip the confirmation.")
@json_option
def accept_loss_command(
    path: Path,
    operator: str,
    reason: str,
    yes: bool,  # noqa: FBT001 - click's
) -> None:
    """Let a node that has lost its vote record resume voting immediately."""
    for option, text in (("--operator", operator), ("--reason", reason)):
        if not text.strip() or len(text) > NOTE_CHARACTERS_MAX:
            raise InvalidArgument(f"{option} must be 1 to {NOTE_CHARACTERS_MAX} characters long")
    directory = _node_directory(path)
    with (
        directory.lock(""),
        contextlib.closing(VoteStore(directory.votes_path)) as store,
    ):
        condition = store.load().condition
        if condition == "ok":
            raise VoteRecordIntact
        override = VoteOverride(
            time.time_ns() // 1_000_000, operator, reason, condition, _tip_height(directory)
        )
        _confirm(override, confirmed=yes)
        accept_loss(store, override)
    print_document(override.document(), f"{override.sentence()} Start the node with medlock run.")


def _node_directory(path: Path) -> Directory:
    directory = Directory(path)
    directory.load_config({}, os.environ)
    if not directory.has_node():
        raise InvalidArgument("this member has no node, so it has no vote record")
    return directory


def _tip_height(directory: Directory) -> int | None:
    """Returns the height of the latest block in a node directory, or None if it has no store yet.
    Raises if the store is damaged."""
    if not directory.data_path.exists():
        return None
    with contextlib.closing(open_chain(directory)) as store:
        tip = store.tip()
        assert tip is not None, "the store has no genesis block"
        return tip.header.height


def _confirm(override: VoteOverride, *, confirmed: bool) -> None:
    """Explains the risk of `override`, which lets a node vote without its vote record, and asks the
    operator to confirm unless `confirmed` is true."""
    upto = (
        "any height, because its blocks are also lost"
        if override.risky_to is None
        else (f"heights up to {override.risky_to} (or higher, if data/ was restored from a backup)")
    )
    print_progress(
        f"The vote record is {override.condition}. This node may already have voted at "
        f"{upto}.\nIf it now votes differently, two blocks can be certified at the same height "
        "and the\nledger splits. Without this override, the node abstains and resumes voting "
        "once the\nothers are two heights ahead. Override only if they cannot get there without "
        "it, and\non no more nodes than a quorum needs."
    )
    if confirmed:
        return
    if wants_json():
        raise InvalidArgument("cannot prompt for confirmation with --json", fix="add --yes")
    click.confirm("Let this node vote again?", abort=True, err=True)
