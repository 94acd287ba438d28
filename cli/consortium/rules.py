"""`medlock consortium rules`: shows rules versions and proposes to activate the next one."""

import click

from chain.types import DAY_MS
from cli.consortium.proposal import propose
from cli.node.status import rules_summary
from cli.options import timestamp
from cli.output import print_document, table
from cli.session import Session, administrator_command, member_command
from client import endpoints
from ledger.schema.consortium import ACTIVATION_MS, ACTIVATION_MS_MAX, RulesActivate, RulesCancel
from ledger.versions import RULE_SETS
from node.operator.errors import InvalidArgument


@click.group()
def rules() -> None:
    """Show the rules version, or propose to activate the next one."""


@rules.command()
@member_command
async def show(session: Session) -> None:
    """Show the active rules version and the highest version that each node supports."""
    status = await session.api.get(endpoints.STATUS)
    found = status["rules"]
    rows = [
        (
            node["member"],
            "yes" if node["member"] in status["validators"] else "no",
            node["software"] or "unknown",
            node["rules_version"] or "unknown",
        )
        for node in found["nodes"]
    ]
    nodes = table(("node", "validator", "software", "highest version"), rows)
    print_document(found, f"{rules_summary(found)}\n\n{nodes}")


def _supported(_context: click.Context, _argument: click.Parameter, version: int) -> int:
    if version not in RULE_SETS:
        raise InvalidArgument(
            f"this software supports rules up to version {max(RULE_SETS)}, not {version}",
            why="the proposal must tell other operators which Medlock version they need",
            fix="upgrade to a Medlock version that supports these rules, and propose from there",
        )
    return version


@rules.command()
@click.argument("version", type=click.IntRange(min=1), callback=_supported)
@click.option(
    "--after",
    "after_days",
    metavar="DAYS",
    type=click.IntRange(0, ACTIVATION_MS_MAX // DAY_MS),
    help="Activate this many days after the deciding vote. Default, without --at: 7.",
)
@click.option(
    "--at",
    "at_ms",
    metavar="TIME",
    type=timestamp,
    help="Activate at this time (ISO 8601; UTC if it has no zone), within the next 90 days.",
)
@click.option(
    "--forced",
    is_flag=True,
    help=(
        "Require only a quorum of validators to support the version. The others stop when it "
        "activates."
    ),
)
@administrator_command
async def activate(
    session: Session, version: int, after_days: int | None, at_ms: int | None, *, forced: bool
) -> None:
    """Propose to activate VERSION. Requires an administrator of any member.

    The deciding vote must include readiness statements showing that every validator (with --forced,
    a quorum) supports VERSION. Another vote can reschedule or cancel the activation, but once it
    has happened, it cannot be undone.
    """
    default_ms = ACTIVATION_MS if at_ms is None else 0
    after_ms = default_ms if after_days is None else after_days * DAY_MS
    release = RULE_SETS[version].release
    await propose(session, RulesActivate(version, release, after_ms, forced, at_ms))


@rules.command()
@click.argument("version", type=click.IntRange(1, 2**32 - 1))
@administrator_command
async def cancel(session: Session, version: int) -> None:
    """Propose to cancel the scheduled activation of VERSION. Requires an administrator."""
    await propose(session, RulesCancel(version))
