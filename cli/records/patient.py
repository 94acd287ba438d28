"""`medlock patient`: gives patients their first keys, and repairs records that are mixed up."""

from typing import Any

import click

from cli.arguments import identifier
from cli.keys.invitations import enact_together, fingerprint_option
from cli.output import print_document, table
from cli.session import Invocation, Session, member_command
from client.wallets.cosigning import Invitation
from ledger.schema.recovery import PatientActivate

_ROUTES = "/v1/gateway/patients"


patient = click.Group("patient")


@patient.command()
@click.argument("pseudonym", metavar="PATIENT")
@fingerprint_option
@member_command
def activate(invocation: Invocation, pseudonym: str, expected: str | None) -> None:
    """Give a patient of your hospital their first keys, after you have checked their identity.
    Their own device makes the keys, and then opens everything that was written before."""
    wanted = identifier(pseudonym, 16, "PATIENT")
    made = invocation.run(
        lambda session: enact_together(
            session,
            Invitation("patient.activate", wanted),
            lambda card, _: PatientActivate(wanted, card.signing_key, card.encryption_key),
            expected,
        )
    )
    print_document(made, f"{pseudonym} has keys from height {made['height']} on")


@patient.command()
@click.option(
    "--patient",
    "pseudonym",
    help="Only who may be the same person as this one. Only a service lists all.",
)
@member_command
def duplicates(invocation: Invocation, pseudonym: str | None) -> None:
    """List patients of the hospital who may be one person: they have a record number in common, or
    family name, birth date and sex."""
    asked = {} if pseudonym is None else {"patient": identifier(pseudonym, 16, "--patient").hex()}

    async def read(session: Session) -> dict[str, Any]:
        found: dict[str, Any] = await session.api.get_json(f"{_ROUTES}/duplicates", asked)
        return found

    found = invocation.run(read)
    rows = [(each["patient"], each["other"], _advice(each)) for each in found["duplicates"]]
    print_document(found, table(("patient", "other", "what to do"), rows, none="none"))


def _advice(duplicate: dict[str, Any]) -> str:
    if duplicate["differs"]:
        return f"correct the number of one: they differ in {', '.join(duplicate['differs'])}"
    return "merge them" if duplicate["number"] else "merge them if they are one person"


@patient.command()
@click.argument("pseudonym", metavar="PATIENT")
@click.option("--into", required=True, help="The pseudonym that is used from now on.")
@member_command
def merge(invocation: Invocation, pseudonym: str, into: str) -> None:
    """Say that two patients are one person. Each keeps its records and consents, so that nobody
    reads more than before."""
    pair = {
        "patient": identifier(pseudonym, 16, "PATIENT").hex(),
        "into": identifier(into, 16, "--into").hex(),
    }
    made = invocation.run(lambda session: session.api.post_json(f"{_ROUTES}/merge", pair))
    print_document(made, f"{pseudonym} is {into} from now on")


@patient.command()
@click.argument("pseudonym", metavar="PATIENT")
@click.option(
    "--record",
    "records",
    multiple=True,
    help="A record of the other person. With a Patient resource goes all that is about it.",
)
@click.option("--other", help="The other person's pseudonym (default: they are registered).")
@member_command
def separate(
    invocation: Invocation, pseudonym: str, records: tuple[str, ...], other: str | None
) -> None:
    """Say that two people share a record, and move what is about the other one. Who has the wallet
    of the record keeps it."""
    asked = {
        "patient": identifier(pseudonym, 16, "PATIENT").hex(),
        "other": None if other is None else identifier(other, 16, "--other").hex(),
        "records": [identifier(each, 32, "--record").hex() for each in records],
    }
    made = invocation.run(lambda session: session.api.post_json(f"{_ROUTES}/separate", asked))
    text = f"other patient  {made['other']}\nrecords moved  {len(made['moved'])}"
    if made["unclear"]:
        listed = "\n".join(made["unclear"])
        text += f"\nThese do not say whose they are, and stay; move them with --record:\n{listed}"
    print_document(made, text)
