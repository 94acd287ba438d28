"""A patient's question about a care plan is withheld from a clinician whom they have blocked."""

import pytest

from client.builder import Provision
from ledger.ids import organization_owner
from ledger.schema.care import CarePlanRespond

BLOCKS = {
    "the clinician": ("clinician", Provision("deny"), 404),
    "the clinician, for treatment": ("clinician", Provision("deny", ("TREAT",)), 404),
    "the clinician, for one part": ("clinician", Provision("deny", (), (b"c" * 16,)), 404),
    "the clinician, for research": ("clinician", Provision("deny", ("HRESCH",)), 200),
    "the hospital, which has a duty to treat": ("hospital", Provision("deny"), 200),
}


@pytest.mark.parametrize("name", BLOCKS)
async def test_a_block_withholds_the_question_even_during_an_emergency(harness, name):
    blocked, provision, status = BLOCKS[name]
    pseudonym, liz = await harness.liz()
    clinician = harness.a.staff["clinician"]
    readers = [harness.a.gateway.chain.recipient]
    builder = harness.builder(clinician)
    builder.open_emergency(pseudonym, builder.note("Unconscious", pseudonym, readers))
    await harness.finish(builder)
    builder = harness.builder(clinician)
    plan = builder.propose_plan(pseudonym, bytes(32))
    await harness.finish(builder)

    builder = harness.builder(liz)
    question = builder.note("How often?", pseudonym, readers)
    builder.add(CarePlanRespond(plan, 1, "ask", question))
    grantees = {"clinician": clinician.principal, "hospital": organization_owner("hospital-a")}
    builder.grant_consent(pseudonym, grantees[blocked], provision)
    await harness.finish(builder)

    path = f"/v1/patients/{pseudonym.hex()}/notes/{question.hex()}"
    assert (await harness.a.get(harness.a.runner.url + path)).status == status
