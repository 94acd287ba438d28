"""`medlock hl7`: shows how an HL7 v2 message would be converted with a sender's settings."""

import os
from pathlib import Path

import click

from cli.arguments import FILE_OR_STDIN, node_directory
from cli.options import read_input
from cli.output import json_option, print_content, print_progress, wants_json
from client.fhir_json import Value, canonical
from gateway.hl7v2 import conversion
from gateway.hl7v2.message import MESSAGE_BYTES_MAX, Rejected, parse
from gateway.hl7v2.resources import apply
from gateway.plugin import time_zone_of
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
        result = conversion.convert(parse(data, sender.charset), sender, time_zone_of(config))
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
        for each in (*(person.patient for person in result.persons), *result.resources)
        for placeholder, resource in apply(each, None, {}).items()
    ]
    warnings = [f"{each} ({each.code})" for each in result.warnings]
    if wants_json():
        document: Value = {"event": result.event, "entries": entries, "warnings": [*warnings]}
        print_content(canonical(document) + b"\n")
        return
    for entry in entries:
        print_content(canonical(entry) + b"\n")
    for warning in warnings:
        print_progress(f"warning: {warning}")
