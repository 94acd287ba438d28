"""Every command that reads patient data follows the ledger's decision, and logs what it opens.

The commands are listed from `medlock` itself. The test fails for any that has no row here.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from cli.main import SECTIONS, cli
from ledger.access.care_relationships import may_know_of
from ledger.access.decision import READER_KINDS
from tests.cli.member_commands import settings
from tests.cli.terminal import Outcome, Terminal
from tests.gateway.http.decision_table import MARK, PURPOSES, Person, Table, decision_table
from tests.gateway.http.harness import Harness
from tests.gateway.http.helpers import save_wallets

PLAN = Path(__file__).parents[3] / "configs" / "samples" / "patient" / "care-plan.json"

OPENING_COMMANDS = {"record get": ("{record}",), "careplan show": ("{plan}",)}
"""Commands that open sealed content."""
LISTING_COMMANDS = {
    "record list": ("--patient", "{patient}"),
    "record history": ("{record}",),
    "consent list": ("--patient", "{patient}"),
    "consent explain": ("{record}",),
    "access log": ("--patient", "{patient}"),
    "access requests": ("--patient", "{patient}"),
    "emergency list": ("--patient", "{patient}"),
    "careplan list": ("--patient", "{patient}"),
    "erasure list": ("--patient", "{patient}"),
    "erasure status": ("{erasure}",),
    "legal-hold list": ("--patient", "{patient}"),
    "identity list": ("--patient", "{patient}"),
    "proxy list": ("--patient", "{patient}"),
}
"""Commands that show ledger data about a patient to callers with a care relationship."""
WRITING = {
    *("record put", "patient merge", "patient separate", "consent grant", "consent revoke"),
    *("patient join", "patient hide", "patient unhide", "fhir import"),
    *("access decide", "access dispute", "access request", "access resolve"),
    *("emergency close", "emergency open", "emergency review"),
    *("careplan propose", "careplan respond", "careplan revise"),
    *("erasure approve", "erasure request", "legal-hold place", "legal-hold lift"),
    *("erasure decline", "erasure withdraw"),
    *("proxy appoint", "proxy revoke"),
    *("patient activate", "recovery sheet", "recovery restore"),
    *("recovery open", "identity approve", "identity cancel", "identity complete"),
    "identity overrule",
    "patient transfer",
}
ELSEWHERE = {
    *("patient duplicates", "patient doubtful", "access disputes"),
    "patient find",  # In test_finding.py.
    "patient discoveries",  # In test_hiding.py.
    *("inbox list", "inbox show", "inbox retry", "inbox dismiss"),
}
"""Commands tested elsewhere: in `test_repairs`, `test_undone_merges`, the command-line tests and
`test_inbox`."""
ABOUT_NO_PATIENT = {"wallet", "principal"}
"""Command groups that show no patient data."""


def commands(name: str, command: click.Command | None) -> Iterator[str]:
    """Yields the name of a command, or of every command in a group."""
    assert command is not None
    if not isinstance(command, click.Group):
        yield name
        return
    context = click.Context(command)
    for each in command.list_commands(context):
        yield from commands(f"{name} {each}", command.get_command(context, each))


def test_every_patient_command_has_a_row() -> None:
    context = click.Context(cli)
    found = {
        command
        for group in (SECTIONS["Records"] | SECTIONS["Keys"]).keys() - ABOUT_NO_PATIENT
        for command in commands(group, cli.get_command(context, group))
    }
    assert found == OPENING_COMMANDS.keys() | LISTING_COMMANDS.keys() | WRITING | ELSEWHERE, (
        "add each new command to OPENING_COMMANDS, LISTING_COMMANDS or WRITING"
    )


class CommandRunner:
    """Runs commands as a given person, at their own hospital's node."""

    def __init__(self, harness: Harness, terminal: Terminal) -> None:
        self._harness = harness
        self._terminal = terminal

    async def run(self, person: Person, *arguments: object) -> Outcome:
        self._harness.clock.follow_real_time()  # commands sign with the real time
        whose = ("--api", person.hospital.runner.url, "--as", person.name)
        return await asyncio.to_thread(self._terminal.run, *arguments, *whose, "--json")

    async def ok(self, person: Person, *arguments: object) -> Any:
        outcome = await self.run(person, *arguments)
        assert outcome.code == 0, outcome.err
        return outcome.document


@pytest.mark.guarantee("P19")
@pytest.mark.slow
async def test_commands_give_each_person_the_ledgers_decision(
    harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    harness.clock.follow_real_time()
    table = await decision_table(harness)
    path = tmp_path / "commands"
    path.mkdir()
    patient = Person("patient", harness.a, harness.wallet(table.liz))
    people = [*table.people, patient]
    save_wallets(path, harness, people)
    desk = CommandRunner(harness, Terminal(capsys))
    with settings(path, harness.a.runner.url):
        named = {each.name: each for each in people}
        about = ("--patient", table.liz.hex())
        clinician = named["hospital-a-clinician"]
        # List before proposing the plan, which is also a record: the list is ordered by random id.
        listed = (await desk.ok(patient, "record", "list"))["records"]
        record, other = (each["id"] for each in listed[:2])
        plan = await desk.ok(clinician, "careplan", "propose", PLAN, *about)
        erasure = await desk.ok(patient, "erasure", "request", "--record", other)
        places = {
            "patient": table.liz.hex(),
            "record": record,
            "plan": plan["plan"],
            "erasure": erasure["erasure"],
        }
        await check_opening(desk, table, people, places, plan["record"])
        await check_listing(desk, table, people, places)

        path = f"/CarePlan/{plan['record']}"
        proposed = (await desk.ok(patient, "careplan", "show", plan["plan"]))["document"]
        labeled = (await harness.a.get(path)).document | {"meta": {"security": [{"code": "R"}]}}
        assert (await harness.a.put(path, labeled)).status == 200
        for name in ("patient", "hospital-a-clinician", "hospital-a-service", "hospital-b-service"):
            shown = await desk.ok(named[name], "careplan", "show", plan["plan"])
            title = shown["document"] and shown["document"]["title"]
            assert title == (None if name == "hospital-b-service" else proposed["title"]), name


async def check_opening(
    desk: CommandRunner, table: Table, people: list[Person], places: dict[str, str], planned: str
) -> None:
    permitted_callers = set()
    for command, arguments in OPENING_COMMANDS.items():
        is_plan = command == "careplan show"
        opened = bytes.fromhex(planned if is_plan else places["record"])
        for person in people:
            for purpose in PURPOSES[:1] if is_plan else PURPOSES:
                table.new_accesses()
                given = [each.format(**places) for each in arguments]
                more = () if is_plan else ("--purpose", purpose)
                outcome = await desk.run(person, *command.split(), *given, *more)
                where = (command, person.name, purpose, outcome)
                permitted = table.is_permitted(person, opened, purpose)
                mark = "Anticoagulation" if is_plan else MARK
                assert (mark in outcome.out) == permitted, where
                # Patients read their own records with their own keys, which is not logged.
                is_logged = permitted and person.kind != "patient"
                assert table.is_logged(person, opened, purpose) == is_logged, where
                if permitted:
                    permitted_callers.add(person.name)
    readers = {
        f"{each.member}-{kind}"
        for each in (table.harness.a, table.harness.b)
        for kind in READER_KINDS
    }
    assert permitted_callers == readers | {"patient"}


async def check_listing(
    desk: CommandRunner, table: Table, people: list[Person], places: dict[str, str]
) -> None:
    state = table.harness.solo.store.state
    refused = set()
    for command, arguments in LISTING_COMMANDS.items():
        given = [each.format(**places) for each in arguments]
        for person in people:
            table.new_accesses()
            outcome = await desk.run(person, *command.split(), *given)
            at_ms = table.harness.a.gateway.chain.next_block_ms()
            known = person.kind in {"patient", "administrator", "service"} or may_know_of(
                state, person.wallet.principal, table.liz, at_ms
            )
            assert (outcome.code == 0) == known, (command, person.name, outcome)
            assert table.new_accesses() == [], "nothing is opened"
            if not known:
                refused.add(person.name)
    assert refused == {"hospital-b-auditor"}
