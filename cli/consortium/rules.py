"""`medlock consortium rules`: the versions of the rules that the chain and the nodes have, and proposals to
activate the next one."""

from typing import Any

import click

from cli.consortium.proposal import propose
from cli.output import print_document, table
from cli.session import Invocation, administrator_command, member_command
from ledger.schema.consortium import ACTIVATION_BLOCKS, ACTIVATION_BLOCKS_MAX, RulesActivate
from ledger.versions import RULE_SETS
from node.operator.errors import InvalidArgument


@click.group()
def rules() -> None:
    """Show the version of the rules, or propose to activate the next one."""


@rules.command()
@member_command
def show(invocation: Invocation) -> None:
    """Show the active version, and the highest one that each member's node has."""
    status = invocation.run(lambda session: session.api.get_json("/v1/status"))
    found = status["rules"]
    rows = [
        (
            each["member"],
            "yes" if each["member"] in status["validators"] else "no",
            each["software"] or "unknown",
            each["rules_version"] or "unknown",
        )
        for each in found["nodes"]
    ]
    nodes = table(("node", "validator", "release", "highest version"), rows)
    print_document(found, f"{summary(found)}\n\n{nodes}")


@rules.command()
@click.argument("version", type=click.IntRange(min=1))
@click.option(
    "--after",
    "after_blocks",
    metavar="BLOCKS",
    type=click.IntRange(1, ACTIVATION_BLOCKS_MAX),
    default=ACTIVATION_BLOCKS,
    show_default=True,
    help="Blocks from the deciding vote to the first block of the new version.",
)
@click.option(
    "--forced",
    is_flag=True,
    help="Require only a quorum of the validators to have the version. The others stop at its "
    "first block.",
)
@administrator_command
def activate(invocation: Invocation, version: int, after_blocks: int, *, forced: bool) -> None:
    """Propose to activate VERSION, as an administrator of any member. The vote that decides has to
    show that every validator has it. An activation cannot be undone."""
    if version not in RULE_SETS:
        raise InvalidArgument(
            f"this release has the rules up to version {max(RULE_SETS)}, not {version}",
            why="the proposal tells the other operators which release they need",
            fix="install the release that has this version, and run its command",
        )
    propose(invocation, RulesActivate(version, RULE_SETS[version].release, after_blocks, forced))


def summary(found: dict[str, Any]) -> str:
    """The active version and the next one, from `rules` in a node's status."""
    active, activation = f"version {found['version']} is active", found["activation"]
    if activation is None:
        return active
    if activation["version"] == found["version"]:
        return f"{active} since height {activation['height']}"
    return (
        f"{active}; version {activation['version']} follows at height {activation['height']}, and "
        f"needs Medlock {activation['release']} or later"
    )
