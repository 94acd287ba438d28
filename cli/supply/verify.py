"""`medlock supply verify`: tells a pharmacist whether a pack may be dispensed."""

import click

from chain.document import to_document
from cli.output import print_document
from cli.session import Session, member_command
from cli.supply.formatting import as_subject, ledger_name, revealed
from client import endpoints
from client.scanned import Scanned
from node.operator.errors import Exit


@click.command()
@click.argument("item", type=as_subject)
@member_command
async def verify(session: Session, item: Scanned) -> int:
    """Check whether a pack, or unserialized goods from a lot, may be dispensed.

    Exits with code 1 if not.
    """
    name = await ledger_name(session, item)
    verdict = await session.api.get(
        endpoints.VERDICT, code=name, lot=item.lot, expires_ms=item.expires_ms
    )
    result = revealed(to_document(verdict), name, item.name)
    lines = [f"{result['item']} {'may' if result['dispensable'] else 'must NOT'} be dispensed"]
    lines += [f"  {each['message']} ({each['code']})" for each in result["findings"]]
    if not result["dispensable"]:
        lines.append(f"  next: {result['next_step']['message']}")
    elif result["not_compared"]:
        missing = " and ".join(result["not_compared"])
        lines.append(f"  not compared with the label: {missing}; scan the full barcode to compare")
    if not result["current"]:
        lines.append("  this node is disconnected or catching up, so it may miss a recent recall")
    print_document(result, "\n".join(lines))
    return Exit.OK if result["dispensable"] else Exit.CHECK_FAILED
