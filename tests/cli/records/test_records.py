"""The commands for records, consent and care, against a single validator."""

import asyncio
import json
import re
import time
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from msgspec import structs

from cli.options import end_timestamp, timestamp
from cli.records import bundle_submission
from client.api import now_ms
from client.builder import TransactionBuilder
from client.crypto.category import SealedAttachment
from client.genesis_file import save_genesis
from client.logged_reading import Content
from client.wallet_client import WalletClient
from client.wallets.wallet import load_wallet, recipient, update_wallet
from ledger.codes import REJECTIONS
from ledger.ids import derived_categories
from ledger.schema.care import ErasureAttest
from ledger.schema.consent import ReaderIntroduce
from ledger.schema.record import KeyGrant
from testnet.state import load_testnet, save_testnet
from tests.cli.member_commands import SAMPLES, PatientCommands
from tests.cli.terminal import descriptor
from tests.gateway.unusual_blocks import set_encryption_key
from tests.support.encryption import hybrid_key
from tests.support.randomness import random_bytes

CANARY = "CANARY she asked about her mother"


@pytest.fixture
def cli(patient_cli: PatientCommands) -> PatientCommands:
    return patient_cli


def permit_billing(cli: PatientCommands) -> None:
    """Lets hospital B, which has no node, see the patient's entries but not read for treatment."""
    cli.ok("consent", "grant", "hospital-b", "--purpose", "HPAYMT", "--as", cli.patient)


def test_denial_is_explained_only_to_a_member_that_may_see_the_patient(
    cli: PatientCommands,
) -> None:
    assert cli.fails("record", "get", cli.record, "--as", "hospital-b")["number"] == "E034"
    permit_billing(cli)
    denied = cli.fails("record", "get", cli.record, "--as", "hospital-b")
    assert (denied["number"], denied["exit_code"]) == ("E032", 5)
    assert denied["cause"].startswith("key.not_sealed_to_us: Access denied: no active consent")


@pytest.mark.guarantee("P18", "C15")
def test_access_is_requested_permitted_logged_and_revoked(cli: PatientCommands) -> None:
    note = cli.file("note", CANARY)
    asked = cli.ok(
        *("access", "request", "--patient", cli.pseudonym, "--purpose", "TREAT"),
        *("--days", "90", "--note-file", note, "--as", "hospital-b-doctor"),
    )
    (seen,) = cli.ok("access", "requests", "--as", cli.patient)["requests"]
    assert (seen["id"], seen["organization"], seen["note"]) == (
        asked["request"],
        "hospital-b",
        CANARY,
    )
    others = cli.ok("access", "requests", "--patient", cli.pseudonym, "--as", "regulator")
    assert others["requests"][0]["note"] is None

    decided = cli.ok(
        *("access", "decide", asked["request"], "--permit", "--category", "general"),
        *("--days", "30", "--as", cli.patient),
    )
    (consent,) = cli.ok("consent", "list", "--as", cli.patient)["consents"]
    assert (consent["id"], consent["grantee"]) == (decided["consent"], "hospital-b")
    assert consent["categories"] == [cli.category]
    assert consent["purposes"] == ["TREAT"]
    assert 29 < (consent["valid_until_ms"] - consent["granted_ms"]) / 86_400_000 < 31

    opened = cli.run("record", "get", cli.record, "--as", "hospital-b")
    assert json.loads(opened.out)["resourceType"] == "Observation"
    assert "logged at height" in opened.err
    (access,) = cli.ok("access", "log", "--as", cli.patient)["accesses"]
    assert (access["organization"], access["basis"]) == ("hospital-b", "consent")
    assert (access["cited"], access["records"]) == (decided["consent"], [cli.record])
    assert access["actor"] == cli.id_of("hospital-b")

    cli.ok("consent", "revoke", decided["consent"], "--as", cli.patient)
    assert cli.fails("record", "get", cli.record, "--as", "hospital-b")["number"] == "E034"
    assert cli.ok("consent", "list", "--as", cli.patient)["consents"] == []
    (ended,) = cli.ok("consent", "list", "--all", "--as", cli.patient)["consents"]
    assert ended["status"] == "ended"


def test_ledger_rejects_a_reader_from_another_organization(cli: PatientCommands) -> None:
    """Hospital A's clinician may read, but hospital B may not read on their behalf."""
    permit_billing(cli)
    foreign = cli.id_of("hospital-a-doctor")
    failure = cli.fails("record", "get", cli.record, "--actor", foreign, "--as", "hospital-b")
    assert (failure["number"], "access.not_reader" in failure["cause"]) == ("E033", True)


def test_clinician_without_a_gateway_is_redirected_before_logging(cli: PatientCommands) -> None:
    """This node has no gateway, and a clinician's wallet lacks the organization's key."""
    cli.permit()
    read = ("record", "get", cli.record, "--as", "hospital-b-doctor")
    failure = cli.fails(*read)
    assert (failure["number"], "gateway" in failure["fix"]) == ("E036", True)
    other = cli.id_of("hospital-b")
    assert cli.fails(*read, "--actor", other)["number"] == "E070"
    assert cli.ok("access", "log", "--as", cli.patient)["accesses"] == []


def test_notes_cannot_control_the_terminal(cli: PatientCommands) -> None:
    note = cli.file("note", "one\x1b[2J\x9b1m\ntwo")
    cli.ok(
        *("access", "request", "--patient", cli.pseudonym, "--note-file", note),
        *("--as", "hospital-b"),
    )
    shown_text = cli.output("access", "requests", "--as", cli.patient)
    assert shown_text.splitlines()[1].endswith("one [2J 1m two")


@pytest.mark.parametrize("size", [10, 60_000])
def test_malformed_or_huge_note_does_not_hide_an_emergency(
    cli: PatientCommands, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    monkeypatch.setattr("client.transport.RESPONSE_BYTES_MAX", 50_000)
    monkeypatch.setattr("client.builder.seal_note", lambda *_: SealedAttachment(bytes(size), ()))
    opened = cli.ok(
        *("emergency", "open", "--patient", cli.pseudonym),
        *("--note-file", cli.file("note", CANARY), "--as", "hospital-b-doctor"),
    )
    (seen,) = cli.ok("emergency", "list", "--as", cli.patient)["emergencies"]
    assert (seen["id"], seen["reason"]) == (opened["emergency"], None)


@pytest.mark.parametrize("day", ["2030-12-31", "20301231", "2031W012", "2031-01-01T00"])
def test_end_date_includes_that_day(day: str) -> None:
    assert end_timestamp(day) == timestamp("2031-01-01")


def test_consent_list_shows_that_only_a_denial_covers_research(cli: PatientCommands) -> None:
    cli.ok("consent", "grant", "hospital-b", "--as", cli.patient)
    cli.ok("consent", "grant", "regulator", "--deny", "--as", cli.patient)
    shown = cli.output("consent", "list", "--as", cli.patient)
    assert re.search(r"permit +any but research  ", shown)
    assert re.search(r"deny +any  ", shown)


def test_default_test_network_is_not_assumed_for_another_node(
    cli: PatientCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = cli.path / "other"
    other.mkdir()
    save_testnet(replace(load_testnet(cli.path), path=other, genesis_hash="00" * 32))
    monkeypatch.setattr("cli.connection.DEFAULT_DIRECTORY", other)
    monkeypatch.delenv("MEDLOCK_DIR")
    wallet = cli.path / "wallets" / f"{cli.patient}.wallet"
    signer = ("--as", wallet, "--passphrase-fd", descriptor(b"secret"))
    cli.ok("consent", "grant", "hospital-b", *signer)


def test_warns_when_a_recipient_cannot_decrypt_a_note(cli: PatientCommands) -> None:
    unusable = hybrid_key(bytes(32))
    set_encryption_key(cli.command_node, bytes.fromhex(cli.pseudonym), unusable)
    note = cli.file("note", CANARY)
    asked = cli.terminal.run(
        *("access", "request", "--patient", cli.pseudonym, "--note-file", note),
        *("--as", "hospital-b"),
    )
    assert asked.code == 0
    assert f"{cli.pseudonym} cannot decrypt this" in asked.err


@pytest.mark.parametrize("is_own", [False, True])
def test_a_file_may_begin_with_a_byte_order_mark(cli: PatientCommands, *, is_own: bool) -> None:
    resource = {
        "resourceType": "Observation",
        "status": "final",
        "code": {"text": "Weight"},
        "subject": {"reference": f"Patient/{cli.pseudonym}"},
    }
    file = cli.file("notepad.json", "\N{BYTE ORDER MARK}" + json.dumps(resource))
    author = cli.patient if is_own else "hospital-a"
    (record,) = cli.ok("record", "put", file, "--as", author)["records"]
    stored = cli.output("record", "get", record["id"], "--as", cli.patient)
    assert json.loads(stored)["code"] == resource["code"]


def test_denied_request_cannot_be_decided_again(cli: PatientCommands) -> None:
    asked = cli.ok("access", "request", "--patient", cli.pseudonym, "--as", "hospital-b")
    decide = ("access", "decide", asked["request"])
    assert cli.fails(*decide, "--as", cli.patient)["number"] == "E070"
    assert cli.ok(*decide, "--deny", "--as", cli.patient)["consent"] is None
    again = cli.fails(*decide, "--permit", "--as", cli.patient)
    assert (again["number"], again["exit_code"]) == ("E033", 1)
    assert "access.decided_already" in again["cause"]
    assert again["why"] == REJECTIONS["access.decided_already"].rule
    unknown = cli.fails("access", "decide", cli.pseudonym * 2, "--deny", "--as", cli.patient)
    assert unknown["number"] == "E034"
    (listed,) = cli.ok("access", "requests", "--as", cli.patient)["requests"]
    assert (listed["effect"], listed["consent"]) == ("deny", None)


def test_key_grant_timeout_names_the_author(cli: PatientCommands) -> None:
    cli.permit()
    cli.command_node.held_back = (KeyGrant,)
    late = cli.fails("record", "get", cli.record, "--as", "hospital-b", "--wait", "0.1")
    assert (late["number"], late["exit_code"]) == ("E044", 6)
    assert "hospital-a" in late["cause"]
    assert len(cli.ok("access", "log", "--as", cli.patient)["accesses"]) == 1


def test_status_follows_the_chain_time_when_it_is_ahead(
    cli: PatientCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli.permit("--days", "30")
    cli.ok("wallet", "new", "aunt", "--demo", "--kind", "proxy")
    with cli.cosigning("aunt") as aunt:
        cli.ok(
            "proxy", "appoint", *aunt, "--permission", "read", "--days", "30", "--as", cli.patient
        )
    right = now_ms
    monkeypatch.setattr(bundle_submission, "now_ms", lambda: right() - 3_600_000)
    (consent,) = cli.ok("consent", "list", "--as", cli.patient)["consents"]
    (proxy,) = cli.ok("proxy", "list", "--as", cli.patient)["proxies"]
    assert (consent["status"], proxy["status"]) == ("active", "active")


def test_standing_consent_includes_the_keys(cli: PatientCommands) -> None:
    cli.command_node.held_back = (KeyGrant,)
    cli.permit("--standing", "--category", "general", "--purpose", "TREAT")
    opened = cli.run("record", "get", cli.record, "--as", "hospital-b", "--wait", "1")
    assert json.loads(opened.out)["resourceType"] == "Observation"
    assert len(cli.ok("access", "log", "--as", cli.patient)["accesses"]) == 1
    failure = cli.fails(
        *("consent", "grant", "hospital-b", "--deny", "--standing", "--as", cli.patient)
    )
    assert failure["number"] == "E070"
    doctor = cli.id_of("hospital-b-doctor")
    failure = cli.fails("consent", "grant", doctor, "--standing", "--as", cli.patient)
    assert failure["number"] == "E070"


def test_explain_lists_every_applicable_consent(cli: PatientCommands) -> None:
    doctor, patient = cli.id_of("hospital-b-doctor"), cli.pseudonym
    explain = ("consent", "explain", cli.record, "--actor", doctor, "--as", cli.patient)
    assert cli.ok(*explain)["why"] == "nothing_permits"
    permit = cli.permit("--purpose", "TREAT")
    found = cli.ok(*explain)
    assert (found["permit"], found["basis"], found["cited"]) == (True, "consent", permit)
    deny = cli.ok(
        *("consent", "grant", "hospital-b", "--deny", "--purpose", "TREAT"), *("--as", cli.patient)
    )["consent"]
    assert cli.ok(*explain)["why"] == "consent.denies", "the denial revoked the permission"
    permit = cli.permit("--purpose", "TREAT")
    found = cli.ok(*explain)
    assert (found["permit"], found["why"]) == (False, "consent.contradicted")
    assert {each["consent"] for each in found["considered"]} == {permit, deny}
    words = cli.output(*explain)
    assert f"{doctor} may not read this data for treatment (TREAT)" in words
    assert f"{permit} permits hospital-b; it specifies the purpose" in words
    assert f"{deny} denies hospital-b; it specifies the purpose" in words
    closer = cli.ok(
        *("consent", "grant", doctor, "--purpose", "TREAT", "--category", "general"),
        *("--as", cli.patient),
    )["consent"]
    assert cli.ok(*explain)["cited"] == closer
    assert "the clinician, the category, the purpose" in cli.output(*explain)
    permit_billing(cli)
    denied = cli.fails("record", "get", cli.record, "--as", "hospital-b")
    assert deny in denied["cause"]
    everything = cli.ok("consent", "explain", "--patient", patient, "--as", "hospital-b-doctor")
    assert everything["cited"] == closer
    own = cli.ok("consent", "explain", "--as", cli.patient)
    assert own["basis"] == "patient"
    opened = cli.run("record", "get", cli.record, "--actor", doctor, "--as", "hospital-b")
    assert json.loads(opened.out)["resourceType"] == "Observation"


@pytest.mark.guarantee("G19")
def test_denial_names_a_permission_that_still_wins(cli: PatientCommands) -> None:
    grant = ("consent", "grant", "--as", cli.patient)
    in_person = cli.ok(*grant, cli.id_of("hospital-b-doctor"))["consent"]
    assert f"until you revoke it. Its ID is {in_person}" in cli.output(
        *grant, "hospital-b", "--deny"
    )


@pytest.mark.guarantee("C20")
def test_denial_applies_to_the_home_hospital_and_lists_exemptions(cli: PatientCommands) -> None:
    doctor = cli.id_of("hospital-a-doctor")
    deny = ("--deny", "--as", cli.patient)
    whole = cli.output("consent", "grant", "hospital-a", *deny)
    assert "This denial does not block all access:" in whole
    assert "can still read the records it wrote in order to treat you" in whole
    explain = ("consent", "explain", cli.record, "--actor", doctor, "--as", cli.patient)
    assert cli.ok(*explain)["why"] == "author.duty_to_treat"
    assert not cli.ok(*explain, "--purpose", "HRESCH")["permit"]

    in_person = cli.ok("consent", "grant", doctor, *deny)
    assert len(in_person["exemptions"]) == 1
    assert "open your emergency summary" in in_person["exemptions"][0]
    assert not cli.ok(*explain)["permit"]


@pytest.mark.guarantee("P40", "C3", "C16")
def test_emergency_access_covers_only_the_summary_and_is_reviewed(cli: PatientCommands) -> None:
    put = cli.ok(
        *("record", "put", SAMPLES / "emergency-summary.json", "--patient", cli.pseudonym),
        *("--category", "emergency-summary", "--as", "hospital-a"),
    )
    summary = put["records"][0]["id"]
    doctor = cli.id_of("hospital-b-doctor")
    read = ("--purpose", "ETREAT", "--actor", doctor, "--as", "hospital-b")
    assert cli.fails("record", "get", summary, *read)["number"] == "E034"
    start = ("emergency", "open", "--patient", cli.pseudonym, "--as", "hospital-b-doctor")
    assert cli.fails(*start)["number"] == "E070", "a reason is required"
    reason = cli.file("reason", CANARY)
    opened = cli.ok(*start, "--note-file", reason)
    assert json.loads(cli.run("record", "get", summary, *read).out)["resourceType"] == (
        "AllergyIntolerance"
    )
    assert cli.fails("record", "get", cli.record, *read)["number"] == "E032"
    treat = ("--actor", doctor, "--as", "hospital-b")
    assert cli.fails("record", "get", summary, *treat)["number"] == "E032", "another purpose"

    (seen,) = cli.ok("emergency", "list", "--as", cli.patient)["emergencies"]
    assert (seen["id"], seen["reason"], seen["status"]) == (opened["emergency"], CANARY, "open")
    review = ("emergency", "review", opened["emergency"], "--outcome", "justified", "--as")
    early = cli.fails(*review, "hospital-a-auditor")
    assert "emergency.not_ended" in early["cause"]
    cli.ok("emergency", "close", opened["emergency"], "--as", "hospital-b-doctor")
    assert cli.fails("record", "get", summary, *read)["number"] == "E034"
    assert "sender.wrong_kind" in cli.fails(*review, "hospital-b-doctor")["cause"]
    assert "emergency.not_reviewer" in cli.fails(*review, "hospital-b-auditor")["cause"]
    seen = cli.ok("emergency", "list", "--patient", cli.pseudonym, "--as", "hospital-a")
    assert seen["emergencies"][0]["reason"] == CANARY, "the reviewer can read the reason"
    words = cli.file("words", "She was unconscious.")
    cli.ok(*review, "hospital-a-auditor", "--note-file", words)
    permit_billing(cli)
    seen = cli.ok("emergency", "list", "--patient", cli.pseudonym, "--as", "hospital-b")
    assert seen["emergencies"][0]["review"] == "She was unconscious."
    (seen,) = cli.ok("emergency", "list", "--as", cli.patient)["emergencies"]
    assert (seen["outcome"], seen["review"]) == ("justified", "She was unconscious.")
    assert CANARY in cli.output("emergency", "list", "--as", cli.patient)


def test_get_downloads_a_record_that_exceeds_the_limit_for_other_responses(
    cli: PatientCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = json.loads((SAMPLES / "care-plan.json").read_text()) | {"description": "x" * 60_000}
    author = ("--patient", cli.pseudonym, "--as", "hospital-a-doctor")
    record = cli.ok("careplan", "propose", cli.file("large", json.dumps(large)), *author)["record"]
    monkeypatch.setattr("client.transport.RESPONSE_BYTES_MAX", 50_000)
    for reader in (cli.patient, "hospital-a", "hospital-a-doctor"):
        opened = cli.run("record", "get", record, "--as", reader)
        assert "x" * 60_000 in opened.out, opened.err


@pytest.mark.parametrize(
    ("reader", "limit"),
    [
        (None, "client.transport.RESPONSE_BYTES_MAX"),
        ("hospital-a-doctor", "cli.records.careplan.RESPONSE_BYTES_MAX"),
        ("hospital-a-doctor", "gateway.records.read_decisions.WHOLE_BYTES_MAX"),
    ],
)
def test_care_plan_is_shown_even_if_a_record_is_too_large_to_download(
    cli: PatientCommands, monkeypatch: pytest.MonkeyPatch, reader: str | None, limit: str
) -> None:
    large = json.loads((SAMPLES / "care-plan.json").read_text()) | {"description": "x" * 60_000}
    author = ("--patient", cli.pseudonym, "--as", "hospital-a-doctor")
    plan = cli.ok("careplan", "propose", cli.file("large", json.dumps(large)), *author)["plan"]
    monkeypatch.setattr(limit, 50_000)
    shown = cli.ok("careplan", "show", plan, "--as", reader or cli.patient)
    assert (shown["version"], shown["document"]) == (1, None)


def test_care_plan_is_shown_even_if_it_cites_a_record_that_is_not_json(
    cli: PatientCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    author = ("--patient", cli.pseudonym, "--as", "hospital-a-doctor")
    plan = cli.ok("careplan", "propose", SAMPLES / "care-plan.json", *author)["plan"]
    monkeypatch.setattr(WalletClient, "read_record", AsyncMock(return_value=Content(b"%PDF\xff")))
    shown = cli.ok("careplan", "show", plan, "--as", cli.patient)
    assert (shown["version"], shown["document"]) == (1, None)


def test_care_plan_is_proposed_answered_and_revised(cli: PatientCommands) -> None:
    plan = cli.ok(
        *("careplan", "propose", SAMPLES / "care-plan.json", "--patient", cli.pseudonym),
        *("--as", "hospital-a-doctor"),
    )["plan"]
    shown = cli.ok("careplan", "show", plan, "--as", cli.patient)
    assert (shown["version"], shown["answer"]) == (1, None)
    assert shown["document"]["title"] == "Anticoagulation at home"
    question = cli.file("question", CANARY)
    respond = ("careplan", "respond", plan, "--as", cli.patient)
    assert cli.fails(*respond)["number"] == "E070"
    cli.ok(*respond, "--ask", "--note-file", question)
    theirs = cli.ok("careplan", "show", plan, "--as", "hospital-a")
    assert (theirs["answer"], theirs["versions"][0]["note"]) == ("ask", CANARY)
    assert theirs["document"] is not None
    accesses = cli.ok("access", "log", "--as", cli.patient)["accesses"]
    readers = {(cli.id_of(each), "author") for each in ("hospital-a", "hospital-a-doctor")}
    assert {(each["actor"], each["basis"]) for each in accesses} == readers
    assert cli.ok("careplan", "show", plan, "--as", "hospital-a-doctor")["document"] is not None
    permit_billing(cli)
    foreign = cli.ok("careplan", "show", plan, "--as", "hospital-b")
    assert (foreign["document"], foreign["versions"][0]["note"]) == (None, None)
    assert "with the FHIR API" in foreign["notice"]
    assert theirs["notice"] is None
    assert "this wallet cannot read the plan's content" in cli.output(
        "careplan", "show", plan, "--as", "hospital-b"
    )

    revised = cli.ok(
        *("careplan", "revise", plan, SAMPLES / "care-plan.json", "--as", "hospital-a-doctor")
    )
    assert revised["version"] == 2
    late = cli.fails(*respond, "--accept", "--version", "1")
    assert "careplan.version_out_of_order" in late["cause"]
    assert cli.ok(*respond, "--accept")["version"] == 2
    (listed,) = cli.ok("careplan", "list", "--as", cli.patient)["plans"]
    assert (listed["id"], listed["version"], listed["answer"]) == (plan, 2, "accept")
    versions = cli.ok("careplan", "show", plan, "--as", cli.patient)["versions"]
    assert [each["answer"] for each in versions] == ["ask", "accept"]

    records = cli.ok("record", "list", "--as", cli.patient)["records"]
    plans = [each for each in records if each["actor"] == cli.id_of("hospital-a-doctor")]
    assert [each["signer"] for each in plans] == [cli.id_of("hospital-a")] * 2


def give_key(cli: PatientCommands, *, restricted: bool = False) -> None:
    """Stores the patient's key in hospital A's wallet, as a program that uses the library may."""
    wallets = cli.path / "wallets"
    (key,) = load_wallet(wallets / f"{cli.patient}.wallet", b"secret").category_keys
    if restricted:
        category = derived_categories(bytes.fromhex(cli.pseudonym))["restricted"]
        key = structs.replace(key, name=structs.replace(key.name, category=category))
    update_wallet(
        wallets / "hospital-a.wallet", b"secret", random_bytes, lambda it: it.with_category_key(key)
    )


def test_general_category_resolves_only_for_wallets_with_its_key(cli: PatientCommands) -> None:
    """Once the hospital has opened a second category, the IDs alone do not identify either."""
    ask = ("access", "request", "--patient", cli.pseudonym, "--category", "general", "--as")
    permit_billing(cli)
    cli.ok(*ask, "hospital-b")
    propose = ("careplan", "propose", SAMPLES / "care-plan.json", "--patient", cli.pseudonym)
    cli.ok(*propose, "--category", "ab" * 16, "--as", "hospital-a-doctor")
    for wallet in ("hospital-b", "hospital-a-doctor"):
        failure = cli.fails(*ask, wallet)
        assert (failure["number"], "the category's ID" in failure["fix"]) == ("E070", True)
    give_key(cli)
    cli.ok(*ask, "hospital-a")
    consent = cli.permit("--category", "general")
    consents = cli.ok("consent", "list", "--as", cli.patient)["consents"]
    (listed,) = (each for each in consents if each["categories"])
    assert (listed["id"], listed["categories"]) == (consent, [cli.category])
    assert "  general  " in cli.output("consent", "list", "--as", cli.patient)
    theirs = cli.output("consent", "list", "--patient", cli.pseudonym, "--as", "hospital-b")
    assert cli.category in theirs


def test_propose_rejects_other_resources_and_non_clinicians(cli: PatientCommands) -> None:
    propose = ("--patient", cli.pseudonym, "--as", "hospital-a-doctor")
    failure = cli.fails("careplan", "propose", SAMPLES / "follow-up.json", *propose)
    assert (failure["number"], failure["exit_code"]) == ("E018", 1)
    by_service = cli.fails(
        *("careplan", "propose", SAMPLES / "care-plan.json"),
        *("--patient", cli.pseudonym, "--as", "hospital-a-administrator"),
    )
    assert by_service["number"] == "E036"


@pytest.mark.guarantee("C12", "C19")
def test_legal_hold_blocks_erasure_until_it_is_lifted(cli: PatientCommands) -> None:
    held = cli.ok(
        *("legal-hold", "place", "--patient", cli.pseudonym, "--category", "general"),
        *("--note-file", cli.file("why", CANARY), "--as", "hospital-a-administrator"),
    )
    failure = cli.fails("erasure", "request", "--category", "general", "--as", cli.patient)
    assert "erasure.on_hold" in failure["cause"]
    assert failure["why"] == REJECTIONS["erasure.on_hold"].rule
    (listed,) = cli.ok("legal-hold", "list", "--as", cli.patient)["holds"]
    assert (listed["id"], listed["note"], listed["category"]) == (
        held["hold"],
        CANARY,
        cli.category,
    )
    cli.ok("legal-hold", "lift", held["hold"], "--as", "regulator-auditor")
    asked = cli.ok("erasure", "request", "--record", cli.record, "--as", cli.patient)
    approve = ("erasure", "approve", asked["erasure"], "--as")
    # Hospital A's node does not show the patient to another member's administrator.
    assert "owner.unknown" in cli.fails(*approve, "hospital-b-administrator")["cause"]
    assert cli.ok("erasure", "status", asked["erasure"], "--as", cli.patient)["hashes"] == 0
    cli.command_node.held_back = (ErasureAttest,)
    done = cli.ok(*approve, "hospital-a-administrator")
    assert (done["status"], done["records"]) == ("erased", [cli.record])
    status = cli.ok("erasure", "status", asked["erasure"], "--as", cli.patient)
    assert status["attestations"] == [{"organization": "hospital-a", "attested_ms": None}]
    assert "0 of 1 members have attested" in cli.output(
        "erasure", "status", asked["erasure"], "--as", cli.patient
    )
    both = ("--record", cli.record, "--category", "general", "--as", cli.patient)
    assert cli.fails("erasure", "request", *both)["number"] == "E070"


def test_an_erased_record_is_not_listed_as_sealed(cli: PatientCommands) -> None:
    asked = cli.ok("erasure", "request", "--record", cli.record, "--as", cli.patient)
    cli.ok("erasure", "approve", asked["erasure"], "--as", "hospital-a-administrator")
    rows = cli.output("record", "list", "--as", cli.patient).splitlines()[1:]
    contents = {row.split()[0]: row.split()[-1] for row in rows}
    assert contents.pop(cli.record) == "erased"
    assert set(contents.values()) == {"sealed"}
    listed = cli.ok("record", "list", "--as", cli.patient)["records"]
    assert [record["id"] for record in listed if record["erased"]] == [cli.record]
    assert "sealed" not in cli.output("record", "history", cli.record, "--as", cli.patient)


@pytest.mark.parametrize("scope", [(), ("--category", "restricted")])
def test_erasure_status_reminds_until_the_wallet_forgets_the_keys(
    cli: PatientCommands, scope: tuple[str, ...]
) -> None:
    give_key(cli, restricted=True)
    asked = cli.ok("erasure", "request", *scope, "--as", cli.patient)
    status = ("erasure", "status", asked["erasure"], "--as")
    assert cli.ok(*status, "hospital-a")["keys_in_wallet"] == 0, "nothing is erased yet"
    approved = cli.output("erasure", "approve", asked["erasure"], "--as", "regulator-administrator")
    command = approved.splitlines()[-1].partition("medlock ")[2]
    assert cli.ok(*status, "hospital-a")["keys_in_wallet"] == 1
    assert cli.ok(*status, cli.patient)["keys_in_wallet"] == 0
    reminder = cli.output(*status, "hospital-a").splitlines()[-1].partition("medlock ")[2]
    assert reminder == command.replace("WALLET", "hospital-a")
    cli.ok(*reminder.split())
    assert cli.ok(*status, "hospital-a")["keys_in_wallet"] == 0
    assert "medlock wallet forget" not in cli.output(*status, "hospital-a")


def test_large_erasure_takes_several_steps(cli: PatientCommands) -> None:
    entry = {
        "resourceType": "Observation",
        "subject": {"reference": f"Patient/{cli.pseudonym}"},
        "code": {"text": "Pulse"},
        "status": "final",
    }
    entries = [{"resource": entry | {"id": f"o{number}"}} for number in range(70)]
    bundle = {"resourceType": "Bundle", "type": "collection", "entry": entries}
    cli.ok(
        *("record", "put", cli.file("many.json", json.dumps(bundle))),
        *("--patient", cli.pseudonym, "--as", "hospital-a"),
    )
    asked = cli.ok("erasure", "request", "--as", cli.patient)
    done = cli.ok("erasure", "approve", asked["erasure"], "--as", "regulator-administrator")
    assert done["status"] == "erased"
    assert done["steps"] > 1
    assert done["hashes"] > 70


def test_access_is_disputed_and_resolved(cli: PatientCommands) -> None:
    cli.permit()
    cli.run("record", "get", cli.record, "--as", "hospital-b")
    (access,) = cli.ok("access", "log", "--as", cli.patient)["accesses"]
    note = cli.file("dispute", CANARY)
    cli.ok("access", "dispute", access["id"], "--note-file", note, "--as", cli.patient)
    resolve = ("access", "resolve", access["id"], "--outcome", "unjustified", "--as")
    assert "access.not_resolver" in cli.fails(*resolve, "hospital-b-auditor")["cause"]
    seen = cli.ok("access", "log", "--patient", cli.pseudonym, "--as", "hospital-a")
    assert seen["accesses"][0]["dispute"]["note"] == CANARY
    cli.ok(*resolve, "hospital-a-auditor", "--note-file", note)
    (access,) = cli.ok("access", "log", "--as", cli.patient)["accesses"]
    assert (access["dispute"]["status"], access["dispute"]["resolution"]) == ("unjustified", CANARY)
    assert "unjustified" in cli.output("access", "log", "--as", cli.patient)


@pytest.mark.guarantee("P8")
def test_authors_reads_are_logged_and_subject_to_denial(cli: PatientCommands) -> None:
    doctor = cli.id_of("hospital-a-doctor")
    read = ("record", "get", cli.record, "--actor", doctor, "--as", "hospital-a")
    assert json.loads(cli.run(*read).out)["resourceType"] == "Observation"
    (access,) = cli.ok("access", "log", "--as", cli.patient)["accesses"]
    assert (access["actor"], access["basis"]) == (doctor, "author")
    cli.ok("consent", "grant", doctor, "--deny", "--as", cli.patient)
    assert cli.fails(*read)["number"] == "E032"
    assert len(cli.ok("access", "log", "--as", cli.patient)["accesses"]) == 1


def test_put_by_a_denied_clinician_reports_that_it_was_stored(cli: PatientCommands) -> None:
    patient, file = cli.patient.removeprefix("patient-"), cli.path / "condition.json"
    subject = {"reference": f"Patient/{patient}"}
    file.write_text(json.dumps({"resourceType": "Condition", "subject": subject}))
    cli.ok("consent", "grant", cli.id_of("hospital-a-doctor"), "--deny", "--as", cli.patient)
    words = cli.output("record", "put", str(file), "--as", "hospital-a-doctor")
    newest = cli.ok("record", "list", "--as", cli.patient)["records"]
    assert words.startswith("stored")
    assert sum(each["id"] in words for each in newest) == 1


def test_access_log_describes_readers_to_the_patient(cli: PatientCommands) -> None:
    doctor = cli.id_of("hospital-b-doctor")
    cli.permit()
    cli.run("record", "get", cli.record, "--as", "hospital-b")
    cli.run("record", "get", cli.record, "--actor", doctor, "--as", "hospital-b")
    software, person = cli.ok("access", "log", "--as", cli.patient)["accesses"]
    assert (software["who"], software["kind"]) == ("software of Hospital-B", "service")
    assert (person["who"], person["name"]) == ("a doctor or nurse of Hospital-B", None)

    wallets = cli.path / "wallets"
    service = load_wallet(wallets / "hospital-b.wallet", b"secret")
    patient = load_wallet(wallets / f"{cli.patient}.wallet", b"secret")
    network = cli.command_node.consortium.network
    builder = TransactionBuilder(network, service, random_bytes)
    note = builder.note("Dr Bo\x1b[2J Lind", patient.principal, (recipient(patient),))
    builder.add(ReaderIntroduce(bytes.fromhex(person["id"]), note))
    built = builder.sign(int(time.time() * 1_000) + 60_000)
    asyncio.run(cli.command_node.submit(built.raw, built.attachments))
    words = cli.output("access", "log", "--as", cli.patient)
    assert "Dr Bo [2J Lind, a doctor or nurse of Hospital-B" in words
    assert "emergency treatment" not in words
    assert "treatment" in words
    staff = cli.output("access", "log", "--patient", cli.pseudonym, "--as", "hospital-a")
    assert f"{doctor}, a doctor or nurse of Hospital-B" in staff, "staff see the reader's ID"


def test_auditor_lists_open_tasks_without_a_patient_id(cli: PatientCommands) -> None:
    cli.permit()
    reader = cli.id_of("hospital-b")
    cli.run("record", "get", cli.record, "--as", "hospital-b")
    opened = cli.ok(
        *("emergency", "open", "--patient", cli.pseudonym, "--as", "hospital-b-doctor"),
        *("--note-file", cli.file("reason", CANARY)),
    )["emergency"]
    (access,) = cli.ok("access", "log", "--as", cli.patient)["accesses"]
    cli.ok("access", "dispute", access["id"], "--as", cli.patient)

    ours, theirs = ("--as", "hospital-a-auditor"), ("--as", "hospital-b-auditor")
    (due,) = cli.ok("emergency", "list", *ours)["emergencies"]
    assert (due["id"], due["organization"], due["overdue"]) == (opened, "hospital-b", False)
    assert cli.ok("emergency", "list", *theirs)["emergencies"] == []
    (waiting,) = cli.ok("emergency", "list", "--opened", *theirs)["emergencies"]
    assert waiting["id"] == opened
    (disputed,) = cli.ok("access", "disputes", *ours)["accesses"]
    assert (disputed["id"], disputed["dispute"]["status"]) == (access["id"], "open")
    assert {due["patient"], disputed["patient"]} == {cli.pseudonym}
    assert cli.ok("access", "disputes", *theirs)["accesses"] == []

    staff = ("access", "log", *theirs)
    assert [each["id"] for each in cli.ok(*staff)["accesses"]] == [access["id"]]
    assert len(cli.ok(*staff, "--actor", reader)["accesses"]) == 1
    assert cli.ok(*staff, "--actor", cli.id_of("hospital-b-doctor"))["accesses"] == []
    assert cli.ok(*staff, "--from", "2999-01-01")["accesses"] == []
    assert cli.ok(*staff, "--until", "2001-01-01")["accesses"] == []
    own = ("access", "log", "--as", cli.patient)
    assert cli.ok(*own, "--until", "2001-01-01")["accesses"] == []
    for command in (("emergency", "list"), ("access", "log")):
        assert cli.fails(*command, "--as", "hospital-b-doctor")["number"] == "E070"


def test_a_proxy_gets_restricted_records_only_on_request(cli: PatientCommands) -> None:
    cli.ok("wallet", "new", "aunt", "--demo", "--kind", "proxy")
    for options, about in (
        ((), "all but restricted"),
        (("--restricted",), "every category"),
        (("--category", "restricted"), "restricted"),
    ):
        with cli.cosigning("aunt") as aunt:
            cli.ok("proxy", "appoint", *aunt, "--permission", "read", *options, "--as", cli.patient)
        (listed,) = cli.ok("proxy", "list", "--as", cli.patient)["proxies"]
        assert (listed["about"], listed["except_restricted"]) == (about, not options)


def test_proxy_acts_only_within_the_appointment(cli: PatientCommands) -> None:
    cli.ok("wallet", "new", "aunt", "--demo", "--kind", "proxy")
    about = ("--patient", cli.pseudonym, "--as", "aunt")
    assert cli.run("record", "list", *about, "--json").code != 0, "the proxy is not enrolled yet"
    with cli.cosigning("aunt") as aunt:
        made = cli.ok(
            *("proxy", "appoint", *aunt, "--permission", "read", "--permission", "consent"),
            *("--days", "30", "--as", cli.patient),
        )
    (listed,) = cli.ok("proxy", "list", "--as", cli.patient)["proxies"]
    assert (listed["id"], listed["permissions"]) == (made["proxy"], ["consent", "read"])
    assert listed["status"] == "active"
    opened = cli.run("record", "get", cli.record, "--as", "aunt")
    assert json.loads(opened.out)["resourceType"] == "Observation"
    (access,) = cli.ok("access", "log", *about)["accesses"]
    assert (access["basis"], access["organization"]) == ("proxy", None)
    consent = cli.ok("consent", "grant", "hospital-b", *about)["consent"]
    assert cli.ok("consent", "list", *about)["consents"][0]["id"] == consent
    beyond = cli.fails("erasure", "request", *about)
    assert "proxy.beyond_scope" in beyond["cause"]
    # On the second appointment, the proxy is already enrolled.
    with cli.cosigning("aunt") as aunt:
        cli.ok("proxy", "appoint", *aunt, "--permission", "care", "--as", cli.patient)
    assert cli.fails("consent", "revoke", consent, "--as", "aunt")["number"] == "E033"
    cli.ok("proxy", "revoke", made["proxy"], *about)
    (listed,) = cli.ok("proxy", "list", "--as", cli.patient)["proxies"]
    assert listed["status"] == "revoked"
    assert cli.fails("record", "list", *about)["number"] == "E034"


def test_administrator_enrolls_staff_from_a_card(cli: PatientCommands) -> None:
    card = cli.ok(
        *("wallet", "new", "nurse", "--demo", "--kind", "clinician", "--org", "hospital-b")
    )["card"]
    assert cli.ok("wallet", "show", "nurse", "--card") == card
    file = cli.file("card.json", json.dumps(card))
    foreign = cli.fails("principal", "enroll", file, "--as", "hospital-b-doctor")
    assert "sender.wrong_kind" in foreign["cause"]
    made = cli.ok("principal", "enroll", file, "--as", "hospital-b-administrator")
    assert (made["organization"], made["kind"]) == ("hospital-b", "clinician")
    shown = cli.ok("principal", "show", card["id"], "--as", "hospital-a")
    assert shown["principal"]["organization"] == "hospital-b"
    cli.ok("access", "request", "--patient", cli.pseudonym, "--as", "nurse")
    for text in ("", "[]", '{"card": {"id": "00"}}', "{" * 100_000):
        failure = cli.fails(
            *("principal", "enroll", cli.file("bad.json", text)),
            *("--as", "hospital-b-administrator"),
        )
        assert failure["number"] == "E018"


def test_administrator_enrolls_an_app_whose_wallet_cannot_sign_in(cli: PatientCommands) -> None:
    made = cli.ok("wallet", "new", "diary", "--demo", "--kind", "app", "--org", "hospital-a")
    file, app = cli.file("app.json", json.dumps(made)), made["card"]["id"]
    assert cli.ok("principal", "enroll", file, "--as", "hospital-a-administrator")["kind"] == "app"
    assert "scopes" in cli.fails("principal", "show", app, "--as", "diary")["cause"]


def test_staff_write_only_through_their_own_gateway(cli: PatientCommands) -> None:
    put = ("record", "put", SAMPLES / "follow-up.json", "--patient", cli.pseudonym, "--as")
    assert cli.fails(*put, "hospital-b")["number"] == "E036"
    (record,) = cli.ok(*put, "hospital-a-doctor")["records"]
    (version,) = cli.ok("record", "history", record["id"], "--as", cli.patient)["versions"]
    assert (version["signer"], version["actor"]) == (
        cli.id_of("hospital-a"),
        cli.id_of("hospital-a-doctor"),
    )
    assert cli.ok("wallet", "show", "hospital-a-doctor")["category_keys"] == []


def test_put_rejects_a_file_about_anyone_but_the_given_patient(cli: PatientCommands) -> None:
    (brother,) = cli.ok("record", "put", SAMPLES / "brother.json", "--as", "hospital-a")["records"]
    sample = json.loads((SAMPLES / "follow-up.json").read_bytes())
    for resource in (
        sample,
        sample | {"subject": {"reference": f"Patient/{cli.pseudonym}"}},
        {"resourceType": "Patient", "name": [{"family": "Someone"}]},
        {"resourceType": "Practitioner", "name": [{"family": "Public"}]},
    ):
        put = ("record", "put", cli.file("wrong.json", json.dumps(resource)))
        failure = cli.fails(*put, "--patient", brother["patient"], "--as", "hospital-a")
        assert failure["cause"].startswith("patient.another_person")
    listed = cli.ok("record", "list", "--patient", brother["patient"], "--as", "hospital-a")
    assert [each["id"] for each in listed["records"]] == [brother["id"]]


def test_put_follows_labels_and_fills_the_emergency_summary(cli: PatientCommands) -> None:
    plain = json.loads((SAMPLES / "emergency-summary.json").read_bytes())
    labeled = plain | {"meta": {"security": [{"code": "R"}]}}
    derived = derived_categories(bytes.fromhex(cli.pseudonym))
    for bundle, options, expected in (
        (plain, ("--as", "hospital-a"), derived["emergency-summary"].hex()),
        (plain, ("--as", "hospital-a", "--category", "general"), cli.category),
        (labeled, ("--as", "hospital-a"), derived["restricted"].hex()),
        (labeled, ("--as", cli.patient), derived["restricted"].hex()),
    ):
        file = cli.file("bundle.json", json.dumps(bundle))
        put = cli.ok("record", "put", file, "--patient", cli.pseudonym, *options)
        history = cli.ok("record", "history", put["records"][0]["id"], "--as", cli.patient)
        assert history["versions"][0]["category"] == expected, options


def test_patient_writes_a_self_report(cli: PatientCommands) -> None:
    (record,) = cli.ok("record", "put", SAMPLES / "follow-up.json", "--as", cli.patient)["records"]
    (version,) = cli.ok("record", "history", record["id"], "--as", cli.patient)["versions"]
    assert version["organization"] is None
    assert "Observation" in cli.output("record", "get", record["id"], "--as", cli.patient)


def test_records_use_a_new_epoch_after_a_revocation(cli: PatientCommands) -> None:
    consent = cli.permit()
    cli.run("record", "get", cli.record, "--as", "hospital-b")
    cli.ok("consent", "revoke", consent, "--as", cli.patient)
    about = ("--patient", cli.pseudonym, "--as", "hospital-a")
    put = cli.ok("record", "put", SAMPLES / "follow-up.json", *about)
    opened = cli.run("record", "get", put["records"][0]["id"], "--as", cli.patient)
    assert json.loads(opened.out)["resourceType"] == "Observation"
    again = cli.ok("record", "put", SAMPLES / "follow-up.json", *about)
    assert again["records"][0]["id"] != put["records"][0]["id"]


def test_organization_wallet_forgets_a_patient(cli: PatientCommands) -> None:
    give_key(cli)
    assert cli.ok("wallet", "show", "hospital-a")["patients"] == 1
    cli.ok("wallet", "forget", cli.pseudonym, "--as", "hospital-a")
    shown = cli.ok("wallet", "show", "hospital-a")
    assert (shown["patients"], shown["category_keys"]) == (0, [])
    own = cli.fails("wallet", "forget", cli.pseudonym, "--as", cli.patient)
    assert own["number"] == "E070"


def test_commands_outside_a_test_network_need_no_genesis_file(
    cli: PatientCommands, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    wallet = cli.path / "wallets" / f"{cli.patient}.wallet"
    secret = cli.file("passphrase", "secret")
    monkeypatch.delenv("MEDLOCK_DIR")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MEDLOCK_PASSPHRASE_FILE", str(secret))
    grant = ("consent", "grant", "hospital-b", "--as", wallet)
    cli.ok(*grant)
    save_genesis(tmp_path / "genesis.json", cli.command_node.genesis)
    cli.ok(*grant, "--genesis", tmp_path / "genesis.json")
    staff = cli.path / "wallets" / "hospital-a-administrator.wallet"
    cli.ok("legal-hold", "place", "--patient", cli.pseudonym, "--as", staff)


BAD: tuple[tuple[str, ...], ...] = (
    ("consent", "grant", "hospital-z"),
    ("consent", "grant", "hospital-b", "--until", "tomorrow"),
    ("consent", "grant", "hospital-b", "--until", "2026-12-31", "--days", "3"),
    ("consent", "grant", "hospital-b", "--days", "0"),
    ("consent", "grant", "hospital-b", "--purpose", "CURIOSITY"),
    ("consent", "grant", "hospital-b", "--category", "hiv"),
    ("consent", "grant", "hospital-b", "--patient", "liz"),
    ("consent", "grant", "hospital-b", "--recorded-from", "2026-01-01"),
    ("consent", "grant", "hospital-b", "--from", "9999-12-31T23:59:59+99:00"),
    ("consent", "revoke", "00"),
    ("consent", "explain", "00"),
    ("consent", "explain", "--actor", "00"),
    ("access", "decide", "00", "--permit"),
    ("access", "dispute", "00"),
    ("access", "request"),
    ("access", "resolve", "00" * 40, "--outcome", "maybe"),
    ("emergency", "open"),
    ("emergency", "close", "zz"),
    ("careplan", "show", "00"),
    ("careplan", "respond", "00", "--accept"),
    ("careplan", "propose", "/nowhere"),
    ("erasure", "request", "--record", "00"),
    ("erasure", "status", "00"),
    ("legal-hold", "lift", "00"),
    ("proxy", "appoint", "nobody", "--permission", "read"),
    ("proxy", "appoint", "--permission", "fly"),
    ("proxy", "revoke", "00"),
    ("principal", "enroll", "/nowhere/card.json"),
    ("principal", "show", "00"),
    ("record", "get", "00"),
    ("record", "get", "00" * 32, "--purpose", "CURIOSITY"),
)


def test_bad_input_is_a_usage_error_and_changes_nothing(cli: PatientCommands) -> None:
    tip = cli.command_node.store.tip()
    assert tip is not None
    for arguments in BAD:
        failure = cli.fails(*arguments, "--as", cli.patient)
        expected = ("E016", 3) if "/nowhere/card.json" in arguments else ("E070", 2)
        assert (failure["number"], failure["exit_code"]) == expected, arguments
    notes = {"empty": b"", "large": b"x" * 20_000, "binary": b"\xff\xfe"}
    for name, raw in notes.items():
        (cli.path / name).write_bytes(raw)
        failure = cli.fails(
            *("emergency", "open", "--patient", cli.pseudonym, "--note-file", cli.path / name),
            *("--as", "hospital-b-doctor"),
        )
        assert failure["number"] == "E070"
    for group in ("consent list", "access requests", "access log", "emergency list"):
        assert cli.fails(*group.split(), "--as", "hospital-a")["number"] == "E070", (
            "no patient specified"
        )
    after = cli.command_node.store.tip()
    assert after is not None
    assert after.header.height == tip.header.height


REFUSED: tuple[tuple[tuple[str, ...], str], ...] = (
    (("consent", "revoke", "00" * 48), "consent.unknown"),
    (("consent", "grant", "hospital-b", "--until", "2020-01-01"), "validity.ended"),
    (("consent", "grant", "hospital-b", "--from", "2020-01-01"), "validity.retroactive"),
    (("emergency", "close", "00" * 32), "sender.wrong_kind"),
    (("access", "dispute", "00" * 40), "access.unknown"),
    (("legal-hold", "lift", "00" * 32), "sender.wrong_kind"),
    (("proxy", "revoke", "00" * 16), "proxy.not_appointed"),
)


def test_ledger_rejections_include_the_rule(cli: PatientCommands) -> None:
    with cli.cosigning(cli.patient) as own:
        itself = cli.fails("proxy", "appoint", *own, "--permission", "read", "--as", cli.patient)
    assert "proxy.self_appointed" in itself["cause"]
    asked = cli.ok("erasure", "request", "--as", cli.patient)["erasure"]
    for arguments, code in (*REFUSED, (("erasure", "approve", asked), "sender.wrong_kind")):
        failure = cli.fails(*arguments, "--as", cli.patient)
        assert (failure["number"], failure["exit_code"]) == ("E033", 1)
        assert code in failure["cause"]
        assert failure["why"] == REJECTIONS[code].rule
        assert failure["fix"] == REJECTIONS[code].fix


def test_notes_never_appear_in_output_or_in_plaintext(cli: PatientCommands) -> None:
    note = cli.file("note", CANARY)
    asked = cli.run(
        *("access", "request", "--patient", cli.pseudonym, "--note-file", note),
        *("--as", "hospital-b"),
    )
    failed = cli.run(
        *("emergency", "open", "--patient", cli.pseudonym, "--note-file", note),
        *("--as", "hospital-b-auditor"),
    )
    assert failed.code == 1
    for outcome in (asked, failed):
        assert "CANARY" not in outcome.out + outcome.err
    height = cli.command_node.store.tip()
    assert height is not None
    attachments = b"".join(
        path.read_bytes() for path in (cli.path / "attachments").rglob("*") if path.is_file()
    )
    assert b"CANARY" not in attachments


def test_status_lists_actions_that_the_gateway_failed_to_process(
    cli: PatientCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = cli.command_node.status()
    place = {"consumer": "rotation", "height": 7, "transaction": 0, "action": 3}
    timeless = {"consumer": "expiry", "height": 8, "transaction": None, "action": None}
    first = [each | {"error": "ValueError", "attempts": 2} for each in (place, timeless)]
    gateway = {"consumers": {"rotation": 9}, "failures": {"count": 5, "first": first}}
    monkeypatch.setattr(cli.command_node, "status", lambda: known | {"gateway": gateway})
    lines = [each.strip() for each in cli.output("status", "--as", "hospital-a").splitlines()]
    at = lines.index("rotation at height 7, transaction 0, action 3: ValueError, attempts: 2")
    assert lines[at + 1 : at + 3] == ["expiry at height 8: ValueError, attempts: 2", "and 3 more"]
