"""`medlock consent`: grants, revokes, lists and explains a patient's consents."""

from typing import Any, Final, cast, get_args

import click

from cli.arguments import identifier
from cli.options import (
    PURPOSES,
    as_purposes,
    category_option,
    category_words,
    end_ms,
    moment,
    named_categories,
    named_category,
    patient_option,
    purpose_option,
    purpose_words,
    time_ms,
    until_options,
)
from cli.output import print_document, table
from cli.records.bundle_submission import ledger_ms
from cli.records.category import GENERAL
from cli.session import Invocation, Session, member_command, personal_command
from client import endpoints
from client.builder import Provision, TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.models.patients import ExplainedDecision, ListedConsent
from client.submission import organization_recipient
from client.wallets.wallet import Wallet
from ledger.access.decision import Considered
from ledger.ids import grantee_of, organization_owner, owner_of
from ledger.schema.consent import ConsentEntry, ConsentRevoke
from ledger.schema.fields import STANDING_KEYS_MAX, Period, Purpose
from node.operator.errors import InvalidArgument

UNREAD: Final = (
    "No record opens under it from this block on. What was read before stays known to its readers."
)


consent = click.Group("consent")


@consent.command()
@click.argument("grantee")
@patient_option
@purpose_option
@category_option
@until_options
@click.option("--from", "start", help="Start of the consent: a date or time (default: now).")
@click.option(
    "--recorded-from",
    help="Only for records made from this date or time on; requires --recorded-until.",
)
@click.option(
    "--recorded-until", help="Only for records made until the end of this date, or until this time."
)
@click.option("--deny", is_flag=True, help="Deny access instead of permitting it.")
@click.option(
    "--standing",
    is_flag=True,
    help="Release the keys now, so that records open even while the author's node is down.",
)
@personal_command
def grant(  # noqa: PLR0913 - one a flag, called by click
    *,
    invocation: Invocation,
    grantee: str,
    patient: str | None,
    purposes: tuple[str, ...],
    categories: tuple[str, ...],
    until: str | None,
    days: int | None,
    start: str | None,
    recorded_from: str | None,
    recorded_until: str | None,
    deny: bool,
    standing: bool,
) -> None:
    """Permit or deny reading to an organization (by name) or a clinician (by id). Without
    --purpose, the consent covers every purpose; without --category, every category. Signed by the
    patient, or by a proxy whose appointment covers it."""
    until_ms = end_ms(until, days)
    from_ms = None if start is None else time_ms(start, "--from")
    data_period = _period(recorded_from, recorded_until)

    async def act(session: Session) -> dict[str, Any]:
        owner = session.patient(patient)
        provision = Provision(
            "deny" if deny else "permit",
            as_purposes(purposes),
            await named_categories(session, owner, categories),
            data_period,
            from_ms,
            until_ms,
        )
        builder = session.builder()
        granted = await add_grant(
            session, builder, owner, await session.grantee(grantee), provision, standing=standing
        )
        made = await session.enact(
            builder,
            {
                "consent": granted.hex(),
                "patient": owner.hex(),
                "grantee": grantee,
                "effect": provision.effect,
                "purposes": list(provision.purposes),
                "categories": [each.hex() for each in provision.categories],
                "valid_until_ms": until_ms,
                "standing": standing,
            },
        )
        return {
            **made,
            "exemptions": [
                it.explanation
                for it in (await session.api.get(endpoints.CONSENT, granted)).exemptions
            ],
        }

    made = invocation.run(act)
    verb = "permits" if made["effect"] == "permit" else "denies"
    text = (
        f"consent {made['consent']}\nfrom height {made['height']} on, the patient {verb} {grantee} "
        f"to read for {purpose_words(made['purposes'])}, {_until(until_ms)}"
    )
    if made["exemptions"]:
        text += "\nThis does not stop everything:"
    print_document(made, "\n  ".join([text, *made["exemptions"]]))


@consent.command()
@click.argument("consent_id", metavar="CONSENT")
@personal_command
def revoke(invocation: Invocation, consent_id: str) -> None:
    """Revoke a consent, from the next block on."""
    wanted = identifier(consent_id, 48, "CONSENT")
    made = invocation.enact(ConsentRevoke(wanted), {"consent": consent_id})
    print_document(made, f"revoked at height {made['height']}. {UNREAD}")


@consent.command("list")
@patient_option
@click.option("--all", "everything", is_flag=True, help="Include consents that have ended.")
@member_command
def list_command(invocation: Invocation, patient: str | None, everything: bool) -> None:  # noqa: FBT001 - click's
    """List the consents of a patient."""

    async def act(
        session: Session,
    ) -> tuple[list[ListedConsent], dict[bytes, str], Wallet, int]:
        owner = session.patient(patient)
        found = [each async for each in session.api.items(endpoints.CONSENTS, owner)]
        return found, await session.names(), session.wallet, await ledger_ms(session.api)

    found, names, wallet, at_ms = invocation.run(act)
    shown = [each for each in found if everything or _status(each.entry, at_ms) != "ended"]
    document = {"consents": [_document(each, names, at_ms) for each in shown]}
    rows = [_row(each, names, at_ms, wallet) for each in shown]
    titles = ("consent", "grantee", "effect", "purposes", "categories", "until", "status")
    print_document(document, table(titles, rows, none="no consents"))


@consent.command()
@click.argument("record_id", metavar="[RECORD]", required=False)
@patient_option
@click.option(
    "--category",
    "category_name",
    default=GENERAL,
    show_default=True,
    help="general, emergency-summary, or a category's id.",
)
@click.option(
    "--author",
    help="The author of the records, by the organization's name (default: the patient's hospital).",
)
@click.option("--actor", help="The id of the reader (default: the wallet's owner).")
@click.option(
    "--purpose",
    type=click.Choice(get_args(Purpose)),
    default="TREAT",
    show_default=True,
    help="The purpose of reading (HL7 v3 PurposeOfUse).",
)
@member_command
def explain(
    *,
    invocation: Invocation,
    record_id: str | None,
    patient: str | None,
    category_name: str,
    author: str | None,
    actor: str | None,
    purpose: str,
) -> None:
    """Explain whether somebody may read a record or a category now, and why."""
    record = None if record_id is None else identifier(record_id, 32, "RECORD")
    reader = None if actor is None else identifier(actor, 16, "--actor")
    wanted = cast("Purpose", purpose)

    async def act(session: Session) -> tuple[bytes, ExplainedDecision, dict[bytes, str]]:
        who = reader or session.wallet.principal
        names = await session.names()
        if record is not None:
            return (
                who,
                await session.api.get(endpoints.RECORD_DECISION, record, actor=who, purpose=wanted),
                names,
            )
        owner = session.patient(patient)
        category = await named_category(session, owner, category_name)
        writer = author or (await session.api.principal(owner)).organization
        place = (owner, category, organization_owner(writer))
        return (
            who,
            await session.api.get(endpoints.CATEGORY_DECISION, *place, actor=who, purpose=wanted),
            names,
        )

    who, found, names = invocation.run(act)
    document = {
        "at_ms": found.at_ms,
        "actor": who.hex(),
        "purpose": wanted,
        "permit": found.permit,
        "basis": found.basis,
        "cited": None if found.cited is None else found.cited.hex(),
        "why": found.why,
        "explanation": found.explanation,
        "considered": [
            {
                "consent": each.consent.hex(),
                "effect": each.effect,
                "grantee": _grantee(each.consent, names),
                "names": _named_parts(each),
            }
            for each in found.considered
        ],
    }
    print_document(document, sentences(who, wanted, found, names))


def sentences(
    who: bytes, purpose: Purpose, found: ExplainedDecision, names: dict[bytes, str]
) -> str:
    """The decision as text, with each consent that was considered."""
    may = "may" if found.permit else "may not"
    lines = [
        f"{who.hex()} {may} read this for {purpose_words([purpose])}, as of {moment(found.at_ms)}.",
        found.explanation,
    ]
    if found.cited is not None:
        lines.append(f"Based on {found.basis} {found.cited.hex()}.")
    if found.considered:
        lines.append("Applicable consents in force, most specific first:")
    for each in found.considered:
        verb = "permits" if each.effect == "permit" else "denies"
        parts = ", ".join(_named_parts(each)) or "neither category, purpose nor data period"
        lines.append(
            f"  {each.consent.hex()} {verb} {_grantee(each.consent, names)}; it names {parts}"
        )
    return "\n".join(lines)


async def add_grant(
    session: Session,
    builder: TransactionBuilder,
    patient: bytes,
    grantee: bytes,
    provision: Provision,
    *,
    standing: bool,
) -> bytes:
    """Adds a grant to `builder`, with the keys of its categories if it is `standing`."""
    if not standing:
        return builder.grant_consent(patient, grantee, provision)
    if provision.effect == "deny":
        raise InvalidArgument("--standing releases keys, which a denial never does")
    reader = await _organization(session, grantee)
    keys = await _standing_keys(session, patient, provision, reader.id)
    return builder.grant_consent(patient, grantee, provision, keys, reader)


async def _organization(session: Session, grantee: bytes) -> Recipient:
    for member in await session.api.members():
        if organization_owner(member.id) == grantee:
            return organization_recipient(member)
    raise InvalidArgument(
        "--standing is for organizations only, not for a clinician",
        fix="grant the consent to the clinician's organization",
    )


async def _standing_keys(
    session: Session, patient: bytes, provision: Provision, reader: bytes
) -> tuple[CategoryKey, ...]:
    """The current keys of what is permitted, without those that the reader has already."""
    given = {
        (each.category, each.author, each.epoch)
        async for each in session.api.items(endpoints.KEY_GRANTS, patient)
        if each.reader == reader
    }
    opener, keys = session.reader(), []
    async for each in session.api.items(endpoints.CATEGORIES, patient):
        place = (each.category, each.author, each.entry.epoch)
        wanted = not provision.categories or each.category in provision.categories
        if wanted and each.author != reader and place not in given:
            keys.append(await opener.category_key(CategoryName(patient, *place)))
    if len(keys) > STANDING_KEYS_MAX:
        raise InvalidArgument(
            f"{len(keys)} keys are too many for one grant; the maximum is {STANDING_KEYS_MAX}",
            fix="limit the grant with --category",
        )
    return tuple(keys)


def _period(start: str | None, end: str | None) -> Period | None:
    if start is None and end is None:
        return None
    if start is None or end is None:
        raise InvalidArgument("--recorded-from and --recorded-until must be given together")
    return Period(
        time_ms(start, "--recorded-from"), time_ms(end, "--recorded-until", end_of_day=True)
    )


def _until(valid_until_ms: int | None) -> str:
    return "until it is revoked" if valid_until_ms is None else f"until {moment(valid_until_ms)}"


def _status(entry: ConsentEntry, at_ms: int) -> str:
    if entry.revoked_ms is not None or (entry.valid_until_ms or at_ms + 1) <= at_ms:
        return "ended"
    return "in force" if entry.is_active(at_ms) else "not yet"


def _grantee(consent_id: bytes, names: dict[bytes, str]) -> str:
    grantee = grantee_of(consent_id)
    return names.get(grantee, grantee.hex())


def _document(each: ListedConsent, names: dict[bytes, str], at_ms: int) -> dict[str, Any]:
    entry = each.entry
    return {
        "id": each.id.hex(),
        "grantee": _grantee(each.id, names),
        "effect": entry.effect,
        "purposes": list(entry.purposes),
        "categories": [category.hex() for category in entry.categories],
        "data_period": None
        if entry.data_period is None
        else [entry.data_period.start_ms, entry.data_period.end_ms],
        "valid_from_ms": entry.valid_from_ms,
        "valid_until_ms": entry.valid_until_ms,
        "granted_by": entry.granted_by.hex(),
        "granted_ms": entry.granted_ms,
        "revoked_ms": entry.revoked_ms,
        "status": _status(entry, at_ms),
    }


def _row(
    each: ListedConsent, names: dict[bytes, str], at_ms: int, wallet: Wallet
) -> tuple[str, ...]:
    entry = each.entry
    return (
        each.id.hex(),
        _grantee(each.id, names),
        entry.effect,
        ", ".join(PURPOSES[purpose] for purpose in entry.purposes) or "any",
        category_words(entry.categories, owner_of(each.id), wallet),
        moment(entry.revoked_ms or entry.valid_until_ms),
        "revoked" if entry.revoked_ms is not None else _status(entry, at_ms),
    )


def _named_parts(considered: Considered) -> list[str]:
    """The parts that make a consent specific, the most significant first."""
    specific = considered.specificity
    parts = {
        "the clinician": specific.clinician,
        "the category": specific.category,
        "the purpose": specific.purpose,
        "a data period": specific.data_period,
    }
    return [part for part, named in parts.items() if named]
