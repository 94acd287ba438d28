"""`medlock testnet demo`: walks through a patient's records and consents on a test network.

Each step either runs a `medlock` command or checks a result directly, such as by searching the
nodes' disks. Every run uses a new fictitious patient.
"""

import contextlib
import json
import os
import tempfile
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cli.dev.demo_runner import DemoRunner, StepFailed, StepResult
from cli.session import Session
from client import endpoints
from client.errors import NotARecipient
from node.operator.errors import Exit
from testnet.state import Testnet

PATIENT_ID: Final = "5b1c7d52-3f0e-4c55-8a77-51f00d0000"
"""The prefix of the resource IDs in the sample files. Each demo run substitutes a new prefix."""
RECORD_NUMBER: Final = "DEMO-000230"
HOSPITAL: Final = "hospital-a"
OTHER: Final = "hospital-b"
NEEDLE_BYTES: Final = 64


def run_patient_demo(
    network: Testnet, samples: Path, report: Callable[[StepResult], None]
) -> list[StepResult]:
    """Runs the demo with the FHIR files in the folder `samples`, until a step fails. Passes each
    step's result to `report`, and returns all of the results."""
    with tempfile.TemporaryDirectory() as folder:
        runner = DemoRunner(network, Path(folder), report)
        with contextlib.suppress(StepFailed):
            _run_steps(runner, samples)
        return runner.results


@dataclass(frozen=True, slots=True)
class Patient:
    """The demo's patient. `wallet` is the name of their demo wallet. `record` is the ID of one of
    their Observations, and `summary` is the ID of a record in their emergency summary."""

    pseudonym: str
    wallet: str
    record: str
    summary: str


def _run_steps(runner: DemoRunner, samples: Path) -> None:
    _enroll_staff(runner)
    sample = _samples(runner, samples)
    patient = _register(runner, sample)
    consent = _request_and_permit(runner, patient)
    read_at_other(runner, patient)
    runner.wait_until(
        "The patient reads the access log.",
        *("access", "log", "--as", patient.wallet),
        until=lambda found: found["accesses"],
        outcome=lambda log: (
            f"{log['accesses'][-1]['organization']} read {log['accesses'][-1]['what']} based on a "
            f"{log['accesses'][-1]['basis']}"
        ),
    )
    _revoke(runner, patient, consent, sample)
    _use_emergency_access(runner, patient)
    _care(runner, patient, sample)
    _object_to_separation(runner, patient)
    _erase(runner, patient)
    _verify(runner)


def _enroll_staff(runner: DemoRunner) -> None:
    for name, kind, organization in (
        ("doctor-a", "clinician", HOSPITAL),
        ("doctor-b", "clinician", OTHER),
        ("auditor-a", "auditor", HOSPITAL),
    ):
        administrator = f"{organization}-administrator"
        if runner.network.wallet(name) is None:
            made = runner.expect_success(
                f"{organization} creates a wallet for its {kind}.",
                *("wallet", "new", name, "--demo", "--kind", kind, "--org", organization),
                outcome=lambda made: f"principal ID {made['card']['id']}",
            )
            card = made["card"]
        else:
            card = runner.run("wallet", "show", name, "--card").printed
        known = runner.run("principal", "show", card["id"], "--as", administrator)
        if known.exit_code != Exit.OK:
            file = runner.file(f"{name}.json", json.dumps(card))
            runner.expect_success(
                "An administrator enrolls the wallet's owner.",
                *("principal", "enroll", file, "--as", administrator),
                outcome=lambda made: f"enrolled at height {made['height']}",
            )


def _samples(runner: DemoRunner, samples: Path) -> dict[str, str]:
    """Copies the FHIR files in the folder `samples`, replacing their IDs so that they describe a
    new patient. Returns the paths of the copies by file name, without the extension."""
    fresh, number = str(uuid.uuid4())[:-2], f"DEMO-{os.urandom(4).hex()}"
    return {
        path.stem: runner.file(
            path.name,
            path.read_text("utf-8").replace(PATIENT_ID, fresh).replace(RECORD_NUMBER, number),
        )
        for path in sorted(samples.glob("*.json"))
    }


def _register(runner: DemoRunner, sample: dict[str, str]) -> Patient:
    put = runner.expect_success(
        "Hospital A registers a patient and stores their encrypted records in one transaction.",
        *("record", "put", sample["patient"], "--as", HOSPITAL),
        outcome=lambda put: f"{len(put['records'])} records at height {put['height']}",
    )
    pseudonym = put["records"][0]["patient"]
    record = next(each["id"] for each in put["records"] if each["type"] == "Observation")
    summary = runner.expect_success(
        "Hospital A adds an allergy and a medication, which enter the emergency summary.",
        *("record", "put", sample["emergency-summary"]),
        *("--patient", pseudonym, "--as", HOSPITAL),
        outcome=lambda put: f"{len(put['records'])} records at height {put['height']}",
    )
    wallet = f"patient-{pseudonym}"
    runner.expect_success(
        "The patient gives hospital B their pseudonym, but not their name.",
        *("wallet", "show", wallet, "--card"),
        outcome=lambda card: f"pseudonym {card['id']} and public keys",
    )
    return Patient(pseudonym, wallet, record, summary["records"][0]["id"])


def _request_and_permit(runner: DemoRunner, patient: Patient) -> str:
    runner.expect_error(
        "Hospital B cannot read the record, because the patient has not consented.",
        *("record", "get", patient.record, "--as", OTHER),
        code="key.not_sealed_to_us",
    )
    note = runner.file("request.txt", "Seen in our outpatient clinic; we need the last INR.\n")
    requested = runner.expect_success(
        "Hospital B requests access, with a note that only it and the patient can read.",
        *("access", "request", "--patient", patient.pseudonym, "--purpose", "TREAT"),
        *("--note-file", note, "--as", OTHER),
        outcome=lambda requested: f"requested at height {requested['height']}",
    )
    runner.wait_until(
        "The patient sees the request.",
        *("access", "requests", "--as", patient.wallet),
        until=lambda found: found["requests"],
        outcome=lambda seen: (
            f"{seen['requests'][0]['organization']} asks: {seen['requests'][0]['note']}"
        ),
    )
    decided = runner.expect_success(
        "The patient permits access to the general category, for treatment, for 30 days.",
        *("access", "decide", requested["request"], "--permit", "--category", "general"),
        *("--days", "30", "--as", patient.wallet),
        outcome=lambda decided: f"permitted at height {decided['height']}",
    )
    return str(decided["consent"])


def read_at_other(runner: DemoRunner, patient: Patient) -> None:
    """Checks that hospital B's gateway returns a record that the demo patient's consent covers, but
    not the emergency summary."""
    path = f"/fhir/R4/Patient/{patient.pseudonym}/$everything"

    async def everything(session: Session) -> dict[str, Any]:
        return await session.api.get_json(path)

    description = (
        f"Hospital B queries its own FHIR gateway with GET {path}. The access is logged, hospital "
        "A's node grants the key, and the permitted records are decrypted."
    )
    bundle = runner.session(description, OTHER, everything)
    resources = [each["resource"] for each in bundle.get("entry", ())]
    shown = {each["id"] for each in resources}
    runner.check(
        description,
        patient.record in shown and patient.summary not in shown,
        f"{len(resources)} resources: {', '.join(each['resourceType'] for each in resources)}",
        "the response did not contain exactly the permitted records",
    )


def _revoke(runner: DemoRunner, patient: Patient, consent: str, sample: dict[str, str]) -> None:
    runner.expect_success(
        "The patient revokes the consent.",
        *("consent", "revoke", consent, "--as", patient.wallet),
        outcome=lambda revoked: f"revoked at height {revoked['height']}",
    )
    runner.expect_error(
        "Starting with the next block, hospital B is denied access.",
        *("record", "get", patient.record, "--as", OTHER),
        code="key.not_sealed_to_us",
    )
    later = runner.expect_success(
        "Hospital A writes another record, encrypted with the key of a new epoch.",
        *("record", "put", sample["follow-up"], "--patient", patient.pseudonym, "--as", HOSPITAL),
        outcome=lambda put: f"one record at height {put['height']}",
    )
    record = bytes.fromhex(later["records"][0]["id"])

    async def opens(session: Session) -> bool:
        try:
            await session.reader().open(record)
        except NotARecipient:
            return False
        return True

    description = "Can hospital B bypass the access check and decrypt the new record itself?"
    runner.check(
        description,
        not runner.session(description, OTHER, opens),
        "no: the record is sealed only to the patient and hospital A",
        "yes",
    )


def _use_emergency_access(runner: DemoRunner, patient: Patient) -> None:
    reason = runner.file("reason.txt", "Unconscious, bleeding, no relatives present.\n")
    opened = runner.expect_success(
        "A clinician at hospital B opens emergency (break-glass) access.",
        *("emergency", "open", "--patient", patient.pseudonym, "--note-file", reason),
        *("--as", "doctor-b"),
        outcome=lambda opened: f"opened at height {opened['height']}",
    )
    emergency = opened["emergency"]
    reading = ("--purpose", "ETREAT", "--as", "doctor-b")
    runner.expect_success(
        "The clinician reads the emergency summary with their own wallet.",
        *("record", "get", patient.summary, *reading),
        outcome=lambda found: f"the summary contains: {found['resourceType']}",
    )
    runner.expect_error(
        "The clinician cannot read any other record.",
        *("record", "get", patient.record, *reading),
        code="key.not_sealed_to_us",
    )
    runner.wait_until(
        "The patient sees who used emergency access, when, and why.",
        *("emergency", "list", "--as", patient.wallet),
        until=lambda found: found["emergencies"],
        outcome=lambda seen: (
            f"{seen['emergencies'][0]['organization']}: {seen['emergencies'][0]['reason']}"
        ),
    )
    runner.expect_success(
        "The clinician closes the emergency access.",
        *("emergency", "close", emergency, "--as", "doctor-b"),
        outcome=lambda closed: f"closed at height {closed['height']}",
    )
    runner.expect_error(
        "The clinician cannot review their own emergency access.",
        *("emergency", "review", emergency, "--outcome", "justified", "--as", "doctor-b"),
        code="sender.wrong_kind",
    )
    runner.expect_success(
        "A privacy officer at the patient's hospital reviews the access.",
        *("emergency", "review", emergency, "--outcome", "justified", "--as", "auditor-a"),
        outcome=lambda reply: f"{reply['outcome']}, at height {reply['height']}",
    )


def _care(runner: DemoRunner, patient: Patient, sample: dict[str, str]) -> None:
    proposed = runner.expect_success(
        "A clinician at hospital A proposes a care plan.",
        *("careplan", "propose", sample["care-plan"], "--patient", patient.pseudonym),
        *("--as", "doctor-a"),
        outcome=lambda made: f"proposed at height {made['height']}",
    )
    runner.expect_success(
        "The patient reads the care plan.",
        *("careplan", "show", proposed["plan"], "--as", patient.wallet),
        outcome=lambda shown: f"“{shown['document']['title']}”, version {shown['version']}",
    )
    runner.expect_success(
        "The patient accepts the care plan.",
        *("careplan", "respond", proposed["plan"], "--accept", "--as", patient.wallet),
        outcome=lambda reply: f"accepted at height {reply['height']}",
    )


def _object_to_separation(runner: DemoRunner, patient: Patient) -> None:
    change = runner.expect_success(
        "A clinician proposes to move one of the patient's records to another person.",
        *("patient", "separate", patient.pseudonym, "--record", patient.record, "--as", "doctor-a"),
        outcome=lambda _: "nothing moves until a privacy officer approves",
    )["change"]
    runner.expect_success(
        "A privacy officer approves the separation, which starts a waiting period.",
        *("identity", "approve", change, "--as", "auditor-a"),
        outcome=lambda made: f"approved at height {made['height']}",
    )
    runner.expect_success(
        "The patient objects, so the record stays.",
        *("identity", "cancel", change, "--as", patient.wallet),
        outcome=lambda made: f"objected at height {made['height']}",
    )


def _erase(runner: DemoRunner, patient: Patient) -> None:
    administrator = f"{HOSPITAL}-administrator"
    held = runner.expect_success(
        "Hospital A is required by law to keep the records, so it places a legal hold.",
        *("legal-hold", "place", "--patient", patient.pseudonym, "--as", administrator),
        outcome=lambda placed: f"placed at height {placed['height']}",
    )
    runner.expect_error(
        "The patient requests erasure, but the legal hold blocks it.",
        *("erasure", "request", "--as", patient.wallet),
        code="erasure.on_hold",
    )
    runner.expect_success(
        "Hospital A lifts the legal hold.",
        *("legal-hold", "lift", held["hold"], "--as", administrator),
        outcome=lambda released: f"lifted at height {released['height']}",
    )
    record = bytes.fromhex(patient.record)

    async def ciphertext(session: Session) -> bytes:
        content = (await session.api.get(endpoints.RECORD, record)).entry.content
        assert content is not None, "the demo's record must not be retracted"
        return await session.api.attachment(content.ciphertext)

    description = "Do the nodes' disks contain the ciphertext of a record?"
    needle: bytes = runner.session(description, patient.wallet, ciphertext)[-NEEDLE_BYTES:]
    names = [node.name for node in runner.network.nodes]
    runner.check(
        description,
        all(_contains(runner.network.path / name, needle) for name in names),
        f"yes, all {len(names)} disks contain it",
        "some disks lack the ciphertext, so checking again after the erasure would prove nothing",
    )
    requested = runner.expect_success(
        "The patient requests erasure again.",
        *("erasure", "request", "--as", patient.wallet),
        outcome=lambda requested: f"requested at height {requested['height']}",
    )
    runner.expect_success(
        "Hospital A approves the erasure.",
        *("erasure", "approve", requested["erasure"], "--as", administrator),
        outcome=lambda done: f"{done['hashes']} attachments are no longer referenced or served",
    )
    runner.wait_until(
        "Every member deletes the records and attests to it on the chain.",
        *("erasure", "status", requested["erasure"], "--as", patient.wallet),
        until=lambda seen: all(each["attested_ms"] is not None for each in seen["attestations"]),
        outcome=lambda seen: (
            f"{sum(each['attested_ms'] is not None for each in seen['attestations'])} of "
            f"{len(seen['attestations'])} have attested"
        ),
    )
    left = [name for name in names if _contains(runner.network.path / name, needle)]
    runner.check(
        "Do the nodes' disks still contain the ciphertext?",
        not left,
        "no, no disk contains it",
        f"yes: {', '.join(left)}",
    )
    runner.expect_success(
        "Hospital A deletes the patient's keys and pseudonym mapping from its wallet.",
        *("wallet", "forget", patient.pseudonym, "--as", HOSPITAL),
        outcome=lambda _: "forgotten",
    )


def _verify(runner: DemoRunner) -> None:
    chain = str(runner.folder / "chain")
    runner.expect_success(
        "A member exports the whole chain.",
        *("chain", "export", "-o", chain),
        outcome=lambda made: f"{made['height']} blocks, {made['bytes']} bytes",
    )
    runner.expect_success(
        "Anyone can verify the export offline.",
        *("chain", "verify", chain, "--genesis", str(runner.network.genesis)),
        outcome=lambda found: f"valid: {found['transactions']} transactions",
    )


def _contains(directory: Path, needle: bytes) -> bool:
    for path in sorted(directory.rglob("*")):
        try:
            if path.is_file() and needle in path.read_bytes():
                return True
        except FileNotFoundError:
            continue  # removed by a LevelDB compaction
    return False
