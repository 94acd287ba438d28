"""`medlock consortium parameters`: shows and changes the consortium's limits and timeouts."""

from collections.abc import Sequence

import click
from msgspec.structs import asdict

from chain.errors import InvalidMessage
from chain.genesis import PARAMETER_RANGES, check_parameters
from cli.consortium.proposal import open_proposal, print_opened
from cli.output import print_document, table
from cli.session import Invocation, Session, administrator_command, member_command
from ledger.governance.amendments import changed
from ledger.schema.consortium import ParametersChange, ParameterValue
from node.operator.errors import InvalidArgument

_DIGITS_MAX = 18


@click.group()
def parameters() -> None:
    """Show the consortium's limits and timeouts, or propose changes."""


@parameters.command()
@member_command
def show(invocation: Invocation) -> None:
    """Show each parameter's current value and allowed range."""
    values = asdict(invocation.run(lambda session: session.api.parameters()))
    rows: list[tuple[object, ...]] = [
        (name, values[name], *each) for name, each in PARAMETER_RANGES.items()
    ]
    rows += [
        ("rules_version", values["rules_version"], "-", "-", "see medlock consortium rules show"),
        ("state_buckets", values["state_buckets"], "-", "-", "never changes"),
    ]
    ranges = {name: each._asdict() for name, each in PARAMETER_RANGES.items()}
    titles = ("parameter", "value", "lowest", "highest", "meaning")
    print_document({"parameters": values, "ranges": ranges}, table(titles, rows))


@parameters.command()
@click.argument("settings", metavar="KEY=VALUE...", nargs=-1, required=True)
@administrator_command
def propose(invocation: Invocation, settings: tuple[str, ...]) -> None:
    """Propose new parameter values. Requires an administrator of any member.

    The values apply from the block after the deciding vote. Pending transactions that exceed the
    new limits are then rejected.
    """
    subject = _subject(settings)

    async def act(session: Session) -> dict[str, object]:
        present = await session.api.parameters()
        try:
            check_parameters(changed(present, subject))
        except InvalidMessage as refusal:
            raise InvalidArgument(
                f"{refusal.field.removeprefix('parameters.')} must be {refusal.cause}",
                why="other values could halt the chain, and no vote could undo that",
                fix="medlock consortium parameters show lists the values and their limits",
            ) from None
        return await open_proposal(session, subject)

    print_opened(invocation.run(act))


def _subject(settings: Sequence[str]) -> ParametersChange:
    values: dict[str, int] = {}
    for text in settings:
        name, _, number = text.partition("=")
        if name not in PARAMETER_RANGES:
            raise InvalidArgument(
                f"{name!r} is not a parameter that can be changed by vote",
                fix="medlock consortium parameters show lists them",
            )
        if name in values or not (number.isascii() and number.isdigit()):
            raise InvalidArgument(f"invalid setting: {text}", fix=f"pass {name}=NUMBER once")
        if len(number) > _DIGITS_MAX:
            raise InvalidArgument(f"{name} must be at most {PARAMETER_RANGES[name].highest}")
        values[name] = int(number)
    return ParametersChange(tuple(ParameterValue(*each) for each in sorted(values.items())))
