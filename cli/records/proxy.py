"""`medlock proxy`: manages the people who may act for a patient."""

from typing import get_args

import click

from cli.arguments import PRINCIPAL_ID
from cli.keys.invitations import fingerprint_option, submit_cosigned
from cli.options import (
    Expiry,
    category_option,
    entry_document,
    format_categories,
    patient_option,
    until_options,
)
from cli.output import format_time, print_document, print_list
from cli.session import Session, member_command, personal_command
from client import endpoints
from client.builder import ProxyScope
from client.cosigning import Invitation
from ledger.ids import restricted_category
from ledger.schema.consent import ProxyRevoke
from ledger.schema.fields import Permission

proxy = click.Group("proxy")


@proxy.command()
@click.option(
    "--permission",
    "permissions",
    multiple=True,
    required=True,
    type=click.Choice(get_args(Permission)),
    help="Something that the proxy may do. Repeatable.",
)
@category_option
@click.option("--restricted", is_flag=True, help="Also cover restricted records.")
@until_options
@click.option("--guardian", is_flag=True, help="Let the proxy object to identity changes.")
@fingerprint_option
@personal_command
async def appoint(
    session: Session,
    *,
    permissions: tuple[Permission, ...],
    categories: tuple[str, ...],
    restricted: bool,
    expiry: Expiry,
    guardian: bool,
    expected: str | None,
) -> None:
    """Appoint a proxy, or replace their earlier appointment.

    Prints a link that the proxy opens on their own device to co-sign the appointment. Replacing an
    appointment ends the permissions that the proxy gave under it. The proxy can read and share
    restricted records only with --restricted, or if --category names them.
    """
    until_ms = await expiry.resolve(session)
    patient = session.wallet.principal
    covered = await session.categories(patient, categories)
    if restricted and covered:
        covered = (*covered, restricted_category(patient))
    is_excepted = not (restricted or covered)
    scope = ProxyScope(permissions, covered, None, until_ms, guardian, is_excepted)
    made = await submit_cosigned(
        session,
        Invitation("proxy.appoint", patient),
        lambda card, enrolled: scope.appointment(card, new=not enrolled),
        expected,
    )
    made = {"proxy": made.pop("cosigner"), "permissions": sorted(set(permissions)), **made}
    granted = ", ".join(made["permissions"])
    print_document(made, f"{made['proxy']} may {granted} as of height {made['height']}")


@proxy.command()
@click.argument("proxy", type=PRINCIPAL_ID)
@patient_option
@personal_command
async def revoke(session: Session, proxy: bytes, patient: bytes | None) -> None:
    """Revoke a proxy's appointment, as the patient or the proxy.

    The permissions that the proxy gave end too. Their denials stay.
    """
    made = await session.submit(ProxyRevoke(session.patient(patient), proxy), proxy=proxy)
    print_document(made, f"proxy revoked at height {made['height']}")


@proxy.command("list")
@patient_option
@member_command
async def list_command(session: Session, patient: bytes | None) -> None:
    """List a patient's proxies."""
    patient = session.patient(patient)
    proxies = [
        entry_document(
            proxy,
            patient=owner.hex(),
            about=await format_categories(
                proxy.entry.categories, owner, session, permits=proxy.entry.except_restricted
            ),
            status=proxy.status if proxy.entry.revoked_ms is None else "revoked",
        )
        for owner, proxy in await session.api.person_items(endpoints.PROXIES, patient)
    ]
    print_list(
        "proxies",
        proxies,
        proxy="id",
        permissions="permissions",
        categories="about",
        until=lambda row: format_time(row["revoked_ms"] or row["valid_until_ms"]),
        status="status",
    )
