"""A use stays on a recall's list, whatever happens to the drug or device that it refers to."""

import itertools
from dataclasses import replace
from typing import Any

import pytest

from gateway.index.search.tables import SCHEMA
from ledger.ids import new_case_id, owner_of
from ledger.schema.care import ErasureApprove, ErasureRequest
from ledger.schema.quality import RecallAcknowledge
from ledger.schema.record import RecordRetract
from tests.gateway.epcis.http.market import PRODUCT, Market
from tests.gateway.epcis.http.recorded_goods import (
    DRUG,
    FIRST,
    MIXTURE,
    NO_LOT,
    PUBLIC,
    SUBJECT,
    alert_kinds,
    coded,
    given,
    listed,
    share,
    update,
    use,
    write,
)
from tests.gateway.http.harness import Harness, patient, transaction
from tests.gateway.http.helpers import erase

LOT, ERASED = "KEPT7731", "goods_erased"
BATCH = DRUG | {"batch": {"lotNumber": LOT}}
STENT = {"resourceType": "Device", "type": coded(PRODUCT), "lotNumber": LOT}
KINDS = ("Medication", "Device", "ingredient")
OWNERS = ("shared", "same", "another")


async def post(market: Market, *resources: Any) -> list[str]:
    reply = await market.harness.b.post("", transaction(*resources))
    assert reply.status == 200, reply.body
    return [it["response"]["location"].partition("/_history")[0] for it in reply.document["entry"]]


def record_of(path: str) -> bytes:
    return bytes.fromhex(path.partition("/")[2])


def uses_of(kind: str, path: str) -> list[Any]:
    link = {"reference": path}
    if kind == "Device":
        return [use("Procedure", focalDevice=[{"manipulated": link}])]
    if kind == "Medication":
        return [given(link)]
    return [MIXTURE | {"ingredient": [{"itemReference": link}]}, given(FIRST)]


async def used(market: Market, kind: str, owner: str) -> str:
    """Writes a use for the patient `kind-owner`, and returns the path of its drug or device."""
    goods, family = STENT if kind == "Device" else BATCH, f"{kind}-{owner}"
    if owner == "shared":
        (path,) = await post(market, goods | PUBLIC)
    else:
        order = use("ServiceRequest", intent="plan", supportingInfo=[FIRST])
        holder, path, _ = await post(market, patient(f"{kind}-{owner}-holder"), goods, order)
    uses = uses_of(kind, path)
    if owner != "same":
        await write(market, family, *uses)
        return path
    link = {"reference": holder}
    if kind == "ingredient":
        uses[1]["medicationReference"] = SUBJECT
    await post(market, *uses[:-1], uses[-1] | {"subject": link})
    return path


async def cautions(market: Market, recall: str) -> dict[str, list[str]]:
    """Returns the cautions of each patient's dose or procedure."""
    found, unread = await listed(market, recall)
    assert unread == 0
    return {
        family.replace("same-holder", "same"): record["cautions"]
        for family, records in found.items()
        for record in records
        if record["reference"].startswith(("MedicationAdministration/", "Procedure/"))
    }


async def recalled(market: Market, lot: str = LOT) -> str:
    return await market.recall(f"01/{PRODUCT}/10/{lot}")


async def rebuild(market: Market) -> None:
    """Builds the index from the chain alone."""
    gateway = market.harness.b.gateway
    with gateway.vault.database.writing() as rows:
        for table in SCHEMA.tables:
            rows.run(f"DELETE FROM {table}")
    await gateway.rebuild.reindex()


async def change(market: Market, path: str) -> None:
    lot = {"lotNumber": "Z9"}
    await update(market, path, **(lot if path.startswith("Device") else {"batch": lot}))


async def delete(market: Market, path: str) -> None:
    # The FHIR API refuses only if the caller can read a use.
    await market.harness.submit(
        market.harness.b.staff["service"], RecordRetract(record_of(path), 2)
    )


async def erase_goods(market: Market, path: str, owner: str) -> None:
    harness, record = market.harness, record_of(path)
    if owner == "shared":
        auditor = harness.b.staff["auditor"]
        case = new_case_id(owner_of(record), record[-16:], auditor.principal)
        await harness.submit(auditor, ErasureRequest(case, None, (record,)))
        await harness.submit(harness.b.staff["administrator"], ErasureApprove(case))
    else:
        swapped = replace(harness, a=harness.b, b=harness.a)
        await erase(swapped, owner_of(record), record if owner == "same" else None)


@pytest.mark.parametrize("fate", ["changed", "deleted", "erased", "changed and erased"])
async def test_a_use_stays_listed(market: Market, fate: str) -> None:
    await market.register(PRODUCT)
    recall, other = await recalled(market), await recalled(market, "OTHER1")
    paths = {case: await used(market, *case) for case in itertools.product(KINDS, OWNERS)}
    families = ["-".join(case) for case in paths]
    assert await cautions(market, recall) == {family: [] for family in families}
    for (_, owner), path in paths.items():
        if "changed" in fate:
            await change(market, path)
        if fate == "deleted":
            await delete(market, path)
        if "erased" in fate:
            await erase_goods(market, path, owner)
    await market.harness.settled()
    expected = {family: [ERASED if "erased" in fate else NO_LOT] for family in families}
    for _ in range(2):
        assert await cautions(market, recall) == expected
        assert await cautions(market, other) == (expected if "erased" in fate else {})
        assert LOT not in str(await listed(market, recall))
        if "erased" in fate:
            index = market.harness.b.gateway.record_index
            assert [former.entry for former in index.former_goods()] == [None] * len(paths)
            assert not list(index.with_goods([("recalled$gtin", PRODUCT)]))
        await rebuild(market)


async def test_a_use_has_no_copy_of_another_patients_lot(market: Market) -> None:
    await used(market, "Medication", "another")
    reply = await market.harness.b.get("/MedicationAdministration", who="service")
    subject = reply.document["entry"][0]["resource"]["subject"]["reference"]
    chart = await market.harness.b.get(f"/{subject}/$everything")
    assert (chart.status, b"shared-medication" in chart.body) == (200, False)


async def test_an_erased_drug_alerts_only_until_an_acknowledgment(market: Market) -> None:
    await market.register(PRODUCT)
    recall, harness = await recalled(market, "OTHER1"), market.harness
    await erase_goods(market, await used(market, "Medication", "another"), "another")
    await harness.settled()
    assert await alert_kinds(market) == ["recall.dispensed"]
    harness.clock.now_s += 1
    answer = RecallAcknowledge(bytes.fromhex(recall), (), (), 1, 1)
    await harness.submit(harness.b.staff["service"], answer)
    await rebuild(market)
    assert await alert_kinds(market) == []
    assert await cautions(market, recall) == {"Medication-another": [ERASED]}


async def test_a_mixture_keeps_an_ingredient_that_it_no_longer_names(market: Market) -> None:
    await market.register(PRODUCT)
    recall, drug = await recalled(market), await share(market, BATCH)
    mixture = await share(market, uses_of("ingredient", drug)[0])
    await write(market, "Before", given({"reference": mixture}))
    await update(market, mixture, ingredient=[{"itemCodeableConcept": {"text": "Saline"}}])
    await write(market, "After", given({"reference": mixture}))
    assert await cautions(market, recall) == {"Before": [NO_LOT]}
    await erase_goods(market, drug, "shared")
    await market.harness.settled()
    assert await cautions(market, recall) == {"Before": [ERASED]}


async def test_an_implant_stays_listed_unless_it_was_an_error(market: Market) -> None:
    await market.register(PRODUCT)
    recall = await recalled(market)
    _, path = await post(market, patient("Ames"), STENT | {"patient": SUBJECT})
    await update(market, path, status="active")
    await market.harness.settled()
    assert market.harness.b.gateway.record_index.former_goods() == []
    await change(market, path)
    ((record,),) = (await listed(market, recall))[0].values()
    assert (record["reference"], record["cautions"]) == (path, [NO_LOT])
    await update(market, path, status="entered-in-error")
    assert await listed(market, recall) == ({}, 0)


@pytest.mark.parametrize("is_same_patient", [False, True])
async def test_a_drug_in_another_hospitals_chart_is_unknown(
    harness: Harness, is_same_patient: bool
) -> None:
    reply = await harness.a.post("", transaction(patient("Ames"), BATCH, given(FIRST)))
    path = reply.document["entry"][1]["response"]["location"].partition("/_history")[0]
    await harness.settled()
    assert harness.a.gateway.record_index.former_goods() == []
    dose = given({"reference": path})
    bundle = transaction(patient("Bell"), dose)
    if is_same_patient:
        subject = {"reference": f"Patient/{owner_of(record_of(path)).hex()}"}
        bundle = transaction(dose | {"subject": subject})
    reply = await harness.b.post("", bundle)
    assert reply.status == 200, reply.body
    assert harness.b.gateway.record_index.former_goods() == [(record_of(path), 0, None)]


async def test_a_damaged_use_does_not_stop_an_erasure(market: Market) -> None:
    path = await used(market, "Medication", "another")
    gateway = market.harness.b.gateway
    with gateway.vault.database.writing() as rows:
        doses = "SELECT id FROM resource WHERE type = 'MedicationAdministration'"
        rows.run(f"UPDATE entries SET entry = ? WHERE id IN ({doses})", (b"damaged",))
    await erase_goods(market, path, "another")
    await market.harness.settled()
    assert gateway.record_index.known([record_of(path)]) == {}
    assert (record_of(path), 0, None) in gateway.record_index.former_goods()
