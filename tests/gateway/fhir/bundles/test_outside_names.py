"""Who may set an outside name, and every way to write against every kind of erasure."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from shutil import copytree
from typing import Any

import pytest

from chain.types import DAY_MS
from cli.importing import sending
from gateway.fhir.meta import RESTRICTED
from gateway.hl7v2.datatypes import coded
from ledger.access.task_queries import identity_changes_open
from ledger.ids import restricted_category
from ledger.schema.care import ERASURE, ErasureApprove
from tests.cli.member_commands import settings
from tests.gateway.fhir.bundles.importer import Importer
from tests.gateway.hl7v2.feeds import MRN, Ward, adt, merge, message, oru, pid
from tests.gateway.http.harness import Harness, observation, patient, puts, transaction
from tests.gateway.http.helpers import erase
from tests.gateway.http.patients import agree, approve

pytestmark = pytest.mark.long
LIZ = pid("Liz-1", "Liz^Anna")
HIV, PENICILLIN = "DG1|1||B20^HIV^I10", "AL1|1||PEN^Penicillin^L"
SECRET = {"security": [RESTRICTED]}
CARE = ("Observation", "DiagnosticReport", "Binary", "Condition", "Encounter")


@pytest.fixture
async def ward(harness: Harness, tmp_path: Path) -> AsyncIterator[Ward]:
    async with AsyncExitStack() as running:
        yield Ward(harness, tmp_path, running)


def today(ward: Ward) -> str:
    return datetime.fromtimestamp(ward.harness.clock.now_ms / 1_000, UTC).date().isoformat()


def sent_today(ward: Ward, data: bytes) -> bytes:
    return data.replace(b"|20230301", b"|" + today(ward).replace("-", "").encode())


async def register(ward: Ward) -> bytes:
    return bytes.fromhex((await ward.harness.a.post("/Patient", patient("Liz"))).document["id"])


async def write_every_way(ward: Ward, importer: Importer, number: str, run: int) -> None:
    """Writes one restricted record in each way, and two by HL7 v2. Run 2 sends new care, and odd
    runs repeat the old care of run 0."""
    a, age = ward.harness.a, "new" if run == 2 else "old"
    liz, subject = patient("Liz", number), f"Patient?identifier={MRN}|Liz-{number}"
    more: dict[str, Any] = {"meta": SECRET} | (
        {"effectiveDateTime": today(ward)} if run == 2 else {}
    )

    def named(way: str, subject: str = subject) -> Any:
        return observation(subject, identifier=[{"system": "urn:lab", "value": way + age}], **more)

    async def send(method: str, url: str, resource: Any, **headers: str) -> None:
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        reply = await a.ask(method, url, resource=resource, who="service", headers=headers)
        assert reply.status < (500 if run % 2 else 300), (url, reply.body)

    importer.write("a.ndjson", [liz | {"id": "17"}, observation("Patient/17", id=age, **more)])
    with settings(ward.path / "commands", a.runner.url):
        await importer.counts()
    result = oru(run, pid(f"Liz-{number}", "Liz^Anna"), age, secret=True, K="1")
    assert await ward.send(
        sent_today(ward, result) if run else result
    ) == "AA" + " hl7v2.erased" * (run % 2)
    await send("POST", "", transaction(liz, named("bundle", observation()["subject"]["reference"])))
    await send("POST", "", transaction(named("batch"), kind="batch"))
    await send("POST", "/Observation", named("post"))
    await send("POST", "/Observation", named("if"), If_None_Exist=f"identifier=urn:lab|if{age}")
    await send("POST", "/Observation", observation(subject, **more), Idempotency_Key=age)
    await send("PUT", f"/Observation?identifier=urn:lab|put{age}", named("put"))
    await send("PUT", f"/Observation/{age}", observation(subject, id=age, **more))
    patch = [{"op": "replace", "path": "/status", "value": "amended"}]
    await send("PATCH", f"/Observation/{age}", patch, Content_Type="application/json-patch+json")
    file = {"resourceType": "Binary", "id": age, "contentType": "a/b", "meta": SECRET}
    await send("POST", "", puts(file | {"securityContext": {"reference": subject}}))


@pytest.mark.guarantee("P66")
@pytest.mark.parametrize("database", ["kept", "restored", "lost"])
@pytest.mark.parametrize("kind", ["record", "category", "patient", "merged"])
async def test_no_write_revives_erased_care_and_all_store_new_care(
    ward: Ward, importer: Importer, tmp_path: Path, kind: str, database: str
) -> None:
    ward.harness.clock.follow_real_time()  # As the import will, which would expire the tokens.
    harness, liz = ward.harness, (await register(ward))[:16]
    folder, backup = tmp_path / harness.a.member, tmp_path / "backup"
    if database == "restored":
        await ward.restart(meanwhile=lambda: copytree(folder, backup))
    if kind == "merged":
        await ward.accept(adt("A28", 0, pid("Liz-2", "Liz^Anna")))
    await write_every_way(ward, importer, "2" if kind == "merged" else "1", 0)
    (result, *_) = await ward.stored("Observation")
    headers = {"Content-Type": "a/b", "Idempotency-Key": "scan"}
    headers["X-Security-Context"] = f"Observation/{result['id']}"
    uploaded = await harness.a.ask("POST", "/Binary", data=b"scan", headers=headers, who="service")
    assert uploaded.status == 201
    old = await ward.stored(*CARE)
    assert len(old) == 12
    if kind == "merged":
        await merged(ward)
    for each in [bytes.fromhex(it["id"]) for it in old] if kind == "record" else [None]:
        await erase(
            harness, liz, each, category=restricted_category(liz) if kind == "category" else None
        )
    await harness.settled()
    # A duplicate's part comes last, when the gateway has forgotten the other number.
    while parts := [it for it, part in ERASURE.page(ward.state, b"", 99) if not part.ended_ms]:
        await harness.submit(harness.a.staff["administrator"], ErasureApprove(parts[0]))
        await harness.settled()
    if database != "kept":
        await ward.restart(
            lose_database=True, meanwhile=lambda: backup.exists() and backup.rename(folder)
        )
        await harness.settled()
    before = ward.versions()
    await write_every_way(ward, importer, "1", 1)
    again = await harness.a.ask("POST", "/Binary", data=b"scan", headers=headers, who="service")
    assert again.status in {200, 404, 410, 422}
    assert ward.versions() == before
    await write_every_way(ward, importer, "1", 2)
    new = await ward.stored(*CARE)
    assert (len(new), len(await ward.people("Patient", *CARE))) == (11, 1)
    if kind in ("record", "category"):
        assert new[0]["person"] == liz
    await write_every_way(ward, importer, "1", 3)
    assert await ward.stored(*CARE) == new


async def merged(ward: Ward) -> None:
    assert await ward.send(merge(1, LIZ, "Liz-2")) == "AA hl7v2.merge_proposed"
    ((_, change, _),) = identity_changes_open(ward.state, "hospital-a", 9)
    await approve(ward.harness, change.hex())
    await agree(ward.harness, change.hex())


async def test_routine_update_does_not_bring_back_an_erased_diagnosis(ward: Ward) -> None:
    liz = (await register(ward))[:16]
    await ward.accept(adt("A01", 1, LIZ, "V1", HIV, PENICILLIN))
    (found,) = (await ward.harness.a.get(f"/Condition?patient={liz.hex()}")).resources
    labeled = await ward.harness.a.put(f"/Condition/{found['id']}", found | {"meta": SECRET})
    assert labeled.status == 200
    for each in await ward.stored("Condition", "AllergyIntolerance"):
        await erase(ward.harness, liz, bytes.fromhex(each["id"]))
    await ward.harness.settled()
    update = adt("A08", 2, LIZ, "V1", HIV, PENICILLIN, "DG1|2||J18^Pneumonia^I10")
    assert await ward.send(sent_today(ward, update)) == "AA hl7v2.erased"
    stored = await ward.stored("Condition", "AllergyIntolerance")
    assert [each["code"]["text"] for each in stored] == ["Pneumonia"]
    await ward.accept(adt("A28", 3, pid("2", "Bell^Bo"), "", PENICILLIN))


async def test_only_new_care_is_stored_after_a_patient_is_erased(ward: Ward) -> None:
    def reading(minute: int, taken: str) -> bytes:
        segments = f"OBR|1||M1|HR^^L|||20231114{taken}", f"OBX|1|ST|HR^^L||{taken}||||||F"
        return sent_today(ward, message("ORU^R01", minute, LIZ, *segments))

    liz = (await register(ward))[:16]
    await ward.accept(adt("A01", 1, LIZ, "V1", HIV, PENICILLIN), reading(1, "2200"))
    await erase(ward.harness, liz)
    await ward.harness.settled()
    for old in (
        sent_today(ward, adt("A08", 2, LIZ, "V1", HIV, PENICILLIN)),
        sent_today(ward, adt("A31", 2, LIZ, "", PENICILLIN)),
        sent_today(ward, adt("A08", 2, LIZ, f"ENDED{'|' * 25}20200101|20200102", HIV)),
        adt("A01", 2, LIZ, "UNSEEN", HIV),
        reading(2, "2200"),
    ):
        assert await ward.send(old) == "AA hl7v2.erased"
        assert await ward.stored("Patient", *CARE) == []
    update = adt("A08", 3, LIZ, "V1", HIV, "DG1|2||J18^Pneumonia^I10")
    assert await ward.send(sent_today(ward, update)) == "AA hl7v2.erased"
    assert [each["code"]["text"] for each in await ward.stored(*CARE)] == ["Pneumonia"]
    for minute in (4, 5):
        await ward.accept(
            sent_today(ward, adt("A01", minute, LIZ, "V2", PENICILLIN)), reading(minute, "2300")
        )
    assert len(await ward.stored("AllergyIntolerance", "Encounter", "Observation")) == 3


async def test_import_finds_new_care_among_erased_care(
    ward: Ward, importer: Importer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "RESOURCES_MAX", 2)
    old = [patient("Liz", id="1"), *(observation("Patient/1", id=it) for it in "abcde")]
    importer.write("a.ndjson", old)
    await importer.counts()
    before = ward.versions().keys()
    await erase(ward.harness, min(before)[:16])
    await ward.harness.settled()
    importer.write("b.ndjson", [observation("Patient/1", id="z", effectiveDateTime=today(ward))])
    assert await importer.counts() == {"created": 2, "erased": 5}
    assert await importer.counts() == {"existing": 2, "erased": 5}
    # An equal suffix would link the two pseudonyms on the chain.
    assert {it[-10:] for it in ward.versions().keys() - before}.isdisjoint(
        it[-10:] for it in before
    )


async def test_staff_cannot_redirect_an_import_or_a_feed(ward: Ward, importer: Importer) -> None:
    a, name = ward.harness.a, sha256(b"('old', 'Patient', '17')").hexdigest()[:40]
    await ward.accept(adt("A01", 1, pid("Old-1", "Liz^Anna"), "V1"), merge(2, LIZ, "Old-1", "A47"))
    importer.write("a.ndjson", [patient("Liz", id="17")])
    await importer.counts()
    ((liz,), (alias,), (visit,)) = [
        await importer.stored(it) for it in ("Patient", "Basic", "Encounter")
    ]
    fake = (await a.post("/Patient", patient("Fake"))).document
    elsewhere = {"subject": {"reference": f"Patient/{fake['id']}"}}
    numbers = [*liz["identifier"], {"system": MRN, "value": "next"}]
    for method, url, resource in (
        ("PUT", f"/Patient/{name}", patient("Made", id=name)),
        ("PUT", "/Patient/18", patient("Made", id="18")),
        ("PUT", "/Patient?family=Made", patient("Made", id="18")),
        ("PUT", "/Basic/alias-of-patient-9", alias | elsewhere | {"id": "alias-of-patient-9"}),
        ("PUT", f"/Location/{name}", {"resourceType": "Location", "id": name}),
        ("PUT", f"/Patient/{liz['id']}", liz | {"identifier": numbers}),
        ("PUT", f"/Encounter/{visit['id']}", visit | {"identifier": [{"value": "V1"}]}),
        ("POST", "/Encounter", visit | elsewhere),
        ("POST", "/Patient", patient("Old", birthDate="2001-01-01")),
        ("DELETE", f"/Basic/{alias['id']}", None),
        ("DELETE", f"/Patient/{liz['id']}", None),
    ):
        reply = await a.ask(method, url, **({"resource": resource} if resource else {}))
        assert reply.status == 403, (method, url)
    shadow = await a.put(f"/Patient/{name}", patient("Made", id=name), who="service")
    assert shadow.reason == "patient.other_id"
    importer.write("a.ndjson", [observation("Patient/17", id="a")])
    assert await importer.counts() == {"created": 1}
    assert await ward.people("Observation") == {bytes.fromhex(liz["id"])[:16]}


async def test_import_keeps_updating_a_patient_who_has_returned(
    ward: Ward, importer: Importer
) -> None:
    importer.write("a.ndjson", [patient("Liz", id="1")])
    await importer.counts()
    await erase(ward.harness, *await ward.people("Patient"))
    await ward.harness.settled()
    await register(ward)
    undated = observation("Patient/1", id="b")
    del undated["effectiveDateTime"]
    for each in (observation("Patient/1", id="a", effectiveDateTime=today(ward)), undated):
        importer.write("b.ndjson", [each])
        assert await importer.counts() == {"created": 1, "existing": 1}


@pytest.mark.parametrize("is_rebuilt", [False, True])
@pytest.mark.parametrize("kind", ["record", "patient", "deleted patient"])
async def test_replay_does_not_revive_what_was_deleted_and_then_erased(
    ward: Ward, kind: str, is_rebuilt: bool
) -> None:
    liz = await register(ward)
    await ward.accept(adt("A31", 1, LIZ, "", PENICILLIN))
    (allergy,) = await ward.stored("AllergyIntolerance")
    urls = [f"/AllergyIntolerance/{allergy['id']}", f"/Patient/{liz.hex()}"]
    for url in urls if kind == "deleted patient" else urls[:1]:
        assert (await ward.harness.a.ask("DELETE", url, who="service")).status == 204
    if is_rebuilt:
        wallets = ward.path / ward.harness.a.member / "patients"
        saved = copytree(wallets, ward.path / "saved")
        await ward.restart(lose_database=True)
        copytree(saved, wallets, dirs_exist_ok=True)
        await ward.harness.settled()
    await erase(ward.harness, liz[:16], bytes.fromhex(allergy["id"]) if kind == "record" else None)
    await ward.harness.settled()
    before = ward.versions()
    update = sent_today(ward, adt("A31", 2, LIZ, "", PENICILLIN))
    assert await ward.send(update) == "AA hl7v2.erased"
    assert ward.versions() == before


@pytest.mark.parametrize("kind", ["record", "patient"])
@pytest.mark.parametrize("way", ["AL1", "IAM", "id", "identifier"])
async def test_erased_allergy_is_stored_if_it_is_reported_again(
    ward: Ward, way: str, kind: str
) -> None:
    async def report(sign: str, hour: int, run: int) -> list[str]:
        at = f"{today(ward).replace('-', '')}{hour}00"
        if way == "AL1":
            await ward.send(
                sent_today(ward, adt("A31", run, LIZ, "", f"{PENICILLIN}||{sign}|{at}"))
            )
        elif way == "IAM":
            added = f"EVN||{at}", LIZ, f"IAM|1||PEN^Penicillin^L||{sign}|A"
            await ward.send(sent_today(ward, message("ADT^A60", run, *added)))
        else:
            allergy: dict[str, Any] = {
                "resourceType": "AllergyIntolerance",
                "clinicalStatus": coded("allergyintolerance-clinical", "active"),
                "patient": {"reference": f"Patient/{liz.hex()}"},
                "recordedDate": f"{today(ward)}T{hour}:00:00Z",
                "reaction": [{"manifestation": [{"text": sign}]}],
                way: "a" if way == "id" else [{"system": "urn:a", "value": "a"}],
            }
            url = "/AllergyIntolerance" + ("/a" if way == "id" else "?identifier=urn:a|a")
            reply = await ward.harness.a.put(url, allergy, who="service")
            assert reply.status == 201 or b"recordedDate" in reply.body
        stored = await ward.stored("AllergyIntolerance")
        return [each["reaction"][0]["manifestation"][0]["text"] for each in stored]

    liz = (await register(ward))[:16]
    assert await report("Rash", 10, 1) == ["Rash"]
    (old,) = await ward.stored("AllergyIntolerance")
    await erase(ward.harness, liz, bytes.fromhex(old["id"]) if kind == "record" else None)
    await ward.harness.settled()
    if kind == "patient":
        liz = (await register(ward))[:16]
    assert await report("Rash", 10, 2) == []
    assert await report("Shock", 11, 3) == ["Shock"]
    # Each new visit of a returning patient may state their allergies again.
    if (way, kind) != ("AL1", "patient"):
        assert await report("Rash", 10, 4) == ["Shock"]


@pytest.mark.parametrize("way", ["PUT", "import", "feed"])
async def test_returning_patient_is_registered_before_their_care(
    ward: Ward, importer: Importer, way: str
) -> None:
    async def send(run: int, **more: Any) -> int:
        if way == "PUT":
            await ward.harness.a.put("/Patient/1", patient("Liz", id="1", **more), who="service")
        elif way == "import":
            importer.write("a.ndjson", [patient("Liz", id="1", **more)])
            await importer.counts()
        else:
            at_ms = ward.harness.clock.now_ms + (DAY_MS if more else 0)
            event = f"EVN||{datetime.fromtimestamp(at_ms / 1_000, UTC):%Y%m%d}0000"
            await ward.send(sent_today(ward, message("ADT^A28", run, event, LIZ)))
        return len(await ward.stored("Patient"))

    if way == "feed":
        await register(ward)
    assert await send(1) == 1
    await erase(ward.harness, *await ward.people("Patient"))
    await ward.harness.settled()
    assert await send(2) == 0
    refused = await ward.harness.a.post("/Observation", observation("Patient/1"), who="service")
    assert "create the Patient first" in refused.issue["diagnostics"]
    returned = {"url": "urn:medlock:extension:returned", "valueDate": today(ward)}
    assert await send(3, extension=[returned]) == 1
    await ward.accept(sent_today(ward, adt("A01", 4, LIZ, "V2", f"{PENICILLIN}|||19990101")))
    assert await ward.people("AllergyIntolerance") == await ward.people("Patient")
