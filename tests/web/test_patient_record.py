"""Decrypting records in the browser, with hostile authors and nodes and while offline."""

import base64
import json
from hashlib import sha256

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, Route, expect

from client.builder import ProxyScope
from client.crypto.category import CategoryName, new_category_key
from client.crypto.content import CHUNK_BYTES, HEADER_BYTES, content_id_of, seal_content
from client.crypto.sealing import new_private_key
from client.wallets.wallet import card, card_code, recipient
from ledger.ids import organization_owner
from testnet.links import link
from tests.client.crypto.dishonest_author import DishonestAuthor, chunks
from tests.support.displays import WITHOUT_RECORD_ID
from tests.support.randomness import random_bytes
from tests.support.waiting import until
from tests.web.checks import check, loaded, wait_until_cached
from tests.web.harness import Consortium, Devices
from tests.web.patients import CACHED_SIZES, Patient, go, own_device, press, shows

KEY = new_category_key(CategoryName(b"o" * 16, b"c" * 16, b"a" * 16, 3), random_bytes)
ID = content_id_of(KEY, "test", b"o" * 32, 2)
ERASED = {False: ("--category", "emergency-summary"), True: ()}
UNREADABLE = "content.does_not_open"
OPEN = """async ([sealed, id, key]) => {
    const {fromHex, hex} = await import("/app/lib/bytes.js");
    const {sha256} = await import("/app/lib/crypto.js");
    const {openContent} = await import("/app/lib/content.js");
    return openContent(fromHex(sealed), id, fromHex(key)).then(sha256).then(hex, (it) => it.code);
}"""


@pytest.fixture
def patient(consortium: Consortium, devices: Devices) -> Patient:
    return Patient(consortium, devices)


def opened(page: Page, attachment: bytes, commitment: bytes, version: int = ID.version) -> str:
    """Returns the hash of the decrypted content, or the error code."""
    named = {name: getattr(ID, name).hex() for name in ("owner", "record", "category", "author")}
    named |= {"chainId": "test", "epoch": 3, "version": version, "commitment": commitment.hex()}
    return str(page.evaluate(OPEN, [attachment.hex(), named, KEY.secret.hex()]))


def test_decrypts_any_number_of_chunks_and_rejects_modifications(
    devices: Devices,
) -> None:
    page = devices.open(None)
    for size in (0, 1, CHUNK_BYTES - 8, CHUNK_BYTES - 7, 2 * CHUNK_BYTES - 8, 2 * CHUNK_BYTES):
        content = random_bytes(size)
        sealed = seal_content(content, ID, KEY, random_bytes)
        assert opened(page, sealed.attachment, sealed.key_commitment) == sha256(content).hexdigest()
    header, (first, second, last) = sealed.attachment[:HEADER_BYTES], chunks(sealed.attachment)
    for body in (b"", first + second, second + first + last, first + second + last + last):
        assert opened(page, header + body, sealed.key_commitment) == UNREADABLE
    assert opened(page, header[:-1], sealed.key_commitment) == UNREADABLE
    assert opened(page, sealed.attachment, bytes(32)) == UNREADABLE
    assert opened(page, sealed.attachment, sealed.key_commitment, version=1) == UNREADABLE
    author = DishonestAuthor(ID, KEY, random_bytes)
    for plain in (bytes(256), bytes(255) + b"\1", bytes(8), bytes(7), b"\xff" * 256):
        outcome = opened(page, author.seals(plain), author.data_key.commitment)
        assert (outcome == UNREADABLE) == (plain not in {bytes(256), bytes(8)})


def test_record_uses_everyday_words_and_downloads_with_exact_decimals(patient: Patient) -> None:
    weight = b'{"resourceType":"Observation","valueQuantity":{"comparator":"<","value":0.00010}}'
    scan = random_bytes(2 * CHUNK_BYTES)
    data = base64.b64encode(scan).decode()
    patient.write(weight, {"resourceType": "Binary", "contentType": "text/html", "data": data})
    page = patient.open("record")
    shows(page, "9 entries, written by Hospital A", "Blood clotting test (INR): 2.4", "< 0.0001")
    check(page)
    with page.expect_download() as saved:
        press(page, "Download (FHIR)")
    raw = saved.value.path().read_bytes()
    assert weight[1:] in raw
    entries = {each["fullUrl"]: each["resource"] for each in json.loads(raw)["entry"]}
    (url,) = [url for url, each in entries.items() if each["resourceType"] == "Condition"]
    assert len(entries) == 9
    # A relative reference is resolved against the base of its entry's URL (FHIR R4 §2.36.4.1).
    base, reference = url.rsplit("/", 2)[0], entries[url]["encounter"]["reference"]
    assert entries[f"{base}/{reference}"]["resourceType"] == "Encounter"
    with page.expect_download() as saved:
        press(page, "Open the document")
    assert saved.value.path().read_bytes() == scan
    assert saved.value.suggested_filename.endswith(".bin")
    press(page, "Deutsch")
    shows(page, "Blutgerinnungstest (INR): 2,4")
    check(page)


def test_long_list_fetches_only_visible_documents_and_prints_all(
    patient: Patient, devices: Devices
) -> None:
    large = {"resourceType": "DocumentReference", "text": {"div": "x" * 5_000}}
    patient.write(*(large | {"date": str(year)} for year in range(1980, 2020)))
    page = patient.open("record")
    shows(page, "the latest 5 of 40", "2019", "2015")
    loaded(page)
    category_keys = 3
    assert b"".join(devices.proxy().sent).count(b"GET /v1/attachments/") == category_keys + 5
    page.evaluate("() => { window.print = () => console.log(document.body.innerText) }")
    with page.expect_console_message(lambda message: message.type == "log") as printed:
        press(page, "Print")
    assert "1980" in printed.value.text


def test_unreadable_or_malformed_record_does_not_affect_the_others(patient: Patient) -> None:
    builder = patient.builder("hospital-a")
    builder.put(b"{}", replace(patient.new_category(builder), secret=bytes(32)))
    locked = builder.open_category(bytes.fromhex(patient.id), (recipient(builder.sender),))
    builder.put(b"{}", locked)
    patient.commit(builder)
    fields = ("code", "name", "status", "component", "activity", "dosage", "date", "referenceRange")
    malformed = (
        None,
        7,
        [None],
        [[{}]],
        {"toString": 1, "text": {}},
        "constructor",
        "<img src=x>" * 40,
    )
    patient.write(
        b"\xff",
        b"null",
        *({"resourceType": "Goal"} | dict.fromkeys(fields, it) for it in malformed),
    )
    page = patient.open("record")
    shows(page, "cannot be opened. Ask its author", "locked for other people", "(INR): 2.4")
    check(page)
    expect(page.get_by_role("alert")).to_have_count(2)
    press(page, "Download (FHIR)")
    shows(page, "except for 4 entries")


@pytest.mark.parametrize("is_inline", [True, False])
def test_a_record_that_the_node_has_changed_is_not_shown(
    patient: Patient, devices: Devices, *, is_inline: bool
) -> None:
    def change(route: Route) -> None:
        document = route.fetch().json()
        listed = document["items"][0]
        text, digest = listed["attachment"], listed["record"]["content"]["ciphertext"]
        listed["attachment"] = text[:400] + "A" * 8 + text[408:] if is_inline else None
        page.route(f"**/v1/attachments/{digest}*", lambda it: it.fulfill(body=b"other bytes"))
        route.fulfill(json=document)

    page = devices.new()
    page.route("**/records?*", change)
    page.goto(devices.url(patient.name, "patient/record"))
    loaded(page)
    expect(page.get_by_role("alert")).to_contain_text("This entry was changed after it was written")
    shows(page, "One entry could not be opened")
    expect(page.locator(".record section > .list > li")).to_have_count(7)


def test_an_earlier_key_of_the_wallet_opens_records(patient: Patient, devices: Devices) -> None:
    wallet = patient.consortium.wallet(patient.name)
    keys = (new_private_key(random_bytes), *wallet.encryption_keys)
    page = devices.new()
    page.goto(link(devices.proxy().url, replace(wallet, encryption_keys=keys), "patient/record"))
    shows(page, "(INR): 2.4")


def test_card_shows_only_the_summary_and_its_picture_scans(patient: Patient) -> None:
    page = patient.open("card")
    shows(page, "Can be life-threatening")
    expect(page.get_by_role("heading", level=3)).to_have_text(
        ["Allergy to amoxicillin", "warfarin sodium 5 MG Oral Tablet", "warfarin"]
    )
    check(page)
    with page.expect_download() as saved:
        press(page, "Save for my lock screen")
    scanned = page.evaluate(
        """async (bytes) => {
            const {readCode} = await import("/app/lib/barcodes.js");
            const {readCardCode} = await import("/app/lib/card.js");
            return readCardCode(await readCode(new Blob([new Uint8Array(bytes)])));
        }""",
        list(saved.value.path().read_bytes()),
    )
    own = card(patient.consortium.wallet(patient.name))
    assert scanned == {"patient": patient.id, "code": card_code(own.id, own.encryption_key)}


def test_unvisited_card_and_record_open_offline(patient: Patient, devices: Devices) -> None:
    page = own_device(patient, devices, "patient/home", service_workers="allow")
    wait_until_cached(page)
    # Six responses are cached: the members, the list, and the epoch and seals of two categories.
    until(lambda: len(page.evaluate(CACHED_SIZES)) >= 6)
    devices.proxy().is_down = True
    page.reload()
    page.get_by_label("Your passphrase").fill(patient.consortium.passphrase)
    page.keyboard.press("Enter")
    go(page, "Emergency card")
    shows(page, "You are offline", "Can be life-threatening")
    expect(page.get_by_role("img", name="The code of your card")).to_be_visible()
    go(page, "My record")
    shows(page, "has 7 entries", "(INR): 2.4")


@pytest.mark.parametrize("is_empty", [False, True])
def test_a_saved_copy_never_claims_that_there_is_none(
    patient: Patient, devices: Devices, *, is_empty: bool
) -> None:
    erasure = patient.do("erasure", "request", *ERASED[is_empty])["erasure"]
    patient.consortium.do("hospital-a-administrator", "erasure", "approve", erasure)
    claims = ["Your record has no entries" if is_empty else "No current allergies are recorded"]
    page = own_device(patient, devices, "patient/record", service_workers="allow")
    shows(page, *claims)
    wait_until_cached(page)
    devices.proxy().is_down = True
    page.reload()
    page.get_by_label("Your passphrase").fill(patient.consortium.passphrase)
    page.keyboard.press("Enter")
    shows(page, "You are offline", "This does not mean that there are none")
    expect(page.get_by_text(claims[0])).to_have_count(0)
    go(page, "Emergency card")
    shows(page, "The copy on this device has no entries")


def test_an_erasure_reaches_the_copies_on_the_device(patient: Patient, devices: Devices) -> None:
    patient.write({"resourceType": "Goal", "text": "x" * 50_000, "note": [{"text": "Walk daily"}]})
    page = own_device(patient, devices, "patient/record")
    shows(page, "Walk daily")
    assert max(page.evaluate(CACHED_SIZES)) > 50_000
    erasure = patient.do("erasure", "request")["erasure"]
    patient.consortium.do("hospital-a-administrator", "erasure", "approve", erasure)
    go(page, "Emergency card")
    shows(page, "card is empty")
    assert max(page.evaluate(CACHED_SIZES)) < 50_000


def test_a_proxy_sees_only_the_displays_of_entries_that_they_may_read(consortium, patient, devices):
    builder = patient.builder("hospital-a")
    readers = tuple(recipient(consortium.wallet(name)) for name in (patient.name, "hospital-a"))
    shared, closed = (builder.open_category(bytes.fromhex(patient.id), readers) for _ in range(2))
    reasons = []
    for text, key in (("HIV infection", closed), ("Wheezing", shared)):
        record = builder.put(b'{"resourceType":"Condition"}', key)
        reasons.append({"reference": f"Condition/{record.hex()}", "display": text})
    narrative = {"status": "generated", "div": "<div>For HIV</div>"}
    order = {"resourceType": "MedicationRequest", "reasonReference": reasons, "text": narrative}
    order |= {"status": "active", "medicationCodeableConcept": {"text": "Prednisone"}}
    order["dispenseRequest"] = {"quantity": {"value": 7.25}}
    order["contained"] = []
    for index, (element, reference, _) in enumerate(WITHOUT_RECORD_ID):
        order["contained"].append({element: [{"display": f"Case {index}."} | reference]})
    builder.put(json.dumps(order).replace("7.25", "7.250").encode(), shared)
    patient.commit(builder)
    proxy = patient.appoint(ProxyScope(("read",), (shared.name.category,)))
    for reader, may_read_all in ((proxy, False), (patient.name, True)):
        page = devices.open(reader, "patient/record")
        shows(page, "Prednisone")
        with page.expect_download() as download:
            press(page, "Download (FHIR)")
        saved = download.value.path().read_text()
        assert "Wheezing" in saved
        assert "7.250" in saved
        assert ("HIV" in saved + page.content()) == may_read_all
        for index, (_, reference, is_kept) in enumerate(WITHOUT_RECORD_ID):
            display = reference.get("display", f"Case {index}.")
            assert (display in saved) == (is_kept or may_read_all), index


def test_a_patient_sees_no_display_of_another_persons_entry(consortium, patient, devices):
    builder = patient.builder("hospital-a")
    readers = tuple(recipient(consortium.wallet(name)) for name in (patient.name, "hospital-a"))
    key = builder.open_category(bytes.fromhex(patient.id), readers)
    own = builder.put(b'{"resourceType":"Condition"}', key)
    staff = organization_owner("hospital-a") + random_bytes(16)
    order = {"resourceType": "MedicationRequest", "status": "active"}
    order["medicationCodeableConcept"] = {"text": "Zidovudine"}
    order["requester"] = {"reference": f"Practitioner/{staff.hex()}", "display": "Dr. Oh"}
    order["reasonReference"] = [
        {"reference": f"Condition/{random_bytes(32).hex()}", "display": "HIV infection"},
        {"reference": f"Condition/{own.hex()}", "display": "Exposure at birth"},
    ]
    builder.put(json.dumps(order).encode(), key)
    patient.commit(builder)
    page = devices.open(patient.name, "patient/record")
    shows(page, "Zidovudine")
    with page.expect_download() as download:
        press(page, "Download (FHIR)")
    saved = download.value.path().read_text()
    assert "Exposure at birth" in saved
    assert "Dr. Oh" in saved
    assert "HIV" not in saved + page.content()
