"""`medlock access`: access requests, the access log, and disputes about logged accesses."""

from collections.abc import Iterable
from typing import Any, Final

import click

from chain.document import to_document
from chain.types import DAY_MS, PrincipalKind
from cli.arguments import PRINCIPAL_ID, hex_id, require
from cli.options import (
    PURPOSES,
    Expiry,
    category_option,
    decrypt_note,
    end_timestamp,
    entry_document,
    format_categories,
    note_option,
    outcome_option,
    patient_option,
    purpose_option,
    required_patient_option,
    standing_option,
    timestamp,
    until_options,
)
from cli.output import one_line, print_document, print_list
from cli.records.bundle_submission import ledger_ms
from cli.session import Session, member_command, personal_command
from client import endpoints
from client.answers import Answer, add_answer, consenting_id
from client.builder import Provision
from client.models.patients import ListedAccess
from client.wallets.wallet import Wallet
from ledger.ids import owner_of
from ledger.schema.consent import (
    AccessDecide,
    AccessDispute,
    AccessEntry,
    AccessResolve,
    DisputeEntry,
    RequestEntry,
)
from ledger.schema.fields import Effect, Outcome, Purpose
from node.operator.errors import InvalidArgument

READERS: Final[dict[PrincipalKind, str]] = {
    "administrator": "an administrator of",
    "app": "an app connected through",
    "auditor": "a privacy officer of",
    "clinician": "a doctor or nurse of",
    "device": "a device of",
    "patient": "the patient",
    "proxy": "a person who acts for the patient",
    "service": "software of",
}

access = click.Group("access")


@access.command()
@required_patient_option
@purpose_option
@category_option
@until_options
@note_option
@click.option("--signed", is_flag=True, help="A patient without keys has signed a consent form.")
@member_command
async def request(
    session: Session,
    *,
    patient: bytes,
    purposes: tuple[Purpose, ...],
    categories: tuple[str, ...],
    expiry: Expiry,
    note: str | None,
    signed: bool,
) -> None:
    """Ask a patient for consent, as a clinician or a service.

    The request is recorded on the chain. With --signed, a privacy officer of the patient's hospital
    decides it. Such a request needs a clinician, and a note that names the form and the ID document
    that you checked. It is for treatment, and for 90 days unless you ask for fewer.
    """
    until_ms = await expiry.resolve(session)
    covered, builder = await session.categories(patient, categories), session.api.builder()
    deciders = [(await session.api.principal(patient)).organization] if signed else []
    sealed = await session.note(builder, note, patient, *deciders, regulators=signed)
    requested = builder.request_access(
        patient, purposes or ("TREAT",), covered, until_ms, sealed, signed=signed
    )
    made = await session.submit(builder, request=requested, patient=patient)
    print_document(made, f"request {made['request']}\nrecorded at height {made['height']}")


@access.command("requests")
@patient_option
@member_command
async def requests_command(session: Session, patient: bytes | None) -> None:
    """List the requests for access to a patient's records, and their decisions.

    For an auditor who omits --patient, lists the signed requests that their hospital must decide.
    """
    api, organization = session.api, session.wallet.organization
    if patient is None and session.wallet.kind == "auditor" and organization is not None:
        waiting = api.items(endpoints.SIGNED_REQUESTS, organization)
        found = [(owner_of(listed.id), listed) async for listed in waiting]
    else:
        found = await api.person_items(endpoints.REQUESTS, session.patient(patient))
    at_ms = await ledger_ms(api)
    requests = [
        entry_document(
            request,
            about=await format_categories(request.entry.categories, owner, session, permits=True),
            note=await decrypt_note(session, owner, request.entry.note),
            decision=_decision(request.entry, at_ms),
        )
        for owner, request in found
    ]
    print_list(
        "requests",
        requests,
        request="id",
        organization="organization",
        purposes=lambda row: [PURPOSES[purpose] for purpose in row["purposes"]],
        categories="about",
        requested="requested_ms",
        decision="decision",
        note="note",
    )


def _decision(entry: RequestEntry, at_ms: int) -> str:
    if entry.replaced:
        return "replaced"
    if entry.effect is not None:
        return entry.effect
    return "expired" if entry.signed and entry.open_until_ms <= at_ms else "pending"


@access.command()
@click.argument("request", type=hex_id(32))
@click.option("--permit", "effect", flag_value="permit", help="Permit access and grant a consent.")
@click.option("--deny", "effect", flag_value="deny", help="Decline, without granting a consent.")
@click.option(
    "--to", "clinician", type=PRINCIPAL_ID, help="Permit only the clinician with this ID."
)
@purpose_option
@category_option
@until_options
@standing_option
@require(lambda given: given["effect"], "no decision specified", "pass --permit or --deny")
@personal_command
async def decide(  # noqa: PLR0913 - one parameter per option
    session: Session,
    *,
    request: bytes,
    effect: Effect,
    clinician: bytes | None,
    purposes: tuple[Purpose, ...],
    categories: tuple[str, ...],
    expiry: Expiry,
    standing: bool,
) -> None:
    """Permit or deny an access request.

    --permit grants a consent in the same transaction. The consent's purposes, categories and expiry
    default to those of the request. A patient's or proxy's answer replaces the permissions that the
    organization and its staff have for the requested purposes. An auditor can decide only a signed
    request, and cannot change its terms.
    """
    until_ms = await expiry.resolve(session)
    entry = (await session.find(endpoints.REQUESTS, request, "request")).entry
    api, builder = session.api, session.api.builder()
    if session.wallet.kind != "auditor":
        patient = await consenting_id(api, session.wallet.principal, owner_of(request))
        covered = await session.categories(patient, categories)
        terms = Provision(effect, purposes, covered, valid_until_ms=until_ms)
        answer = await add_answer(
            api,
            builder,
            request,
            entry,
            terms,
            patient=patient,
            clinician=clinician,
            standing=standing,
        )
    elif effect == "deny":
        builder.add(AccessDecide(request, effect, None))
        answer = Answer(None, [])
    elif clinician or purposes or categories or until_ms is not None or standing:
        cause = "a signed request can be permitted only on its own terms"
        raise InvalidArgument(cause, fix="pass only --permit, or deny the request")
    else:
        answer = Answer(builder.approve_signed(request, entry), [])
    made = await session.submit(
        builder,
        request=request,
        effect=effect,
        organization=entry.organization,
        consent=answer.consent,
        revoked=[consent.hex() for consent in answer.revoked],
    )
    outcome = "permitted" if answer.consent else "denied"
    lines = [f"{entry.organization}: {outcome} at height {made['height']}"]
    if answer.consent:
        lines.append(f"consent {answer.consent.hex()}")
    lines += [f"revoked {consent.hex()}" for consent in answer.revoked]
    print_document(made, "\n".join(lines))


@access.command()
@patient_option
@click.option("--number", help="The patient's record number, as VALUE or SYSTEM|VALUE.")
@click.option("--actor", type=PRINCIPAL_ID, help="Show only reads by the principal with this ID.")
@click.option("--from", "from_ms", type=timestamp, help="The first date or time to include.")
@click.option("--until", "until_ms", type=end_timestamp, help="The last day to include, or a time.")
@require(
    lambda given: given["patient"] is None or given["number"] is None,
    "the patient is named twice",
    "pass either --patient or --number",
)
@member_command
async def log(
    session: Session,
    *,
    patient: bytes | None,
    number: str | None,
    actor: bytes | None,
    from_ms: int | None,
    until_ms: int | None,
) -> None:
    """List every logged access to a patient's records, oldest first.

    Auditors can pass --number instead of --patient, which the patient then sees in this log.
    Without either, they list the reads by their own organization's staff, by default for the last
    seven days. For new keys, merges and separations, see `medlock identity list`.

    A read is flagged if it was logged afterward and the ledger could not confirm its basis.
    """
    organization = session.wallet.organization
    if number is not None:
        if session.wallet.kind != "auditor" or not number:
            cause = "--number needs a record number and a privacy officer's wallet"
            raise InvalidArgument(cause, fix="pass --patient PSEUDONYM")
        patient = await session.api.patient_with_number(number)
    if patient is None and session.wallet.kind == "auditor" and organization is not None:
        if from_ms is None:
            from_ms = max(await ledger_ms(session.api) - 7 * DAY_MS, 0)
        staff = session.api.items(
            endpoints.STAFF_ACCESSES, organization, actor=actor, from_=from_ms, until=until_ms
        )
        found = [access async for access in staff]
    else:
        listed = await session.api.person_items(endpoints.ACCESSES, session.patient(patient))
        found = [
            access
            for _, access in sorted(listed, key=lambda row: row[1].logged_ms)
            if actor in {None, access.entry.actor}
            and (from_ms or 0) <= access.logged_ms
            and (until_ms is None or access.logged_ms < until_ms)
        ]
    await _print_accesses(session, found, "no accesses")


@access.command()
@personal_command
async def disputes(session: Session) -> None:
    """List the disputed reads that your organization must resolve. Requires an auditor."""
    if session.wallet.organization is None:
        raise InvalidArgument("only an organization's auditors can list disputes")
    found = session.api.items(endpoints.OPEN_DISPUTES, session.wallet.organization)
    await _print_accesses(session, [access async for access in found], "no open disputes")


@access.command()
@click.argument("access", type=hex_id(40))
@note_option
@personal_command
async def dispute(session: Session, access: bytes, note: str | None) -> None:
    """Dispute a read in a patient's access log. A privacy officer must then respond."""
    patient, builder = owner_of(access), session.api.builder()
    # The patient's hospital is needed only as a recipient of the note.
    home = () if note is None else ((await session.api.principal(patient)).organization,)
    sealed = await session.note(builder, note, patient, *home, regulators=True)
    builder.add(AccessDispute(access, sealed))
    made = await session.submit(builder, access=access)
    print_document(made, f"access disputed at height {made['height']}")


@access.command()
@click.argument("access", type=hex_id(40))
@outcome_option
@note_option
@personal_command
async def resolve(session: Session, access: bytes, outcome: Outcome, note: str | None) -> None:
    """Resolve a disputed read, as an auditor of the patient's hospital or of a regulator."""
    builder = session.api.builder()
    builder.add(AccessResolve(access, outcome, await session.note(builder, note, owner_of(access))))
    made = await session.submit(builder, access=access, outcome=outcome)
    print_document(made, f"dispute resolved as {outcome} at height {made['height']}")


async def _print_accesses(session: Session, found: Iterable[ListedAccess], empty: str) -> None:
    names: dict[bytes, str | None] = {}
    print_list(
        "accesses",
        [await _document(session, access, names) for access in found],
        empty,
        access="id",
        time="logged_ms",
        who="who",
        purpose=lambda row: PURPOSES[row["purpose"]],
        basis=lambda row: row["basis"] + (" (flagged)" if row["flagged"] else ""),
        what="what",
        disputed=lambda row: row["dispute"] and row["dispute"]["status"],
    )


async def _document(
    session: Session, access: ListedAccess, names: dict[bytes, str | None]
) -> dict[str, Any]:
    """Converts the access log entry `access` to JSON. `names` caches the decrypted name of each
    reader, by the hash of the note that contains it, or else by the ID of a service's user."""
    entry, patient = access.entry, owner_of(access.id)
    note = access.reader.name
    # A reader's name is sealed only to the patient and their proxies.
    if note is not None and note not in names and session.wallet.organization is None:
        names[note] = await decrypt_note(session, patient, note)
    name = None if note is None else names.get(note)
    if entry.user is not None and session.wallet.kind == "auditor":
        if entry.named not in names and entry.organization == session.wallet.organization:
            names[entry.named] = await session.api.user_name(access.id)
        name = names.get(entry.named)
    return entry_document(
        access,
        patient=patient.hex(),
        logged_ms=access.logged_ms,
        who=_describe_reader(access, name, session.wallet),
        name=name,
        kind=access.reader.kind,
        what=await _extent(session, patient, entry),
        deferred=entry.had_no_quorum,
        flagged=entry.flagged,
        reads=entry.reads,
        dispute=None
        if access.dispute is None
        else await _dispute(session, patient, access.dispute),
    )


async def _extent(session: Session, patient: bytes, entry: AccessEntry) -> str:
    """Describes what an access revealed."""
    if count := len(entry.records):
        return f"{count} record{'s' if count > 1 else ''}"
    if entry.contents:
        return f"all of {await session.category_name(patient, entry.contents[0].category)}"
    if entry.basis == "discovery":
        return "no records: a search found the patient"
    return "name, birth date, number and this log" if entry.basis == "lookup" else "no records"


def _describe_reader(access: ListedAccess, name: str | None, wallet: Wallet) -> str:
    """Describes the reader in the access log entry `access`, for the user of `wallet`. A patient or
    proxy sees the reader's `name`, whereas staff see the reader's principal ID."""
    if access.entry.actor == wallet.principal and access.entry.user is None:
        return "you"
    role = f"{READERS[access.reader.kind]} {access.reader.organization or ''}".strip()
    if wallet.organization is not None:
        role = f"{access.entry.actor.hex()}, {role}"
    if access.entry.user is not None:
        user = f"user {access.entry.user.hex()}" if name is None else one_line(name)
        return f"{user}, through {role}"
    return role if name is None else f"{one_line(name)}, {role}"


async def _dispute(session: Session, patient: bytes, entry: DisputeEntry) -> dict[str, Any]:
    return {
        **to_document(entry),
        "status": entry.outcome or "open",
        "note": await decrypt_note(session, patient, entry.note),
        "resolution": await decrypt_note(session, patient, entry.resolution),
    }
