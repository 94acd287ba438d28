"""FHIR reads, searches and statuses follow the end of a proxy's appointment."""

import pytest

from client.builder import Provision, ProxyScope
from client.wallets.wallet import card, new_wallet
from ledger.ids import new_case_id
from ledger.schema.care import CarePlanPropose, CarePlanRespond
from ledger.schema.consent import ProxyRevoke
from tests.gateway.http.harness import Harness
from tests.gateway.http.sample_resources import plan


@pytest.mark.parametrize("ending", ["revoked", "replaced", "expired"])
async def test_permission_and_acceptance_end_with_the_appointment(
    harness: Harness, ending: str
) -> None:
    patient, liz = await harness.liz()
    doctor, son = harness.a.staff["clinician"], new_wallet("proxy", None, harness.hospitals.random)
    made = (await harness.a.post("/CarePlan", plan(patient))).document["id"]
    api = f"{harness.a.runner.url}/v1"
    cited = (await harness.a.get(f"{api}/records/{made}/reference")).document["reference"]
    case = new_case_id(patient, bytes(16), doctor.principal)
    await harness.submit(doctor, CarePlanPropose(case, bytes.fromhex(cited)))
    scope = ProxyScope(("care", "consent"), valid_until_ms=harness.clock.now_ms + 60_000)
    builder = harness.builder(liz)
    builder.appoint_proxy(card(son), son.signing_key, scope, new=True)
    await harness.finish(builder)
    builder = harness.builder(son)
    builder.grant_consent(patient, harness.b.gateway.chain.owner, Provision())
    builder.add(CarePlanRespond(case, 1, "accept", None))
    await harness.finish(builder)

    async def check(*, holds: bool) -> None:
        found = await harness.b.get(f"/Observation?patient={patient.hex()}&_total=accurate")
        assert found.document["total"] == holds
        assert (await harness.b.get(f"/CarePlan/{made}")).status == (200 if holds else 403)
        (consent,) = (await harness.a.get(f"/Consent?patient={patient.hex()}")).resources
        assert consent["status"] == ("active" if holds else "inactive")
        assert (b'"accept"' in (await harness.a.get(f"/CarePlan/{made}")).body) == holds
        for path in (f"patients/{patient.hex()}/careplans", f"careplans/{case.hex()}/versions"):
            assert (b'"accept"' in (await harness.a.get(f"{api}/{path}")).body) == holds

    await check(holds=True)
    if ending == "expired":
        harness.clock.now_s += 61
    elif ending == "revoked":
        await harness.submit(liz, ProxyRevoke(patient, son.principal))
    else:
        builder = harness.builder(liz)
        builder.appoint_proxy(card(son), son.signing_key, scope, new=False)
        await harness.finish(builder)
    await check(holds=False)
