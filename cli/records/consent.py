"""`medlock consent`: grants, revokes, lists and explains a patient's consents."""

from typing import Any, Final

import click

from chain.document import to_document
from cli.arguments import PRINCIPAL_ID, hex_id, require
from cli.options import (
    PURPOSES,
    Expiry,
    category_option,
    end_timestamp,
    entry_document,
    format_categories,
    format_purposes,
    patient_option,
    purpose_option,
    read_purpose_option,
    standing_option,
    timestamp,
    until_options,
)
from cli.output import format_time, print_document, print_list
from cli.session import Session, member_command, personal_command
from client import endpoints
from client.builder import Provision
from client.categories import GENERAL
from ledger.access.decision import Considered
from ledger.ids import grantee_of, organization_owner
from ledger.schema.fields import Period, Purpose

REVOCATION_EFFECT: Final = "This consent allows no further reads. Earlier reads cannot be undone."
_BY_STAFF: Final = {"desk": "permit, recorded at the desk", "transfer": "permit, for a transfer"}


consent = click.Group("consent")


@consent.command()
@click.argument("grantee")
@patient_option
@purpose_option
@category_option
@until_options
@click.option("--from", "from_ms", type=timestamp, help="Start date or time (default: now).")
@click.option(
    "--recorded-from", type=timestamp, help="Cover only records made from this date or time."
)
@click.option(
    "--recorded-until", type=end_timestamp, help="Cover only records made up to this day or time."
)
@click.option("--deny", is_flag=True, help="Deny access instead of permitting it.")
@standing_option
@require(
    lambda given: (given["recorded_from"] is None) == (given["recorded_until"] is None),
    "--recorded-from and --recorded-until must be used together",
)
@personal_command
async def grant(  # noqa: PLR0913 - one parameter per option
    session: Session,
    *,
    grantee: str,
    patient: bytes | None,
    purposes: tuple[Purpose, ...],
    categories: tuple[str, ...],
    expiry: Expiry,
    from_ms: int | None,
    recorded_from: int | None,
    recorded_until: int,
    deny: bool,
    standing: bool,
) -> None:
    """Permit or deny access to an organization (by name) or a clinician (by ID).

    The consent covers all purposes and categories unless you limit it, but a permission covers
    research only with --purpose HRESCH, and restricted records only with --category restricted.
    Requires the patient, or a proxy whose appointment allows this consent. A denial also revokes
    the grantee's earlier permissions within its scope.
    """
    until_ms = await expiry.resolve(session)
    owner = session.patient(patient)
    covered = await session.categories(owner, categories)
    period = None if recorded_from is None else Period(recorded_from, recorded_until)
    provision = Provision(
        "deny" if deny else "permit", purposes, covered, period, from_ms, until_ms
    )
    granted = await session.api.grant_consent(grantee, provision, patient=owner, standing=standing)
    made: dict[str, Any] = {
        "consent": granted.id.hex(),
        "patient": owner.hex(),
        "grantee": grantee,
        "effect": provision.effect,
        "purposes": purposes,
        "categories": [category.hex() for category in covered],
        "valid_until_ms": until_ms,
        "standing": standing,
        "transaction": granted.transaction and granted.transaction.hex(),
        "height": granted.height,
    }
    made["exemptions"] = [
        exemption.explanation
        + (f" Its ID is {exemption.consent.hex()}." if exemption.consent else "")
        for exemption in granted.exemptions
    ]
    text = (
        f"consent {made['consent']}\nas of height {made['height']}, {grantee} "
        f"{'may not' if deny else 'may'} read for {format_purposes(purposes, deny=deny)}, "
        f"until {'revoked' if until_ms is None else format_time(until_ms)}"
    )
    if made["exemptions"]:
        text += "\nThis denial does not block all access:"
    print_document(made, "\n  ".join([text, *made["exemptions"]]))


@consent.command()
@click.argument("consent", type=hex_id(48))
@personal_command
async def revoke(session: Session, consent: bytes) -> None:
    """Revoke a consent, starting with the next block.

    A clinician, administrator or auditor of either hospital can revoke a transfer, or a consent
    that was signed at the desk.
    """
    done = await session.api.revoke_consent(consent)
    made = {"consent": consent.hex(), "transaction": done.id.hex(), "height": done.height}
    print_document(made, f"revoked at height {made['height']}. {REVOCATION_EFFECT}")


@consent.command("list")
@patient_option
@click.option("--all", "everything", is_flag=True, help="Include consents that have ended.")
@member_command
async def list_command(session: Session, *, patient: bytes | None, everything: bool) -> None:
    """List a patient's consents. Those that have ended appear only with --all."""
    patient = session.patient(patient)
    names = await session.names()
    consents = [
        entry_document(
            consent,
            grantee=_grantee(consent.id, names),
            about=await format_categories(
                consent.entry.categories, owner, session, permits=consent.entry.effect == "permit"
            ),
            status="ended" if consent.status == "erased" else consent.status,
        )
        for owner, consent in await session.api.person_items(endpoints.CONSENTS, patient)
    ]
    print_list(
        "consents",
        [row for row in consents if everything or row["status"] != "ended"],
        consent="id",
        grantee="grantee",
        effect=_effect,
        purposes=lambda row: (
            [PURPOSES[purpose] for purpose in row["purposes"]]
            or ("any but research" if row["effect"] == "permit" else "any")
        ),
        categories="about",
        until=lambda row: format_time(row["revoked_ms"] or row["valid_until_ms"]),
        status=lambda row: row["status"] if row["revoked_ms"] is None else "revoked",
    )


@consent.command()
@click.argument("record", type=hex_id(32), required=False)
@patient_option
@click.option(
    "--category",
    default=GENERAL,
    show_default=True,
    help="general, emergency-summary, restricted, or a category ID.",
)
@click.option(
    "--author", help="The organization that wrote the records (default: the patient's hospital)."
)
@click.option("--actor", type=PRINCIPAL_ID, help="The reader's ID (default: the wallet's owner).")
@read_purpose_option
@member_command
async def explain(
    session: Session,
    *,
    record: bytes | None,
    patient: bytes | None,
    category: str,
    author: str | None,
    actor: bytes | None,
    purpose: Purpose,
) -> None:
    """Explain whether someone may currently read a record or a category, and why."""
    actor, names = actor or session.wallet.principal, await session.names()
    if record is not None:
        endpoint, path = endpoints.RECORD_DECISION, [record]
    else:
        owner = session.patient(patient)
        category_id = await session.category(owner, category)
        writer = organization_owner(author or (await session.api.principal(owner)).organization)
        endpoint, path = endpoints.CATEGORY_DECISION, [owner, category_id, writer]
    found = await session.api.get(endpoint, *path, actor=actor, purpose=purpose)
    considered: list[dict[str, Any]] = [
        {
            "consent": consent.consent.hex(),
            "effect": consent.effect,
            "grantee": _grantee(consent.consent, names),
            "names": _named_parts(consent),
        }
        for consent in found.considered
    ]
    may, when = "may" if found.permit else "may not", format_time(found.at_ms)
    text = [
        f"{actor.hex()} {may} read this data for {format_purposes([purpose])}, as of {when}.",
        found.explanation,
    ]
    if found.cited is not None:
        text.append(f"Based on {found.basis} {found.cited.hex()}.")
    if considered:
        text.append("Active consents that apply, most specific first:")
    for row in considered:
        verb = "permits" if row["effect"] == "permit" else "denies"
        parts = ", ".join(row["names"]) or "no category, purpose or data period"
        text.append(f"  {row['consent']} {verb} {row['grantee']}; it specifies {parts}")
    extra = {"actor": actor.hex(), "purpose": purpose, "considered": considered}
    print_document(to_document(found) | extra, "\n".join(text))


def _effect(listed: dict[str, Any]) -> str:
    if listed["by_staff"] is None:
        return str(listed["effect"])
    return _BY_STAFF[listed["by_staff"]["kind"]]


def _grantee(consent_id: bytes, names: dict[bytes, str]) -> str:
    grantee = grantee_of(consent_id)
    return names.get(grantee, grantee.hex())


def _named_parts(considered: Considered) -> list[str]:
    """Lists the ways in which the consent `considered` is limited, for `consent explain`. It can be
    limited to a clinician, a category, a purpose or a data period."""
    specific = considered.specificity
    parts = {
        "the clinician": specific.clinician,
        "the category": specific.category,
        "the purpose": specific.purpose,
        "a data period": specific.data_period,
    }
    return [part for part, named in parts.items() if named]
