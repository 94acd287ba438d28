"""Patients, two hospitals and their gateways on real nodes: each patient's decisions are enforced,
and can be audited."""

import asyncio
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from client import endpoints
from client.builder import Provision
from client.crypto.category import SEALS, CategoryName
from client.transport import Request
from ledger.ids import OWNER_BYTES, TIME_BYTES, emergency_summary, organization_owner
from ledger.schema.care import (
    ATTESTATION,
    CarePlanRespond,
    EmergencyClose,
    EmergencyReview,
    HoldLift,
)
from ledger.schema.consent import AccessedContent
from ledger.schema.record import EPOCH
from tests.gateway.http.harness import Reply, observation
from tests.gateway.http.sample_resources import bare, proposed
from tests.network.delays import DELAY_MAX, Meter
from tests.network.gateways import A, B, Gateways, StolenNode
from tests.network.harness import NODES, Testnet, medlock, running
from tests.network.plaintext import find_in_files, personal_strings
from tests.support.patients import sample_patient
from tests.support.waiting import async_until

pytestmark = pytest.mark.network
SAMPLES = Path(__file__).parents[3] / "configs" / "samples" / "patient"
TERMINOLOGY = "http://terminology.hl7.org"
RUN_BYTES = 16
HEADER_BYTES_MAX = 256
"""The most bytes of format header and wrapped key that precede a ciphertext."""
SEAL_FORMAT_BYTES_MAX = 16
PATIENTS = ("consenting", "injured", "erased")
SYNTHEA = {
    "hospitals": "hospitalInformation.json",
    "practitioners": "practitionerInformation.json",
    "consenting": "Liz_Conn.json",
    "injured": "Buster_Hoeger.json",
    "erased": "Clemente_Kreiger.json",
}


@dataclass(frozen=True)
class Loaded:
    """A bundle as it was sent, and the `Type/id` of each of its resources."""

    bundle: Any
    paths: list[str]

    @property
    def pseudonym(self) -> bytes:
        (patient,) = (each for each in self.paths if each.startswith("Patient/"))
        return bytes.fromhex(patient.partition("/")[2])[:16]

    @property
    def expected(self) -> dict[str, Any]:
        """The patient's resources by `Type/id`, without the ids, meta and references."""
        entries = self.bundle["entry"]
        return {
            location: bare(entry["resource"])
            for location, entry in zip(self.paths, entries, strict=True)
            if location[location.index("/") + 1 :].startswith(self.pseudonym.hex())
        }

    def first(self, resource_type: str) -> str:
        return next(each for each in self.paths if each.startswith(f"{resource_type}/"))


@dataclass(frozen=True)
class Scenario:
    gateways: Gateways
    loaded: dict[str, Loaded]
    personal_strings_min: int

    @property
    def network(self) -> Testnet:
        return self.gateways.network

    @property
    def consenting(self) -> Loaded:
        return self.loaded["consenting"]


@pytest.fixture(scope="module", params=["own", pytest.param("synthea", marks=pytest.mark.long)])
def scenario(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Scenario]:
    """A network in which hospital A has loaded all bundles through its gateway."""
    if request.param == "own":
        bundles = {name: sample_patient(number) for number, name in enumerate(PATIENTS)}
        strings_min = 15
    else:
        folder = request.getfixturevalue("fhir")
        bundles = {name: json.loads((folder / file).read_bytes()) for name, file in SYNTHEA.items()}
        strings_min = 500
    with running(
        tmp_path_factory.mktemp("patients") / "testnet", "--set", "storage.leveldb_compression=none"
    ) as network:
        gateways = Gateways(network)
        yield Scenario(gateways, asyncio.run(load_bundles(gateways, bundles)), strings_min)


async def load_bundles(gateways: Gateways, bundles: dict[str, Any]) -> dict[str, Loaded]:
    await gateways.enroll_staff()
    loaded = {name: Loaded(each, await gateways.load(A, each)) for name, each in bundles.items()}
    await gateways.network.wait_for_agreement(idle=True)
    return loaded


def by_path(reply: Reply) -> dict[str, Any]:
    assert reply.status == 200, reply.body
    assert b"urn:uuid" not in reply.body
    return {f"{each['resourceType']}/{each['id']}": bare(each) for each in reply.resources}


@pytest.mark.guarantee("C21")
@pytest.mark.parametrize("name", PATIENTS)
async def test_a_bundle_is_read_back_unchanged(scenario: Scenario, name: str) -> None:
    loaded = scenario.loaded[name]
    reply = await scenario.gateways.get(A, f"/Patient/{loaded.pseudonym.hex()}/$everything")
    assert len(loaded.expected) >= len(loaded.bundle["entry"]) - 2, (
        "only the providers are not the patient's records"
    )
    assert by_path(reply) == loaded.expected


@pytest.mark.guarantee("P7", "P34")
async def test_consent_allows_reading_and_revocation_ends_it(
    scenario: Scenario, tmp_path: Path
) -> None:
    gateways, network, consenting = scenario.gateways, scenario.network, scenario.consenting
    wallet = f"patient-{consenting.pseudonym.hex()}"
    shown = network.run("wallet", "show", wallet, "--card", "--json").document
    everything = f"/Patient/{shown['id']}/$everything"
    general = await gateways.general_key(consenting.pseudonym)

    denied = await gateways.get(B, everything, "doctor-b")
    assert (denied.status, denied.reason) == (403, "access.denied.nothing_permits")
    assert denied.issue["diagnostics"]
    requested = await gateways.post(B, "/Consent", proposed(consenting.pseudonym), "doctor-b")
    assert requested.status == 201, requested.body
    await network.wait_for_agreement()
    seen = network.run("access", "requests", "--as", wallet, "--json").document["requests"]
    assert [(each["organization"], each["purposes"]) for each in seen] == [(B, ["TREAT"])]
    decided = network.run(
        *("access", "decide", seen[0]["id"], "--permit", "--category", "general"),
        *("--category", "emergency-summary"),
        *("--days", "30", "--as", wallet, "--json"),
    ).document
    consent = bytes.fromhex(decided["consent"])
    assert await gateways.key_grants(consenting.pseudonym) == [], "a consent must not carry a key"

    await network.wait_for_agreement()
    before_ms = await tip_ms(network, B)
    read = await gateways.get(B, everything, "doctor-b")
    after_ms = await tip_ms(network, B)
    assert by_path(read) == consenting.expected
    both = {general.category, emergency_summary(consenting.pseudonym)}
    logged = {
        it.id: it.entry for it in (await gateways.accesses(consenting.pseudonym, B))[-len(both) :]
    }
    doctor = gateways.staff["doctor-b"].principal
    assert {(it.organization, it.cited, it.actor) for it in logged.values()} == {
        (B, consent, doctor)
    }
    assert {it.contents for it in logged.values()} == {
        (AccessedContent(each, general.author),) for each in both
    }
    await network.wait_for_agreement()
    key_grants = await gateways.key_grants(consenting.pseudonym)
    assert sorted((it.entry.access, it.reader) for it in key_grants) == [
        (each, organization_owner(B)) for each in sorted(logged)
    ]
    for key_grant in key_grants:
        # Hospital B had no key before, so the read needed this grant, which needed the log entry.
        assert (
            before_ms < logged_ms(key_grant.entry.access) < key_grant.entry.granted_ms <= after_ms
        )

    await gateways.revoke(consenting.pseudonym, consent)
    again = await gateways.get(B, everything, "doctor-b")
    assert (again.status, again.reason) == (403, "access.denied.nothing_permits")
    written = observation(f"Patient/{consenting.pseudonym.hex()}")
    record = await gateways.create(A, written, "doctor-a")
    fresh = await gateways.general_key(consenting.pseudonym)
    assert fresh.epoch == general.epoch + 1
    await network.wait_for_agreement()
    stolen = StolenNode(network, B, tmp_path)
    names = [replace_epoch(general, epoch) for epoch in range(fresh.epoch + 1)]
    keys = stolen.keys_of(names)
    assert {each.name for each in keys} == {general}, "B keeps only the key that it was granted"
    async with network.api(B) as api:
        assert not stolen.opens(record, (await api.get(endpoints.RECORD, record)).entry, keys)
        earlier = bytes.fromhex(consenting.first("Condition").partition("/")[2])
        assert stolen.opens(earlier, (await api.get(endpoints.RECORD, earlier)).entry, keys), (
            "revocation does not take back earlier records"
        )


@pytest.mark.guarantee("P39")
async def test_an_emergency_opens_the_summary_and_nothing_else(
    scenario: Scenario, tmp_path: Path
) -> None:
    gateways, network, injured = (
        scenario.gateways,
        scenario.network,
        scenario.loaded["injured"],
    )
    pseudonym = injured.pseudonym
    tag = {"system": "urn:medlock:category", "code": "emergency-summary"}
    allergy = {
        "resourceType": "AllergyIntolerance",
        "meta": {"tag": [tag]},
        "code": {"text": "a severe allergy to amoxicillin"},
        "patient": {"reference": f"Patient/{pseudonym.hex()}"},
        "clinicalStatus": concept("allergyintolerance-clinical", "active"),
        "verificationStatus": concept("allergyintolerance-verification", "confirmed"),
    }
    summary = await gateways.create(A, allergy, "doctor-a")
    await network.wait_for_agreement()
    everything = f"/Patient/{pseudonym.hex()}/$everything"
    assert (await gateways.get(B, everything, "doctor-b", purpose="ETREAT")).status == 403

    await network.wait_for_agreement()
    height = (await network.get(A))["height"]
    reason = tmp_path / "reason"
    reason.write_text("unconscious after an accident", "utf-8")
    opened = network.run(
        *("emergency", "open", "--patient", pseudonym.hex(), "--note-file", reason),
        *("--as", "doctor-b", "--json"),
    ).document
    emergency = bytes.fromhex(opened["emergency"])
    async for alert in gateways.alerts(A, f"patient-{pseudonym.hex()}", height):
        if alert["kind"] == "emergency.open":
            assert alert["subject"] == emergency.hex()
            break
    await network.wait_for_agreement()
    async with network.api(B, "doctor-b") as api:

        async def read_summary() -> None:
            assert b"amoxicillin" in await api.content(summary, None, "ETREAT")

        meter = Meter(network, B)
        delays = [await meter.delay(read_summary()) for _ in range(3)]
    assert min(delays) < DELAY_MAX, "an emergency read with the clinician's wallet must be prompt"
    read = await gateways.get(B, everything, "doctor-b", purpose="ETREAT")
    assert read.status == 200, read.body
    assert [each["id"] for each in read.resources] == [summary.hex()]
    observation_read = await gateways.get(
        B, f"/{injured.first('Observation')}", "doctor-b", purpose="ETREAT"
    )
    assert observation_read.status == 403
    logged = [each for each in await gateways.accesses(pseudonym, B) if each.entry.cited]
    assert {(each.entry.basis, each.entry.cited) for each in logged} == {("emergency", emergency)}
    await network.wait_for_agreement()
    (key_grant,) = await gateways.key_grants(pseudonym)
    assert (key_grant.category, key_grant.entry.access) == (
        emergency_summary(pseudonym),
        logged[0].id,
    )

    doctor = gateways.staff["doctor-b"]
    builder = gateways.builder(doctor)
    builder.add(EmergencyClose(emergency))
    await gateways.commit(B, builder)
    builder = gateways.builder(doctor)
    builder.add(EmergencyReview(emergency, "justified", None))
    assert await gateways.rejection_code(B, builder) == "sender.wrong_kind"
    builder = gateways.builder(gateways.staff["auditor-a"])
    builder.add(EmergencyReview(emergency, "justified", None))
    await gateways.commit(B, builder)
    assert (await gateways.get(B, everything, "doctor-b", purpose="ETREAT")).status == 403
    location = (pseudonym, emergency_summary(pseudonym), organization_owner(A), 1)
    await gateways.wait_for_entry(B, EPOCH.key(*location), EPOCH)


async def test_a_care_plan_shows_the_patients_response(scenario: Scenario) -> None:
    gateways, network = scenario.gateways, scenario.network
    pseudonym = scenario.loaded["injured"].pseudonym.hex()
    proposed_plan = network.run(
        *("careplan", "propose", SAMPLES / "care-plan.json", "--patient", pseudonym),
        *("--as", "doctor-a", "--json"),
    ).document

    async def shown() -> dict[str, Any] | None:
        """Returns the plan's extension, or None until the gateway has indexed the plan."""
        found = await gateways.get(A, f"/CarePlan?patient={pseudonym}", "doctor-a")
        for each in found.resources:
            for extension in each.get("extension", ()):
                if extension["url"] == "urn:medlock:extension:care-plan":
                    return {part["url"]: part for part in extension["extension"]}
        return None

    assert "answer" not in (await async_until(shown) or {})
    builder = gateways.builder(network.wallet(f"patient-{pseudonym}"))
    builder.add(CarePlanRespond(bytes.fromhex(proposed_plan["plan"]), 1, "accept", None))
    await gateways.commit(A, builder)
    answered = await shown()
    assert answered is not None
    assert answered["answer"]["valueCode"] == "accept"
    assert answered["answeredBy"]["valueReference"]["reference"] == f"Patient/{pseudonym}"


@pytest.mark.guarantee("P59")
@pytest.mark.parametrize("name", PATIENTS)
async def test_searches_find_every_resource_only_for_authorized_readers(
    scenario: Scenario, name: str
) -> None:
    gateways, loaded = scenario.gateways, scenario.loaded[name]
    patient = loaded.pseudonym.hex()
    for resource_type in sorted({each.partition("/")[0] for each in loaded.expected}):
        wanted = [each for each in loaded.expected if each.startswith(f"{resource_type}/")]
        query = f"patient={patient}"
        if resource_type in {"Organization", "Patient", "Practitioner"}:
            query = f"_id={','.join(each.partition('/')[2] for each in wanted)}"
        found = await gateways.get(A, f"/{resource_type}?{query}&_count=500")
        assert set(wanted) <= set(by_path(found)), resource_type
        hidden = await gateways.get(B, f"/{resource_type}?{query}&_summary=count", "doctor-b")
        assert hidden.document["total"] == 0, resource_type
    for location, entry in zip(loaded.paths, loaded.bundle["entry"], strict=True):
        resource = entry["resource"]
        resource_type, _, record = location.partition("/")
        if resource_type not in SAMPLED or location != loaded.first(resource_type):
            continue
        for query in SAMPLED[resource_type](resource):
            found = await gateways.get(A, f"/{resource_type}?{query}&_id={record}")
            assert list(by_path(found)) == [location], query
    for query in (
        f"/Patient?name={loaded.bundle['entry'][0]['resource']['name'][0]['family']}",
        f"/Patient?_has:Observation:patient:status=final&_id={loaded.pseudonym.hex()}",
        f"/Observation?subject:Patient.birthdate=gt1900&patient={patient}",
        f"/Encounter?patient={patient}&_include=Encounter:subject&_revinclude=Condition:encounter",
        f"/Patient?_id={patient}&_revinclude=Observation:patient",
    ):
        seen, hidden = await gateways.get(A, query), await gateways.get(B, query, "doctor-b")
        assert seen.document["total"] > 0, query
        assert (hidden.document["total"], hidden.resources) == (0, []), query
    location = loaded.first("Observation")
    for path in (f"/{location}", f"/{location}/_history", f"/Patient/{patient}/$everything"):
        assert (await gateways.get(A, path)).status == 200
        assert (await gateways.get(B, path, "doctor-b")).status == 403


@pytest.mark.guarantee("P35")
@pytest.mark.slow
async def test_an_erasure_leaves_nothing_but_the_chain_and_four_attestations(
    scenario: Scenario, tmp_path: Path
) -> None:
    gateways, network = scenario.gateways, scenario.network
    pseudonym = scenario.loaded["erased"].pseudonym
    await gateways.grant(pseudonym, Provision())
    everything = f"/Patient/{pseudonym.hex()}/$everything"
    assert (await gateways.get(B, everything, "doctor-b")).status == 200
    await network.wait_for_agreement()
    fragments = await sealed_about(gateways, pseudonym)
    for name in NODES:
        assert aligned_blocks(network.path / name) & fragments, name

    controller = network.wallet(f"{A}-administrator")
    builder = gateways.builder(controller)
    hold = builder.place_hold(pseudonym)
    await gateways.commit(A, builder, f"{A}-administrator")
    builder = gateways.builder(gateways.patient(pseudonym))
    builder.request_erasure(pseudonym)
    assert await gateways.rejection_code(A, builder) == "erasure.on_hold"
    assert (await gateways.get(A, everything, "doctor-a")).status == 200
    builder = gateways.builder(controller)
    builder.add(HoldLift(hold))
    await gateways.commit(A, builder, f"{A}-administrator")
    erasure = await gateways.erase(pseudonym)
    for name in NODES:
        location = ATTESTATION.key(erasure, organization_owner(name))
        assert (await gateways.wait_for_entry(A, location, ATTESTATION)).organization == name
    await network.wait_for_agreement()
    for name in NODES:
        assert not aligned_blocks(network.path / name) & fragments, name
    for node in (A, B):
        assert (await gateways.get(node, everything)).status in {404, 410}
    exported, agreed = tmp_path / "chain", await network.wait_for_agreement()
    network.run("chain", "export", "-o", exported)
    verified = medlock(
        *("chain", "verify", exported, "--genesis", network.path / "genesis.json", "--json")
    ).document
    assert verified["valid"]
    assert verified["height"] >= agreed["height"]


@pytest.mark.guarantee("P2", "P6", "P61")
async def test_no_personal_data_appears_in_errors_metrics_or_files(scenario: Scenario) -> None:
    gateways, network = scenario.gateways, scenario.network
    strings = {
        string for each in scenario.loaded.values() for string in personal_strings(each.bundle)
    }
    assert len(strings) > scenario.personal_strings_min
    wrong = scenario.consenting.bundle["entry"][0]["resource"]
    name = wrong["name"][0]["family"] + wrong["identifier"][1]["value"]
    strings |= {name.encode(), wrong["identifier"][1]["value"].encode()}
    strings |= {b"severe allergy", b"amoxicillin", b"unconscious", b"Anticoagulation at home"}
    for node in (A, B):
        for reply in (
            await gateways.post(node, "/Patient", wrong | {"gender": name}),
            await gateways.post(node, "/Patient", wrong | {"gendre": name}),
            await gateways.post(node, "", scenario.consenting.bundle | {"type": name}),
            await gateways.get(node, f"/Patient?colour={name}"),
            await gateways.get(node, f"/Patient?{name}={name}"),
            await gateways.post(node, "/Patient", wrong | {name: name}),
            await gateways.post(node, f"/{name}", wrong),
            await gateways.get(node, f"/Patient/{name}"),
            await gateways.get(node, f"/{name}/{name}"),
            await gateways.get(node, f"/Patient?birthdate={name}"),
        ):
            assert 400 <= reply.status < 500
    assert len(gateways.errors) >= 12
    for reply in gateways.errors:
        assert [string for string in strings if string in reply.body] == [], reply.body
    for node in NODES:
        async with network.api(node) as api:
            metrics = (await api._transport.call(Request("GET", "/metrics"))).body
        assert b"medlock_" in metrics
        assert [string for string in strings if string in metrics] == []
    network.down()
    for node in NODES:
        assert not find_in_files(network.path / node, strings), node


def concept(system: str, code: str) -> dict[str, Any]:
    return {"coding": [{"system": f"{TERMINOLOGY}/CodeSystem/{system}", "code": code}]}


def coded(value: dict[str, Any]) -> str:
    return f"{value['coding'][0]['system']}|{value['coding'][0]['code']}"


SAMPLED: dict[str, Callable[[Any], list[str]]] = {
    "Patient": lambda each: [
        f"identifier={each['identifier'][0]['system']}|{each['identifier'][0]['value']}",
        f"family={each['name'][0]['family']}&birthdate={each['birthDate']}",
        f"gender={each['gender']}&address-city={each['address'][0]['city']}",
    ],
    "Encounter": lambda each: [
        f"class={each['class']['code']}&status={each['status']}",
        f"date=ge{each['period']['start'][:10]}&type={coded(each['type'][0])}",
    ],
    "Condition": lambda each: [
        f"code={coded(each['code'])}&clinical-status={coded(each['clinicalStatus'])}",
        f"onset-date={each['onsetDateTime'][:10]}",
    ],
    "Observation": lambda each: [
        f"code={coded(each['code'])}&date={each['effectiveDateTime'][:10]}",
        f"category={coded(each['category'][0])}&status={each['status']}",
    ],
    "Procedure": lambda each: [f"code={coded(each['code'])}&status={each['status']}"],
    "Immunization": lambda each: [
        f"vaccine-code={coded(each['vaccineCode'])}&date={each['occurrenceDateTime'][:10]}"
    ],
    "MedicationRequest": lambda each: [
        f"intent={each['intent']}&authoredon={each['authoredOn'][:10]}&status={each['status']}"
    ],
    "DiagnosticReport": lambda each: [
        f"code={coded(each['code'])}&date={each['effectiveDateTime'][:10]}"
    ],
    "CarePlan": lambda each: [f"category={coded(each['category'][0])}&status={each['status']}"],
    "Claim": lambda each: [f"use={each['use']}&created=ge{each['created'][:10]}"],
    "ExplanationOfBenefit": lambda each: [f"created=ge{each['created'][:10]}"],
}
"""For each resource type, a function that returns searches that must find a given resource."""


async def sealed_about(gateways: Gateways, pseudonym: bytes) -> set[bytes]:
    """Returns every 16-byte substring of a patient's ciphertexts and seals, excluding the headers
    and recipient names that other patients' data shares."""
    chunks: list[bytes] = []
    async with gateways.network.api(B) as api:
        async for each in api.items(endpoints.RECORDS, pseudonym):
            assert each.entry.content is not None
            chunks.append((await api.attachment(each.entry.content.ciphertext))[HEADER_BYTES_MAX:])
        sealed = [each.entry.seals async for each in api.items(endpoints.CATEGORIES, pseudonym)]
        sealed += [each.entry.sealed async for each in api.items(endpoints.KEY_GRANTS, pseudonym)]
        assert len(sealed) > 1
        for digest in sealed:
            seals = SEALS.decode(await api.attachment(digest)).seals
            chunks += [each.sealed[SEAL_FORMAT_BYTES_MAX:] for each in seals]
    assert all(len(each) > 2 * RUN_BYTES for each in chunks)
    return {each[at : at + RUN_BYTES] for each in chunks for at in range(len(each) - RUN_BYTES + 1)}


def aligned_blocks(directory: Path) -> set[bytes]:
    """Returns the aligned 16-byte blocks of all files. Any 31-byte substring contains one."""
    found: set[bytes] = set()
    for path in sorted(directory.rglob("*")):
        try:
            raw = path.read_bytes() if path.is_file() else b""
        except FileNotFoundError:
            continue  # LevelDB compacted the file away.
        found.update(raw[at : at + RUN_BYTES] for at in range(0, len(raw), RUN_BYTES))
    return found


async def tip_ms(network: Testnet, node: str) -> int:
    """Returns the timestamp of the latest block."""
    return int((await network.get(node, "/v1/blocks/latest"))["header"]["timestamp_ms"])


def logged_ms(access: bytes) -> int:
    """Returns the timestamp of the block in which an access was logged."""
    return int.from_bytes(access[OWNER_BYTES : OWNER_BYTES + TIME_BYTES], "big")


def replace_epoch(name: CategoryName, epoch: int) -> CategoryName:
    return CategoryName(name.owner, name.category, name.author, epoch)
