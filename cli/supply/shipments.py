"""`medlock supply shipment file`: writes the file that a trading partner needs for a shipment."""

import re
from pathlib import Path

import click

from cli.arguments import output_option
from cli.output import print_document
from cli.session import Session, member_command
from client.files import write_atomically

shipment = click.Group("shipment", help="Write the file that accompanies a shipment.")


@shipment.command()
@click.argument("event")
@output_option
@member_command
async def file(session: Session, event: str, output: Path) -> None:
    """Write one of your shipments as EPCIS 1.2 XML, as the US DSCSA requires.

    EVENT is the eventID of the shipping event. The command needs your own node's gateway.
    """
    raw = await session.api.shipment_file(event)
    write_atomically(output, raw)
    warnings = re.findall(r"<!--(.*?)-->", raw.decode(errors="replace"))
    text = "\n".join([f"wrote {output}", *(f"warning: {warning}" for warning in warnings)])
    print_document({"file": str(output), "warnings": warnings}, text)
