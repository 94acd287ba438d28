"""`medlock supply verify`: tells a pharmacist whether a pack may be dispensed."""

import sys
from typing import Any

import click

from chain.document import to_document
from cli.output import print_document
from cli.session import Invocation, Session, member_command
from cli.supply.formatting import ledger_name, revealed, scanned
from client import endpoints
from node.operator.errors import Exit


@click.command()
@click.argument("item")
@member_command
def verify(invocation: Invocation, item: str) -> None:
    """Check whether a pack, or unserialized goods from a lot, may be dispensed.

    Exits with code 1 if not.
    """
    label = scanned(item, "ITEM")

    async def act(session: Session) -> dict[str, Any]:
        name = await ledger_name(session, label)
        verdict = to_document(
            await session.api.get(
                endpoints.VERDICT, code=name, lot=label.lot, expires_ms=label.expires_ms
            )
        )
        return revealed(verdict, name, label.name)

    result = invocation.run(act)
    lines = [f"{result['item']} {'may' if result['dispensable'] else 'must NOT'} be dispensed"]
    lines += [f"  {each['says']} ({each['code']})" for each in result["findings"]]
    if not result["dispensable"]:
        lines.append(f"  next: {result['next_step']['says']}")
    elif result["not_compared"]:
        missing = " and ".join(result["not_compared"])
        lines.append(f"  not compared with the label: {missing}; scan the full barcode to compare")
    if not result["current"]:
        lines.append(
            "  this node is disconnected or catching up, so it may not know about a recent recall"
        )
    print_document(result, "\n".join(lines))
    if not result["dispensable"]:
        sys.exit(Exit.CHECK_FAILED)
