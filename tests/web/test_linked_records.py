"""A person with cards from two hospitals, from the join to its undoing."""

import json
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from playwright.sync_api import Page, expect

from chain.genesis import TESTNET_PARAMETERS, Parameters
from client.builder import ProxyScope
from client.wallets.wallet import card, new_wallet, recipient
from ledger.ids import emergency_summary
from ledger.schema.identity_change import PatientJoin
from ledger.schema.recovery import RecoveryOpen
from tests.support.randomness import random_bytes
from tests.web.checks import check, loaded, wait_until_cached
from tests.web.harness import Consortium, Devices, wait
from tests.web.patients import CACHED_SIZES, Patient, go, own_device, press, shows
from tests.web.staff import approve_change, open_emergency


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A network with the production waiting period, which cannot end during a test."""
    network = Consortium(tmp_path_factory.mktemp("linked") / "testnet")
    with patch.dict(TESTNET_PARAMETERS, recovery_wait_ms=Parameters().recovery_wait_ms):
        network.make()
    network.up()
    yield network
    network.down()


class Guest:
    """Hospital B's own record of `patient`, whose join is approved but not yet signed."""

    def __init__(self, patient: Patient, folder: Path, *options: str) -> None:
        self.patient, self._file = patient, folder / "resource.json"
        self.consortium = consortium = patient.consortium
        self.doctor = consortium.new_staff("clinician", "hospital-b")
        self.officer = consortium.new_staff("auditor", "hospital-b")
        self._file.write_text(json.dumps({"resourceType": "Patient", "id": random_bytes(4).hex()}))
        self.id = self.do("hospital-b", "record", "put", self._file, *options)["records"][0][
            "patient"
        ]
        self.name = f"patient-{self.id}"
        self.record = self.write("hospital-b", "Sprained ankle")
        self.write("hospital-b", "Hemophilia", "emergency-summary")
        patient.do("consent", "grant", "hospital-b")
        builder = patient.builder("hospital-b")
        change, actor = builder.new_case(bytes.fromhex(self.id)), consortium.wallet(self.doctor)
        builder.add(PatientJoin(change, actor.principal, bytes.fromhex(patient.id), ()))
        patient.commit(builder)
        self.change = change.hex()
        self.do(self.officer, "identity", "approve", self.change)

    def do(self, who: str, *arguments: object, stdin: str = "") -> dict:
        """Runs a command once every node has the blocks so far."""
        wait(self.consortium.wait_for_agreement())
        return self.consortium.do(who, *arguments, stdin=stdin)

    def write(self, author: str, text: str, category: str = "general") -> str:
        about = {"subject": {"reference": f"Patient/{self.id}"}, "code": {"text": text}}
        self._file.write_text(json.dumps({"resourceType": "Condition"} | about))
        options = ("--patient", self.id, "--category", category)
        return self.do(author, "record", "put", self._file, *options)["records"][0]["id"]


def agree(page: Page, *texts: str) -> None:
    shows(page, "Nothing changes unless you agree")
    press(page, "This is correct")
    shows(page, *texts)
    check(page)
    press(page, "Join the records")
    shows(page, "You have agreed")


def test_two_cards_sign_and_the_first_covers_both_until_the_join_is_undone(
    consortium: Consortium, devices: Devices, tmp_path: Path
) -> None:
    patient = Patient(consortium, devices)
    proxy = patient.appoint(ProxyScope(("read",), (emergency_summary(bytes.fromhex(patient.id)),)))
    guest = Guest(patient, tmp_path)
    diary = guest.write(guest.name, "Headache")
    guest.do(guest.name, "consent", "grant", "hospital-a")
    phone, second = patient.open("home"), devices.open(guest.name, "patient/home")
    agree(phone, "Hospital B may read", consortium.wallet(proxy).principal.hex()[:6].upper())
    shows(phone, "Your other card must agree too")
    agree(second, "everyone whom that card allows")
    shows(second, "This card does not cover your record at Hospital A")

    ask = ("access", "request", "--patient", guest.id, "--category", "emergency-summary")
    guest.do(guest.doctor, *ask, "--note-file", "-", stdin="For the operation")
    shows(phone, "For the operation")
    press(phone, "Choose what they may see")
    expect(phone.get_by_label("Emergency card", exact=True)).to_be_checked()
    press(phone, "Allow")
    shows(phone, "Nothing is waiting")
    go(phone, "My record")
    shows(phone, "Sprained ankle", "amoxicillin", "opens only with that card")
    with pytest.raises(AssertionError, match="only with the card"):
        patient.do("record", "get", diary)
    helper = devices.open(proxy, "patient/record")
    shows(helper, "Hemophilia", "amoxicillin")
    expect(helper.get_by_role("main")).not_to_contain_text("Sprained ankle")
    shows(patient.open("permissions"), "Hospital A may read", "Only your other card can end this")
    request = patient.run_about("hospital-a", "access", "request")["request"]
    wait(consortium.wait_for_agreement())
    denied = consortium.run("access", "decide", request, "--deny", "--as", patient.name)
    assert "of a linked ID stays in force" in denied.err

    guest.do(guest.doctor, "record", "get", guest.record)
    go(phone, "Who looked")
    shows(phone, "Sprained ankle")
    desk = devices.open(guest.doctor, f"clinician/read?patient={guest.id}")
    shows(desk, "Sprained ankle", "amoxicillin")
    open_emergency(desk, "Unconscious")
    (opened,) = guest.do(patient.name, "emergency", "list")["emergencies"]
    assert opened["patient"] == patient.id

    uncached = devices.new()
    uncached.route(f"**/v1/patients/{guest.id}/**", lambda route: route.abort())
    uncached.goto(devices.url(patient.name, "patient/card"))
    shows(uncached, "amoxicillin", "Your record at Hospital B cannot be loaded")
    uncached = devices.new()
    uncached.route("**/identity", lambda route: route.abort())
    uncached.goto(devices.url(patient.name, "patient/card"))
    shows(uncached, "amoxicillin", "If other hospitals have records of you")

    guest.do(guest.doctor, "patient", "separate", patient.id, "--other", guest.id)
    go(phone, "Home")
    shows(phone, "Hospital B asked to undo")
    expect(phone.get_by_role("button", name="I object")).to_have_count(0)
    approve_change(devices.open(guest.officer, "privacy/todo"), "Undoing of a join", patient.id)
    shows(phone, "Hospital B undid")
    go(phone, "My record")
    shows(phone, "amoxicillin")
    expect(phone.get_by_role("main")).not_to_contain_text("Sprained ankle")
    for who in (patient.name, proxy):
        with pytest.raises(AssertionError, match=r"record\.unknown"):
            guest.do(who, "record", "get", guest.record)


def test_commands_cover_a_joined_id_until_the_card_is_recovered(
    consortium: Consortium, devices: Devices, tmp_path: Path
) -> None:
    patient = Patient(consortium, devices)
    proxy = patient.appoint(ProxyScope(("consent", "read")))
    guest = Guest(patient, tmp_path, "--no-demo-wallet")
    builder = patient.builder("hospital-a")
    own = (recipient(consortium.wallet("hospital-a")),)
    foreign = builder.put(b"{}", builder.open_category(bytes.fromhex(guest.id), own))
    patient.commit(builder)
    with pytest.raises(
        AssertionError, match=f"hospital-b.*{consortium.wallet(proxy).principal.hex()}"
    ):
        guest.do(patient.name, "identity", "complete", guest.change)
    patient.do("identity", "complete", guest.change, "--yes")
    with pytest.raises(AssertionError, match="waiting period"):
        patient.do("record", "get", foreign.hex())
    shows(patient.open("record"), "Sprained ankle", "opens after a waiting period")

    for who in (patient.name, proxy):
        ask = ("access", "request", "--patient", guest.id, "--category", "emergency-summary")
        request = guest.do(guest.doctor, *ask)["request"]
        assert guest.do(who, "access", "decide", request, "--permit")["consent"][:32] == patient.id
        assert "Sprained ankle" in str(guest.do(who, "record", "get", guest.record))
        for command in ("record list", "access log", "access requests"):
            assert guest.id in str(patient.run_about(who, *command.split()))
    patient.do("consent", "grant", "hospital-a", "--category", "general")
    assert "Sprained ankle" in str(guest.do("hospital-a", "record", "get", guest.record))
    emergency = ("emergency", "open", "--patient", guest.id, "--note-file", "-")
    assert guest.do(guest.doctor, *emergency, stdin="Unconscious")["patient"] == patient.id

    builder = patient.builder(consortium.new_staff("clinician", "hospital-a"))
    fresh, owner = new_wallet("patient", None, random_bytes), bytes.fromhex(patient.id)
    change, keys = builder.new_case(owner), card(fresh)
    builder.add(
        RecoveryOpen(change, builder.sender.principal, keys.signing_key, keys.encryption_key)
    )
    builder.approve_by(owner, fresh.signing_key)
    patient.commit(builder)
    guest.do(consortium.new_staff("auditor", "hospital-a"), "identity", "approve", change.hex())
    patient.do("identity", "complete", change.hex())
    shows(devices.open(proxy, "patient/permissions"), "Ask Hospital B to join the records again")
    assert guest.id not in str(patient.run_about(proxy, "record", "list"))


def test_the_offline_card_includes_a_joined_id_until_the_join_is_undone(
    consortium: Consortium, devices: Devices, tmp_path: Path
) -> None:
    def open_card_offline() -> None:
        devices.proxy().is_down = True
        phone.reload()
        phone.get_by_label("Your passphrase").fill(consortium.passphrase)
        phone.keyboard.press("Enter")
        go(phone, "Emergency card")
        shows(phone, "You are offline", "Can be life-threatening")

    patient = Patient(consortium, devices)
    guest = Guest(patient, tmp_path, "--no-demo-wallet")
    guest.write("hospital-b", "Long history " * 4_000, "emergency-summary")
    guest.do(patient.name, "identity", "complete", guest.change, "--yes")
    phone = own_device(patient, devices, "patient/record", service_workers="allow")
    shows(phone, "Sprained ankle")
    wait_until_cached(phone)
    open_card_offline()
    shows(phone, "Hemophilia")
    assert max(phone.evaluate(CACHED_SIZES)) > 50_000

    undoing = guest.do(guest.doctor, "patient", "separate", patient.id, "--other", guest.id)
    guest.do(guest.officer, "identity", "approve", undoing["change"])
    wait(consortium.wait_for_agreement())
    devices.proxy().is_down = False
    go(phone, "Home")
    # The device deletes its copy, and has a new one once the tiles are open.
    shows(phone, "Hospital B undid", "amoxicillin")
    loaded(phone)
    assert max(phone.evaluate(CACHED_SIZES)) < 50_000
    open_card_offline()
    expect(phone.get_by_role("main")).not_to_contain_text("Hemophilia")


def test_a_card_whose_own_id_is_erased_still_blocks_readers_of_the_rest(
    consortium: Consortium, devices: Devices, tmp_path: Path
) -> None:
    patient = Patient(consortium, devices)
    guest = Guest(patient, tmp_path, "--no-demo-wallet")
    guest.do(patient.name, "identity", "complete", guest.change, "--yes")
    erasure = patient.do("erasure", "request")["erasure"]
    approved = guest.do("hospital-a-administrator", "erasure", "approve", erasure)
    assert approved["status"] == "partly erased"
    phone = patient.open("record")
    shows(phone, "Sprained ankle")
    go(phone, "Permissions")
    press(phone, "Block someone")
    phone.get_by_label("Who should be blocked?").select_option("hospital-b")
    press(phone, "Block")
    shows(phone, "Hospital B is blocked")
