"""`medlock patient`: gives patients their first keys, and repairs duplicate or mixed-up records."""

from collections.abc import Sequence
from pathlib import Path

import click

from chain.document import to_document
from chain.exact_json import DOCUMENT_BYTES_MAX
from cli.arguments import EXISTING_FILE, PRINCIPAL_ID, hex_id, require
from cli.keys.identity import print_proposal, propose_keys
from cli.keys.invitations import fingerprint_option
from cli.options import DAYS_MAX, Expiry, patient_option
from cli.output import format_time, print_document, print_list, table
from cli.session import Session, member_command, personal_command
from client import endpoints
from client.crypto.note import NOTE_BYTES_MAX
from client.files import read_bounded
from client.models.repairs import (
    CorrectionDocument,
    DoubtfulRecord,
    DuplicateDocument,
    Merge,
    Separate,
)
from ledger.schema.discovery import DiscoverySet
from ledger.schema.recovery import PatientActivate

patient = click.Group("patient")


@patient.command()
@click.argument("patient", type=PRINCIPAL_ID)
@fingerprint_option
@personal_command
async def activate(session: Session, patient: bytes, expected: str | None) -> None:
    """Propose the first keys of one of your hospital's patients.

    Check the patient's identity first. Their own device generates the keys. Once a privacy officer
    approves, the keys decrypt the records that your hospital wrote. After a waiting period, they
    decrypt the patient's other records too.
    """
    await propose_keys(session, PatientActivate, patient, expected)


@patient.command()
@click.argument("file", type=EXISTING_FILE)
@click.option("--at", "members", multiple=True, metavar="MEMBER", help="A hospital to ask.")
@click.option("--emergency", is_flag=True, help="Ask in an emergency.")
@personal_command
async def find(session: Session, *, file: Path, members: tuple[str, ...], emergency: bool) -> None:
    """Ask other hospitals whether they know a person, as a clinician.

    FILE is a FHIR Patient with a birth date, and a full name or an identifier. Without --at, all
    other hospitals are asked. Outside an emergency, these can be at most three. They learn the
    names, and the patients who are found see that you asked. A hit permits nothing.
    """
    raw = read_bounded(file, DOCUMENT_BYTES_MAX)
    found = await session.api.find_patient(raw, "ETREAT" if emergency else "TREAT", members)
    hits = [
        {"patient": hit.patient.hex(), "member": hit.member, "grade": hit.grade}
        for hit in found.hits
    ]
    rows = [(hit["member"], hit["patient"], hit["grade"]) for hit in hits]
    rows += [(member, "-", "no answer: it may know this person") for member in found.missing]
    text = table(("hospital", "patient", "match"), rows, empty="no asked hospital has a match")
    text += "".join(f"\nwarning: {warning}" for warning in found.warnings)
    document = {"hits": hits, "missing": list(found.missing), "warnings": list(found.warnings)}
    print_document(document, text)


@patient.command()
@patient_option
@personal_command
async def hide(session: Session, patient: bytes | None) -> None:
    """Hide a patient from other hospitals' searches, even in an emergency.

    The patient, a proxy who may consent, or a clinician, administrator or privacy officer of their
    hospital can do this. Consents and emergency access by the patient's card keep working.
    """
    owner = session.patient(patient)
    done = await session.submit(DiscoverySet(owner, findable=False), patient=owner, findable=False)
    print_document(done, f"patient {owner.hex()} is hidden from height {done['height']}")


@patient.command()
@patient_option
@personal_command
async def unhide(session: Session, patient: bytes | None) -> None:
    """Let other hospitals find a hidden patient again.

    Only the patient can do this or, if they have no keys, their hospital's privacy officer.
    """
    owner = session.patient(patient)
    done = await session.submit(DiscoverySet(owner, findable=True), patient=owner, findable=True)
    print_document(done, f"patient {owner.hex()} can be found from height {done['height']}")


@patient.command()
@personal_command
async def discoveries(session: Session) -> None:
    """List every member's searches for patients at other hospitals, as a privacy officer.

    Shows who asked which hospitals and how many patients they found, but not whom they asked for.
    """
    print_list(
        "discoveries",
        [to_document(question) async for question in session.api.items(endpoints.QUESTIONS)],
        time="asked_ms",
        organization="organization",
        clinician="clinician",
        purpose="purpose",
        asked="members",
        unanswered="missing",
        hits="hits",
    )


@patient.command()
@click.option(
    "--patient",
    type=PRINCIPAL_ID,
    help="Show only possible duplicates of this patient. Only a service can list all.",
)
@member_command
async def duplicates(session: Session, patient: bytes | None) -> None:
    """List your hospital's patients who may be the same person.

    Such patients share a patient number, or a family name and birth date without differing in sex.
    Also lists patients whose record had several personal details changed at once. Check that each
    of these records still describes the same person.
    """
    found = await session.api.get(endpoints.DUPLICATES, patient=patient)
    rows = [
        (duplicate.patient.hex(), duplicate.other.hex(), _advice(duplicate))
        for duplicate in found.duplicates
    ]
    rows += [
        (correction.patient.hex(), "-", _what_to_check(correction))
        for correction in found.corrections
    ]
    text = table(("patient", "other", "what to do"), rows, empty="no duplicates")
    print_document(to_document(found), text)


def _what_to_check(correction: CorrectionDocument) -> str:
    elements, time = ", ".join(correction.elements), format_time(correction.time_ms)
    return f"check the correction of {elements} at {time}"


def _advice(duplicate: DuplicateDocument) -> str:
    if duplicate.differs:
        return (
            "correct one of the record numbers: the patients differ in "
            f"{', '.join(duplicate.differs)}"
        )
    return "merge them" if duplicate.number else "merge the patients if they are the same person"


@patient.command()
@click.argument("patient", type=PRINCIPAL_ID)
@click.option("--to", "member", required=True, help="The hospital or clinic that takes over.")
@click.option("--reason", required=True, help="Why the patient is transferred. Stored encrypted.")
@click.option("--days", type=click.IntRange(1, DAYS_MAX), help="Duration (default: transfer_days).")
@require(
    lambda given: 0 < len(given["reason"].strip().encode(errors="replace")) <= NOTE_BYTES_MAX,
    f"--reason must be 1 to {NOTE_BYTES_MAX} bytes long",
)
@personal_command
async def transfer(
    session: Session, patient: bytes, member: str, reason: str, days: int | None
) -> None:
    """Share your hospital's records with the hospital that takes a patient over, as a clinician.

    This needs no consent, and takes effect at once. It never covers restricted records. The patient
    can see and revoke the transfer, and the receiver's privacy officer reviews it.
    """
    until_ms, builder = await Expiry(None, days).resolve(session), session.api.builder()
    readers = await session.note_readers(patient, member, regulators=True)
    note = builder.note(reason.strip(), patient, readers)
    consent = builder.transfer(patient, member, note, until_ms)
    made = await session.submit(builder, consent=consent, patient=patient, receiver=member)
    ends_ms = (await session.api.get(endpoints.CONSENT, consent)).entry.valid_until_ms
    print_document(
        {**made, "valid_until_ms": ends_ms},
        f"consent {made['consent']}\nas of height {made['height']}, {member} may read your "
        f"hospital's unrestricted records for treatment, until {format_time(ends_ms)}",
    )


@patient.command()
@click.argument("patient", type=PRINCIPAL_ID)
@click.option("--into", type=PRINCIPAL_ID, required=True, help="The pseudonym to use from now on.")
@personal_command
async def merge(session: Session, patient: bytes, into: bytes) -> None:
    """Propose to merge two patients who are the same person.

    Each pseudonym keeps its records. The keys, consents and proxies of either then apply to both.
    """
    proposed = await session.api.post(endpoints.MERGE, Merge(patient, into))
    print_proposal(to_document(proposed))


@patient.command()
@click.argument("patient", type=PRINCIPAL_ID)
@click.option("--into", type=PRINCIPAL_ID, required=True, help="The pseudonym on the card.")
@personal_command
async def join(session: Session, patient: bytes, into: bytes) -> None:
    """Propose to join your hospital's patient to their record at another hospital.

    The patient must permit you to read their records from the other hospital, and must agree with
    each card that they have. The card then covers both records. Your hospital keeps its pseudonym,
    records and patient number.
    """
    proposed = await session.api.post(endpoints.JOIN, Merge(patient, into))
    print_proposal(to_document(proposed))


@patient.command()
@click.argument("patient", type=PRINCIPAL_ID)
@click.option(
    "--record",
    "records",
    type=hex_id(32),
    multiple=True,
    help="A record to move to the other person. Moving a Patient resource also moves everything "
    "about it.",
)
@click.option(
    "--other", type=PRINCIPAL_ID, help="The other person's pseudonym (default: register them)."
)
@personal_command
async def separate(
    session: Session, patient: bytes, records: tuple[bytes, ...], other: bytes | None
) -> None:
    """Propose to separate two people who were recorded as one patient.

    The person who has the patient's wallet keeps the pseudonym. When the change takes effect, the
    records listed with --record move to the other person's pseudonym (--other). If one of them is a
    Patient resource, the records about that Patient move too.

    To undo a merge, pass the merged pseudonym as --other. The command then lists what was written
    under each number, for you to decide.

    To undo a join, pass the ID on the card as PATIENT and your own as --other, without --record.
    """
    proposed = await session.api.post(endpoints.SEPARATE, Separate(patient, other, records))
    text = f"other patient    {proposed.other.hex()}\nrecords to move  {len(proposed.moved)}\n"
    if proposed.unclear:
        listed = "\n".join(record.hex() for record in proposed.unclear)
        text += f"These records could belong to either person; move them with --record:\n{listed}\n"
    found = await session.api.get(endpoints.DOUBTFUL, patient, proposed.other)
    staying = [record for record in found.records if record.record not in proposed.moved]
    if staying:
        text += f"{_describe_doubtful(staying, patient, proposed.other)}\n"
    print_proposal({**to_document(proposed), "doubtful": to_document(staying)}, text)


@patient.command()
@click.argument("patient", type=PRINCIPAL_ID)
@click.option("--other", type=PRINCIPAL_ID, required=True, help="The other person's pseudonym.")
@personal_command
async def doubtful(session: Session, patient: bytes, other: bytes) -> None:
    """List what was written or repeated while two people were merged or being separated.

    Run this once a separation is complete, because feeds keep writing until then. Each record is
    shown with the patient numbers that its writes named. Move those that are filed with the wrong
    person with `medlock patient separate`. One that has both numbers may hold for both people, so
    compare it with what the sending system has for each.
    """
    found = await session.api.get(endpoints.DOUBTFUL, patient, other)
    records = found.records
    text = _describe_doubtful(records, patient, other) if records else "no doubtful records"
    print_document(to_document(found), text)


def _describe_doubtful(records: Sequence[DoubtfulRecord], patient: bytes, other: bytes) -> str:
    """Returns a table of `records`, and the commands that move those that name only the person
    with whom they are not filed."""
    rows = []
    for record in records:
        people = [", ".join(named.numbers) or named.patient.hex() for named in record.named]
        written = format_time(record.written_ms)
        rows.append((record.record.hex(), record.type or "-", written, " and ".join(people) or "?"))
    lines = ["These records were written or repeated while the two were taken for one person:"]
    lines.append(table(("record", "type", "written", "under"), rows))
    for source, target in ((patient, other), (other, patient)):
        options = " ".join(
            f"--record {record.record.hex()}"
            for record in records
            if record.record.startswith(source)
            and [named.patient for named in record.named] == [target]
        )
        if options:
            heading = f"Check those that were written only for {target.hex()}, and move them with:"
            command = f"medlock patient separate {source.hex()} --other {target.hex()} {options}"
            lines += [heading, f"  {command}"]
    return "\n".join(lines)
