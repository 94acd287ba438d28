"""`medlock supply`: goods in the supply chain, from the manufacturer to the patient."""

import click

from cli.supply.capture import capture
from cli.supply.patients import patients
from cli.supply.quality import excursion, quarantine, recall, suspect, verification
from cli.supply.reads import alerts, locate, trace
from cli.supply.registers import party, product
from cli.supply.simulate import simulate
from cli.supply.verify import verify


@click.group()
def supply() -> None:
    """Capture, locate, trace, verify and recall goods.

    Identify an item by its barcode's element string ("(01)…(21)…"), an EPC URN, a GS1 Digital Link,
    or the path of a Digital Link.
    """


for _command in (
    capture,
    locate,
    trace,
    verify,
    alerts,
    recall,
    product,
    party,
    quarantine,
    excursion,
    suspect,
    verification,
    simulate,
):
    supply.add_command(_command)
recall.add_command(patients)
