"""`smart-fetch`, an independent Bulk Data client, exports for research as the FHIR guide shows."""

import asyncio
import gzip
import json
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from gateway.fhir.references import references
from ledger.schema.record import RECORD
from tests.cli.member_commands import settings
from tests.cli.terminal import Terminal
from tests.gateway.http.decision_table import Person
from tests.gateway.http.exports import enroll_at_b
from tests.gateway.http.harness import Harness, observation, patient, synthea, transaction
from tests.gateway.http.helpers import save_wallets
from tests.support.waiting import TIMEOUT_S

CLIENT = Path(sys.executable).with_name("smart-fetch")
pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(
        not CLIENT.exists(), reason="smart-fetch is missing: scripts/test all installs it"
    ),
]
GROUP = "consenting/$export?_type=Practitioner,Location,Organization"
"""`--type` cannot name these types, but `smart-fetch` adds its own to those in the URL."""
SHARED = ("Practitioner", "Location", "Organization")


def register_key(harness: Harness, path: Path) -> list[str]:
    """Registers a PEM key for the service of B, and returns the options that sign in with it."""
    jwk = pytest.importorskip("jwcrypto.jwk")  # smart-fetch depends on it.
    key, client = (
        jwk.JWK.generate(kty="EC", crv="P-384"),
        harness.b.staff["study"].principal.hex(),
    )
    (path / "key.pem").write_bytes(key.export_to_pem(private_key=True, password=None))
    file = path / harness.b.member / "clients" / f"{client}.jwks.json"
    file.parent.mkdir(mode=0o700)
    file.touch(0o600)
    public = key.export_public(as_dict=True) | {"kid": key.thumbprint()}
    file.write_text(json.dumps({"keys": [public]}))
    return ["--smart-client-id", client, "--smart-key", str(path / "key.pem")]


def saved(folder: Path) -> list[Any]:
    texts = (gzip.decompress(each.read_bytes()) for each in folder.glob("*.ndjson.gz"))
    return [json.loads(line) for text in texts for line in text.splitlines()]


@pytest.mark.usefixtures("fhir")
async def test_smart_fetch_gets_exactly_the_consenting_patients_of_two_hospitals(
    harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    a, b = harness.a, harness.b
    harness.clock.follow_real_time()
    for name in ("hospitalInformation", "practitionerInformation", "Liz_Conn"):
        stored = await a.post("", synthea(f"{name}.json"), who="service")
        assert stored.status == 200, stored.body
    owners = [bytes.fromhex(stored.document["entry"][0]["response"]["location"][8:40])]
    for name in ("Treated", "Revoked"):
        reply = await a.post("", transaction(patient(name), observation()))
        owners.append(bytes.fromhex(reply.document["entry"][0]["response"]["location"][8:40]))
    liz, treated, revoked = map(harness.wallet, owners)
    for owner in owners:
        doctor = await b.post("/Practitioner", {"resourceType": "Practitioner"})
        by = [{"reference": f"Practitioner/{doctor.document['id']}"}]
        ward = await b.post("/Location", {"resourceType": "Location"})
        at = [{"reference": f"Location/{ward.document['id']}"}]
        written = observation(
            f"Patient/{owner.hex()}", code={"text": "At B"}, performer=by, focus=at
        )
        assert (await b.post("/Observation", written)).status == 201
    await harness.grant(liz, purposes=("HRESCH",))
    await harness.grant(treated)
    await harness.revoke(revoked, await harness.grant(revoked, purposes=("HRESCH",)))
    await enroll_at_b(harness, "study")

    process = await asyncio.create_subprocess_exec(
        *(CLIENT, "bulk", tmp_path / "study"),
        *("--fhir-url", b.base, "--group", GROUP, *register_key(harness, tmp_path)),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        output, _ = await asyncio.wait_for(process.communicate(), TIMEOUT_S)
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert process.returncode == 0, output.decode()

    found = saved(tmp_path / "study")
    counts = Counter(each["resourceType"] for each in found)
    sent = [each["resource"] for each in synthea("Liz_Conn.json")["entry"]]
    expected = Counter(each["resourceType"] for each in sent) + Counter(["Observation"])
    assert {"Patient", "Encounter", "Observation", "Immunization", *SHARED} <= counts.keys()
    for kind in counts.keys() - SHARED:
        assert counts[kind] == expected[kind], kind
    assert sum(each.get("code") == {"text": "At B"} for each in found) == 1
    ids = {f"{each['resourceType']}/{each['id']}" for each in found}
    used = {text for _, text in references(found) if text.partition("/")[0] in counts}
    assert used <= ids
    assert {each for each in ids if each.startswith(SHARED)} <= used
    text = json.dumps(found)
    for record, _ in RECORD.scan(harness.solo.store.state):
        assert record[:16].hex() not in text
        assert record[16:].hex() not in text
    assert b.gateway.exports.job_of(b.staff["study"].principal) is None, "the client deletes it"

    # The folder can be imported as it is, with the client's log, metadata and warnings in it.
    (tmp_path / "commands").mkdir()
    save_wallets(tmp_path / "commands", harness, [Person("service", a, a.staff["service"])])
    command = ("fhir", "import", tmp_path / "study", "--source", "b", "--as", "service", "--json")
    with settings(tmp_path / "commands", a.runner.url):
        imported = await asyncio.to_thread(Terminal(capsys).run, *command)
    assert imported.code == 0, imported.err
    assert imported.document["created"] == len(found)
    assert imported.document["skipped"] == {"OperationOutcome": 1}
