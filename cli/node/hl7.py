"""`medlock hl7`: tries the conversion of an HL7 v2 message, and reads or remaps stored ones."""

import os
from base64 import b64decode
from pathlib import Path

import click

from chain.document import to_document
from chain.exact_json import Value, canonical
from cli.arguments import FILE_OR_STDIN, PRINCIPAL_ID, node_directory
from cli.options import read_input
from cli.output import json_option, print_content, print_document, print_progress, wants_json
from cli.session import Session, member_command
from client import endpoints
from gateway.hl7v2 import conversion
from gateway.hl7v2.message import MESSAGE_BYTES_MAX, Rejected, parse
from gateway.hl7v2.resources import apply
from node.operator.config import load
from node.operator.errors import InvalidArgument, MalformedFile

hl7 = click.Group("hl7")


@hl7.command()
@click.argument("file", type=FILE_OR_STDIN)
@click.option("--sender", "name", required=True, help="A name under [hl7v2.senders] in node.toml.")
@node_directory
@json_option
def convert(file: Path, name: str, path: Path) -> None:
    """Convert an HL7 v2 message to FHIR resources, and print them with any warnings. Nothing is
    stored."""
    config = load(path, {}, os.environ).config
    sender = config.hl7v2_senders.get(name)
    if sender is None:
        names = ", ".join(config.hl7v2_senders) or "none"
        raise InvalidArgument(f"unknown sender {name!r}", fix=f"pass a sender of the node: {names}")
    data = read_input(file, MESSAGE_BYTES_MAX)
    try:
        result = conversion.convert(parse(data, sender.charset), sender)
    except Rejected as error:
        cause = f"the node would answer {error.kind.acknowledgment} ({error.problem.code})"
        raise MalformedFile(
            cause,
            why=str(error.problem),
            fix="correct the message or the sender's settings",
            origin=error,
        ) from None
    entries: list[Value] = [
        {"fullUrl": placeholder, "resource": resource}
        for change in (*(person.patient for person in result.persons), *result.resources)
        for placeholder, resource in apply(change, None, {}).items()
    ]
    warnings = [f"{warning} ({warning.code})" for warning in result.warnings]
    if wants_json():
        document: Value = {"event": result.event, "entries": entries, "warnings": [*warnings]}
        print_content(canonical(document) + b"\n")
        return
    for entry in entries:
        print_content(canonical(entry) + b"\n")
    for warning in warnings:
        print_progress(f"warning: {warning}")


@hl7.command()
@click.argument("patient", type=PRINCIPAL_ID)
@member_command
async def messages(session: Session, patient: bytes) -> None:
    """Print the messages that a hospital has kept about a patient, oldest first.

    Only the patient and the hospital's gateway can read them, at that hospital's node. With --json,
    each message has its exact bytes in Base64.
    """
    page = await session.api.get(endpoints.MESSAGES, patient)
    found = list(page.items)
    while page.next:
        page = await session.api.get(endpoints.MESSAGES, patient, after=page.next)
        found += page.items
    found.sort(key=lambda message: message.stored_ms)
    if wants_json() or not found:
        print_document({"messages": to_document(found)}, "no messages")
        return
    for message in found:
        print_content(b"\n".join(b64decode(message.data).splitlines()) + b"\n\n")


@hl7.command()
@click.argument("patient", type=PRINCIPAL_ID)
@member_command
async def remap(session: Session, patient: bytes) -> None:
    """Map a patient's stored messages again, with the node's current mapping and settings.

    A record is skipped if it was edited or imported, or if one of its messages is missing. The
    command is safe to repeat.
    """
    done = await session.api.post(endpoints.REMAP, None, patient)
    lines = [
        f"messages mapped         {done.messages}",
        f"messages missing        {done.missing}",
        f"new resources left out  {done.left_out}",
        *(f"changed {record.hex()}" for record in done.changed),
        *(f"skipped {record.hex()}" for record in done.skipped),
        *(f"rejected message {message.id.hex()} ({message.code})" for message in done.rejected),
    ]
    print_document(to_document(done), "\n".join(lines))
