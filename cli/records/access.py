"""`medlock access`: requests for access, the patient's answers, the access log and its disputes."""

from pathlib import Path
from typing import Any, Final

import click

from chain.types import PrincipalKind
from cli.arguments import identifier
from cli.options import (
    DAY_MS,
    PURPOSES,
    as_purposes,
    category_option,
    category_words,
    end_ms,
    moment,
    named_categories,
    note_option,
    one_line,
    opened_note,
    outcome_option,
    patient_option,
    purpose_option,
    read_note,
    time_ms,
    until_options,
)
from cli.output import print_document, table
from cli.records.bundle_submission import ledger_ms
from cli.records.category import category_word
from cli.records.consent import add_grant
from cli.session import Invocation, Session, member_command, personal_command
from client import endpoints
from client.builder import Provision
from client.models.paging import Listed
from client.models.patients import ListedAccess
from client.wallets.wallet import Wallet
from ledger.ids import logged_ms, organization_owner, owner_of
from ledger.schema.consent import (
    AccessDecide,
    AccessDispute,
    AccessResolve,
    DisputeEntry,
    RequestEntry,
)
from ledger.schema.fields import Outcome
from node.operator.errors import InvalidArgument, NotFound

READERS: Final[dict[PrincipalKind, str]] = {
    "administrator": "an administrator of",
    "auditor": "a privacy officer of",
    "clinician": "a doctor or nurse of",
    "device": "a device of",
    "patient": "the patient",
    "proxy": "a person who acts for the patient",
    "service": "software of",
}


access = click.Group("access")


@access.command()
@click.option("--patient", required=True, help="The patient's pseudonym.")
@purpose_option
@category_option
@until_options
@note_option
@member_command
def request(
    *,
    invocation: Invocation,
    patient: str,
    purposes: tuple[str, ...],
    categories: tuple[str, ...],
    until: str | None,
    days: int | None,
    note_file: Path | None,
) -> None:
    """Ask a patient for a consent, as a clinician or a service. The request is recorded on the
    chain."""
    until_ms = end_ms(until, days)
    words = read_note(note_file)
    wanted = as_purposes(purposes) or ("TREAT",)

    async def act(session: Session) -> dict[str, Any]:
        owner = session.patient(patient)
        named = await named_categories(session, owner, categories)
        builder = session.builder()
        note = await session.note(builder, words, owner)
        access_request = builder.request_access(owner, wanted, named, until_ms, note)
        return await session.enact(
            builder,
            {
                "request": access_request.hex(),
                "patient": patient,
            },
        )

    made = invocation.run(act)
    print_document(made, f"request {made['request']}\nrecorded at height {made['height']}")


@access.command("requests")
@patient_option
@member_command
def requests_command(invocation: Invocation, patient: str | None) -> None:
    """List the requests for access to a patient's records, with their answers."""

    async def act(session: Session) -> list[dict[str, Any]]:
        owner = session.patient(patient)
        return [
            _request(session, each, await opened_note(session, owner, each.entry.note))
            async for each in session.api.items(endpoints.REQUESTS, owner)
        ]

    found = invocation.run(act)
    rows = [
        (
            each["id"],
            each["organization"],
            ", ".join(PURPOSES[purpose] for purpose in each["purposes"]),
            each["about"],
            moment(each["requested_ms"]),
            each["effect"] or "not decided",
            one_line(each["note"]),
        )
        for each in found
    ]
    titles = ("request", "organization", "purposes", "categories", "asked", "answer", "note")
    print_document({"requests": found}, table(titles, rows, none="no requests"))


@access.command()
@click.argument("request_id", metavar="REQUEST")
@click.option("--permit", "effect", flag_value="permit", help="Permit, and grant the consent.")
@click.option(
    "--deny", "effect", flag_value="deny", help="Deny; without a consent, access stays denied."
)
@click.option("--to", "clinician", help="Permit only this clinician of the organization, by id.")
@purpose_option
@category_option
@until_options
@click.option(
    "--standing",
    is_flag=True,
    help="Release the keys now, so that records open even while the author's node is down.",
)
@personal_command
def decide(  # noqa: PLR0913 - one a flag, called by click
    *,
    invocation: Invocation,
    request_id: str,
    effect: str | None,
    clinician: str | None,
    purposes: tuple[str, ...],
    categories: tuple[str, ...],
    until: str | None,
    days: int | None,
    standing: bool,
) -> None:
    """Answer a request for access. --permit grants a consent in the same transaction. Purposes,
    categories and end default to those of the request."""
    wanted = identifier(request_id, 32, "REQUEST")
    until_ms = end_ms(until, days)
    if effect is None:
        raise InvalidArgument("the answer is missing", fix="give --permit or --deny")

    async def act(session: Session) -> dict[str, Any]:
        patient = owner_of(wanted)
        access_request = await _asked(session, wanted)
        builder = session.builder()
        granted = None
        if effect == "permit":
            grantee = organization_owner(access_request.organization)
            if clinician is not None:
                grantee = identifier(clinician, 16, "--to")
            provision = Provision(
                "permit",
                as_purposes(purposes) or access_request.purposes,
                await named_categories(session, patient, categories) or access_request.categories,
                valid_until_ms=until_ms or access_request.valid_until_ms,
            )
            granted = await add_grant(
                session, builder, patient, grantee, provision, standing=standing
            )
            builder.add(AccessDecide(wanted, "permit", granted))
        else:
            builder.add(AccessDecide(wanted, "deny", None))
        return await session.enact(
            builder,
            {
                "request": request_id,
                "effect": effect,
                "organization": access_request.organization,
                "consent": None if granted is None else granted.hex(),
            },
        )

    made = invocation.run(act)
    answer = f"{made['organization']}: {'permitted' if effect == 'permit' else 'denied'}"
    consent = f"\nconsent {made['consent']}" if made["consent"] else ""
    print_document(made, f"{answer} at height {made['height']}{consent}")


@access.command()
@patient_option
@click.option("--actor", help="Only what this person, or this software, has read, by id.")
@click.option("--from", "start", help="Only from this date or time on.")
@click.option("--until", help="Only until the end of this date, or until this time.")
@member_command
def log(
    *,
    invocation: Invocation,
    patient: str | None,
    actor: str | None,
    start: str | None,
    until: str | None,
) -> None:
    """List every logged access to a patient's records, oldest first. An auditor who names no
    patient gets what the staff of their own organization has read, by default in the last seven
    days."""
    reader = None if actor is None else identifier(actor, 16, "--actor")
    from_ms = None if start is None else time_ms(start, "--from")
    until_ms = None if until is None else time_ms(until, "--until", end_of_day=True)
    names: dict[bytes, str | None] = {}

    async def act(session: Session) -> list[dict[str, Any]]:
        organization = session.wallet.organization
        if patient is None and session.wallet.kind == "auditor" and organization is not None:
            since_ms = await _week_ago_ms(session) if from_ms is None else from_ms
            staff = session.api.items(
                endpoints.STAFF_ACCESSES, organization, actor=reader, from_=since_ms, until=until_ms
            )
            return [await _access(session, each, names) async for each in staff]
        return [
            await _access(session, each, names)
            async for each in session.api.items(endpoints.ACCESSES, session.patient(patient))
            if reader in {None, each.entry.actor}
            and (from_ms or 0) <= logged_ms(each.id)
            and (until_ms is None or logged_ms(each.id) < until_ms)
        ]

    _print_accesses(invocation.run(act), "no accesses")


async def _week_ago_ms(session: Session) -> int:
    return max(await ledger_ms(session.api) - 7 * DAY_MS, 0)


@access.command()
@personal_command
def disputes(invocation: Invocation) -> None:
    """List the disputed accesses that your organization has to judge, as an auditor."""
    names: dict[bytes, str | None] = {}

    async def act(session: Session) -> list[dict[str, Any]]:
        organization = session.wallet.organization
        if organization is None:
            raise InvalidArgument("disputes are for auditors of an organization")
        return [
            await _access(session, each, names)
            async for each in session.api.items(endpoints.OPEN_DISPUTES, organization)
        ]

    _print_accesses(invocation.run(act), "no open disputes")


def _print_accesses(found: list[dict[str, Any]], none: str) -> None:
    rows = [
        (
            each["id"],
            moment(each["logged_ms"]),
            each["who"],
            PURPOSES[each["purpose"]],
            each["basis"],
            each["what"],
            (each["dispute"] or {}).get("status", "-"),
        )
        for each in found
    ]
    titles = ("access", "time", "who", "purpose", "basis", "what", "disputed")
    print_document({"accesses": found}, table(titles, rows, none=none))


@access.command()
@click.argument("access_id", metavar="ACCESS")
@note_option
@personal_command
def dispute(invocation: Invocation, access_id: str, note_file: Path | None) -> None:
    """Dispute a logged access; a privacy officer must answer."""
    wanted = identifier(access_id, 40, "ACCESS")
    words = read_note(note_file)

    async def act(session: Session) -> dict[str, Any]:
        patient = owner_of(wanted)
        builder = session.builder()
        # Only who writes something has to know for whom.
        home = () if words is None else ((await session.api.principal(patient)).organization,)
        note = await session.note(builder, words, patient, *home, regulators=True)
        builder.add(AccessDispute(wanted, note))
        return await session.enact(builder, {"access": access_id})

    made = invocation.run(act)
    print_document(made, f"disputed at height {made['height']}")


@access.command()
@click.argument("access_id", metavar="ACCESS")
@outcome_option
@note_option
@personal_command
def resolve(
    invocation: Invocation, access_id: str, outcome: Outcome, note_file: Path | None
) -> None:
    """Answer a dispute, as an auditor of the patient's hospital or of a regulator."""
    wanted = identifier(access_id, 40, "ACCESS")
    words = read_note(note_file)

    async def act(session: Session) -> dict[str, Any]:
        patient = owner_of(wanted)
        builder = session.builder()
        note = await session.note(builder, words, patient)
        builder.add(AccessResolve(wanted, outcome, note))
        return await session.enact(
            builder,
            {
                "access": access_id,
                "outcome": outcome,
            },
        )

    made = invocation.run(act)
    print_document(made, f"{outcome}, recorded at height {made['height']}")


async def _asked(session: Session, request_id: bytes) -> RequestEntry:
    async for each in session.api.items(endpoints.REQUESTS, owner_of(request_id)):
        if each.id == request_id:
            return each.entry
    raise NotFound("no request has this id")


def _request(session: Session, each: Listed[RequestEntry], note: str | None) -> dict[str, Any]:
    entry = each.entry
    return {
        "id": each.id.hex(),
        "organization": entry.organization,
        "requested_by": entry.requested_by.hex(),
        "purposes": list(entry.purposes),
        "categories": [category.hex() for category in entry.categories],
        "about": category_words(entry.categories, owner_of(each.id), session.wallet),
        "valid_until_ms": entry.valid_until_ms,
        "requested_ms": entry.requested_ms,
        "note": note,
        "effect": entry.effect,
        "consent": None if entry.consent is None else entry.consent.hex(),
        "decided_ms": entry.decided_ms,
    }


async def _access(
    session: Session, each: ListedAccess, names: dict[bytes, str | None]
) -> dict[str, Any]:
    """`names` are those that were opened for earlier accesses."""
    entry, patient = each.entry, owner_of(each.id)
    note = each.reader.name
    # Sealed to the patient and those who act for them.
    if note is not None and note not in names and session.wallet.organization is None:
        names[note] = await opened_note(session, patient, note)
    name = None if note is None else names.get(note)
    categories = [category_word(one.category, patient, session.wallet) for one in entry.contents]
    count = len(entry.records)
    what = f"{count} record{'s' if count > 1 else ''}" if count else f"all of {categories[0]}"
    return {
        "id": each.id.hex(),
        "patient": patient.hex(),
        "logged_ms": logged_ms(each.id),
        "who": _who(each, name, session.wallet),
        "name": name,
        "kind": each.reader.kind,
        "actor": entry.actor.hex(),
        "organization": entry.organization,
        "purpose": entry.purpose,
        "basis": entry.basis,
        "cited": None if entry.cited is None else entry.cited.hex(),
        "records": [record.hex() for record in entry.records],
        "contents": [
            {"category": one.category.hex(), "author": one.author.hex()} for one in entry.contents
        ],
        "what": what,
        "deferred": entry.deferred is not None,
        "dispute": None if each.dispute is None else await _dispute(session, patient, each.dispute),
    }


def _who(each: ListedAccess, name: str | None, wallet: Wallet) -> str:
    """Who has read: in words for the patient, and with the id for staff, who can ask for it."""
    if each.entry.actor == wallet.principal:
        return "you"
    role = f"{READERS[each.reader.kind]} {each.reader.organization or ''}".strip()
    if wallet.organization is not None:
        return f"{each.entry.actor.hex()}, {role}"
    return role if name is None else f"{one_line(name)}, {role}"


async def _dispute(session: Session, patient: bytes, entry: DisputeEntry) -> dict[str, Any]:
    return {
        "status": entry.outcome or "open",
        "disputed_ms": entry.disputed_ms,
        "note": await opened_note(session, patient, entry.note),
        "resolved_ms": entry.resolved_ms,
        "resolution": await opened_note(session, patient, entry.resolution),
    }
