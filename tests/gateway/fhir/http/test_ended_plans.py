"""A care plan that the patient declined, or that its author replaced, is not active in FHIR."""

import pytest

from ledger.ids import new_case_id
from ledger.schema.care import CarePlanPropose, CarePlanRespond, CarePlanRevise
from tests.gateway.fhir.http.outcomes import causes
from tests.gateway.http.harness import Harness
from tests.gateway.http.sample_resources import plan
from tests.support.care_plans import HISTORIES


class Plan:
    """A stored CarePlan, on which `do` performs the steps of `HISTORIES`."""

    async def store(self, harness, status="active"):
        self.harness, self.clinician = harness, harness.a.staff["clinician"]
        self.patient, self.wallet = await harness.liz()
        made = await harness.a.post("/CarePlan", plan(self.patient) | {"status": status})
        self.path = f"/CarePlan/{made.document['id']}"
        url = f"{harness.a.runner.url}/v1/records/{made.document['id']}/reference"
        self.document = bytes.fromhex((await harness.a.get(url)).document["reference"])
        self.count = 0
        return self

    async def read(self):
        return (await self.harness.a.get(self.path)).document

    async def do(self, steps):
        for step in steps.split():
            self.count += 1
            self.harness.clock.now_s += 1
            if step == "propose":
                drawn = self.count.to_bytes(16)
                self.case = new_case_id(self.patient, drawn, self.clinician.principal)
                self.version = 1
                await self.harness.submit(self.clinician, CarePlanPropose(self.case, self.document))
            elif step in {"replace", "repeat"}:
                self.version += 1
                cited = self.document if step == "repeat" else bytes(len(self.document))
                revision = CarePlanRevise(self.case, self.version, cited)
                await self.harness.submit(self.clinician, revision)
            elif step == "relabel":
                labeled = await self.read() | {"meta": {"security": [{"code": "N"}]}}
                assert (await self.harness.a.put(self.path, labeled)).status == 200
            else:
                response = CarePlanRespond(self.case, self.version, step, None)
                await self.harness.submit(self.wallet, response)


@pytest.mark.parametrize(("steps", "ended"), HISTORIES.items())
async def test_status_follows_the_ledger(harness: Harness, steps, ended):
    stored = await Plan().store(harness)
    await stored.do(steps)
    read = await stored.read()
    assert read["status"] == ("revoked" if ended else "active")
    parts = {part["url"]: part.get("valueCode") for part in read["extension"][0]["extension"]}
    assert parts.get("ended") == ended
    search = f"/CarePlan?patient={stored.patient.hex()}"
    assert (await harness.a.get(search)).resources == [read]
    for criterion in ("status=active", "status:not=revoked"):
        found = await harness.a.get(f"{search}&{criterion}")
        assert found.resources == ([] if ended else [read])
        assert found.document["total"] == len(found.resources)
    assert (await harness.a.get(f"{search}&status=active,revoked")).resources == [read]


@pytest.mark.parametrize(
    ("who", "search", "may_be_wrong"),
    [
        ("clinician", "/CarePlan?patient={}&status=revoked", True),
        ("clinician", "/CarePlan?patient={}&status:not=active", True),
        ("clinician", "/CarePlan?patient={}&status=active&_summary=count", True),
        ("clinician", "/CarePlan?patient={}&status=active&_count=0", True),
        ("clinician", "/CarePlan?patient={}&_sort=status", True),
        ("clinician", "/Patient?_id={}&_has:CarePlan:patient:status=active", True),
        ("clinician", "?_type=Observation,CarePlan&patient={}&status=active", True),
        ("service", "/CarePlan?status=revoked", True),
        ("clinician", "/CarePlan?patient={}&status=active", False),
        ("clinician", "/CarePlan?patient={}&_summary=count", False),
        ("clinician", "/Observation?patient={}&status=final&_summary=count", False),
    ],
)
async def test_a_search_that_an_ended_plan_may_falsify_warns(
    harness: Harness, who, search, may_be_wrong
):
    stored = await Plan().store(harness)
    search = search.format(stored.patient.hex())
    await stored.do("propose accept")
    assert causes(await harness.a.get(search, who=who)) == []
    await stored.do("decline")
    assert causes(await harness.a.get(search, who=who)) == ["ended-plans"] * may_be_wrong
    assert causes(await harness.b.get(search, who=who)) == [], "B may not see the plan"


async def test_the_authors_own_end_of_a_plan_is_kept(harness: Harness):
    stored = await Plan().store(harness, "entered-in-error")
    await stored.do("propose decline")
    assert (await stored.read())["status"] == "entered-in-error"
