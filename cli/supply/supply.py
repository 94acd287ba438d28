"""`medlock supply`: tracks goods from the manufacturer to the patient."""

import click

from cli.records.inbox import dismiss
from cli.supply.capture import capture, waiting
from cli.supply.customers import customers
from cli.supply.patients import patients
from cli.supply.quality import claim, excursion, quarantine, recall, strike, suspect, verification
from cli.supply.reads import alerts, locate, trace, verify
from cli.supply.registers import lot, party, product
from cli.supply.shipments import shipment
from cli.supply.stock import count, notice, stock

supply = click.Group(
    "supply",
    [capture, waiting, locate, trace, verify, alerts, recall, product, party, claim, strike],
    help="Identify an item by its GS1 element string, such as (01)…(21)…, by an EPC URN, or by a "
    "GS1 Digital Link or its path.",
)
for _command in (shipment, quarantine, excursion, suspect, verification, lot, stock, count, notice):
    supply.add_command(_command)
recall.add_command(patients)
recall.add_command(dismiss)
recall.add_command(customers)
