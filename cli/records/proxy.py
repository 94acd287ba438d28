"""`medlock proxy`: people who act for a patient."""

from typing import Any, cast, get_args

import click

from cli.arguments import identifier
from cli.keys.invitations import enact_together, fingerprint_option
from cli.options import (
    category_option,
    category_words,
    end_ms,
    moment,
    named_categories,
    patient_option,
    until_options,
)
from cli.output import print_document, table
from cli.records.bundle_submission import ledger_ms
from cli.session import Invocation, Session, member_command, personal_command
from client import endpoints
from client.builder import ProxyScope
from client.models.paging import Listed
from client.wallets.cosigning import Invitation
from client.wallets.wallet import Wallet
from ledger.schema.consent import AppointmentEntry, ProxyRevoke
from ledger.schema.fields import Permission

proxy = click.Group("proxy")


@proxy.command()
@click.option(
    "--power",
    "powers",
    multiple=True,
    required=True,
    type=click.Choice(get_args(Permission)),
    help="A power of the proxy; may be repeated.",
)
@category_option
@until_options
@click.option("--guardian", is_flag=True, help="Let the proxy object to a recovery of your keys.")
@fingerprint_option
@personal_command
def appoint(
    *,
    invocation: Invocation,
    powers: tuple[str, ...],
    categories: tuple[str, ...],
    until: str | None,
    days: int | None,
    guardian: bool,
    expected: str | None,
) -> None:
    """Appoint a proxy. This prints a link, with which they co-sign on their own device. Replaces an
    earlier appointment of the same proxy."""
    until_ms = end_ms(until, days)

    async def act(session: Session) -> dict[str, Any]:
        scope = ProxyScope(
            cast("tuple[Permission, ...]", powers),
            await named_categories(session, session.wallet.principal, categories),
            valid_until_ms=until_ms,
            guardian=guardian,
        )
        made = await enact_together(
            session,
            Invitation("proxy.appoint", session.wallet.principal),
            lambda card, enrolled: scope.appointment(card, new=not enrolled),
            expected,
        )
        return {"proxy": made.pop("cosigner"), "powers": sorted(set(powers)), **made}

    made = invocation.run(act)
    print_document(
        made, f"{made['proxy']} may {', '.join(made['powers'])} from height {made['height']} on"
    )


@proxy.command()
@click.argument("proxy_id", metavar="PROXY")
@patient_option
@personal_command
def revoke(invocation: Invocation, proxy_id: str, patient: str | None) -> None:
    """Revoke an appointment, as the patient or as the proxy."""
    wanted = identifier(proxy_id, 16, "PROXY")

    async def act(session: Session) -> dict[str, Any]:
        builder = session.builder()
        builder.add(ProxyRevoke(session.patient(patient), wanted))
        return await session.enact(builder, {"proxy": proxy_id})

    made = invocation.run(act)
    print_document(made, f"revoked at height {made['height']}")


@proxy.command("list")
@patient_option
@member_command
def list_command(invocation: Invocation, patient: str | None) -> None:
    """List the proxies of a patient."""

    async def act(session: Session) -> tuple[bytes, Wallet, list[Listed[AppointmentEntry]], int]:
        owner = session.patient(patient)
        found = [each async for each in session.api.items(endpoints.PROXIES, owner)]
        return owner, session.wallet, found, await ledger_ms(session.api)

    owner, wallet, found, at_ms = invocation.run(act)
    document = {
        "proxies": [
            {
                "id": each.id.hex(),
                "powers": list(each.entry.powers),
                "categories": [category.hex() for category in each.entry.categories],
                "valid_from_ms": each.entry.valid_from_ms,
                "valid_until_ms": each.entry.valid_until_ms,
                "guardian": each.entry.guardian,
                "revoked_ms": each.entry.revoked_ms,
                "status": _status(each.entry, at_ms),
            }
            for each in found
        ]
    }
    rows = [
        (
            each.id.hex(),
            ", ".join(each.entry.powers),
            category_words(each.entry.categories, owner, wallet),
            moment(each.entry.revoked_ms or each.entry.valid_until_ms),
            _status(each.entry, at_ms),
        )
        for each in found
    ]
    titles = ("proxy", "powers", "categories", "until", "status")
    print_document(document, table(titles, rows, none="no proxies"))


def _status(entry: AppointmentEntry, at_ms: int) -> str:
    if entry.revoked_ms is not None:
        return "revoked"
    if entry.valid_until_ms is not None and entry.valid_until_ms <= at_ms:
        return "ended"
    return "in force" if entry.valid_from_ms <= at_ms else "not yet"
