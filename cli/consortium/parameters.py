"""`medlock consortium parameters`: shows and changes the consortium's limits and timeouts."""

from collections.abc import Sequence

import click
from msgspec.structs import asdict

from chain.errors import InvalidMessage
from chain.genesis import FIXED_PARAMETERS, PARAMETER_RANGES, check_parameters
from cli.consortium.proposal import propose
from cli.output import print_document, table
from cli.session import Session, administrator_command, member_command
from ledger.governance.amendments import changed
from ledger.schema.consortium import ParametersChange, ParameterValue
from node.operator.errors import InvalidArgument

_DIGITS_MAX = 18


@click.group()
def parameters() -> None:
    """Show or change the consortium's limits and timeouts."""


@parameters.command()
@member_command
async def show(session: Session) -> None:
    """Show each parameter's current value and allowed range."""
    values = asdict(await session.api.parameters())
    rows: list[tuple[object, ...]] = [
        (name, values[name], *bounds) for name, bounds in PARAMETER_RANGES.items()
    ]
    rows += [
        ("rules_version", values["rules_version"], "-", "-", "see medlock consortium rules show"),
        *(
            (name, values[name], "-", "-", f"never changes; if 1, {meaning}")
            for name, meaning in FIXED_PARAMETERS.items()
        ),
    ]
    ranges = {name: bounds._asdict() for name, bounds in PARAMETER_RANGES.items()}
    titles = ("parameter", "value", "lowest", "highest", "meaning")
    print_document({"parameters": values, "ranges": ranges}, table(titles, rows))


def _parse_change(
    _context: click.Context, _argument: click.Parameter, settings: Sequence[str]
) -> ParametersChange:
    values: dict[str, int] = {}
    for text in settings:
        name, _, number = text.partition("=")
        if name not in PARAMETER_RANGES:
            raise InvalidArgument(
                f"{name!r} is not a parameter that can be changed by vote",
                fix="run medlock consortium parameters show to list the parameters",
            )
        if name in values or not (number.isascii() and number.isdigit()):
            raise InvalidArgument(f"invalid setting: {text}", fix=f"pass {name}=NUMBER once")
        if len(number) > _DIGITS_MAX:
            raise InvalidArgument(f"{name} must be at most {PARAMETER_RANGES[name].highest}")
        values[name] = int(number)
    return ParametersChange(tuple(ParameterValue(*setting) for setting in sorted(values.items())))


@parameters.command("propose")
@click.argument("change", metavar="KEY=VALUE...", nargs=-1, required=True, callback=_parse_change)
@administrator_command
async def propose_command(session: Session, change: ParametersChange) -> None:
    """Propose new parameter values. Requires an administrator of any member.

    The values apply from the block after the deciding vote. Pending transactions that exceed the
    new limits are then dropped.
    """
    current = await session.api.parameters()
    try:
        check_parameters(changed(current, change))
    except InvalidMessage as error:
        raise InvalidArgument(
            f"{error.field.removeprefix('parameters.')} {error.cause}",
            why="a value outside the limits could halt the chain or disable a safety function",
            fix="run medlock consortium parameters show to list the values and their limits",
            origin=error,
        ) from None
    await propose(session, change)
