"""A list of a patient's records is complete or says that it is not, and costs what it finds."""

from collections.abc import Iterator
from itertools import product
from typing import Any
from unittest.mock import create_autospec

import pytest

from client.builder import Provision
from gateway.fhir.search.parameters import parameters_of
from gateway.index.search import search
from gateway.records.permissions import Permissions
from gateway.repository import everything
from ledger.ids import new_case_id
from ledger.schema.care import ErasureApprove, ErasureRequest
from ledger.schema.person import PatientMerge, PatientSeparate
from ledger.schema.record import RECORD
from ledger.state import decoded
from tests.gateway.fhir.http.subjects import about, owner, to, write
from tests.gateway.http.harness import Harness, Hospital, Reply, hide, observation, patient

NUMBER = "urn:hospital-a|Liz-2"
DETAILS = (f"identifier={NUMBER}", "family=Newname", "given=Anna&{0}family=Newname")
"""Search parameters that match only the surviving Patient. `{0}` is the start of the chain."""


async def change(harness: Harness, action: Any, first: str, second: str, *more: Any) -> None:
    """Merges or separates two patients, with every approval."""
    chain, staff = harness.a.gateway.chain, harness.a.staff
    builder, pseudonyms = chain.builder(), [bytes.fromhex(owner(it)) for it in (first, second)]
    case = builder.new_case(pseudonyms[0])
    builder.add(action(case, staff["clinician"].principal, pseudonyms[1], *more))
    builder.approve_change(case, staff["auditor"])
    for each in map(harness.wallet, pseudonyms):
        builder.approve_by(each.principal, each.signing_key)
    await chain.commit(builder)


async def two_patients(harness: Harness) -> tuple[str, str]:
    (old,) = await write(harness, patient("Liz"))
    (new,) = await write(
        harness, patient("Liz", "2", name=[{"family": "Newname", "given": ["Anna"]}])
    )
    for each in (old, new):
        await harness.grant(harness.wallet(bytes.fromhex(owner(each))))
    return old, new


def ways(new: str) -> Iterator[tuple[str, str]]:
    """Yields each path from the Patient `new` to an Observation with the code `{code}`, and the
    text that its response has if it reaches the Observation `{id}`."""
    links = [name for name, each in parameters_of("Observation").items() if each.compartment]
    assert {"patient", "subject"} <= set(links)
    ids = (new.removeprefix("Patient/"), owner(new))
    details = (*DETAILS, *(f"_id={each}" for each in ids))
    for link, detail in product(links, details):
        for chain in (f"{link}.", f"{link}:Patient."):
            yield f"/Observation?{chain}{detail.format(chain)}", "{id}"
        found = f"/Patient?{detail.format('')}"
        yield f"{found}&_has:Observation:{link}:code={{code}}", ids[0]
        yield f"{found}&_revinclude=Observation:{link}", "{id}"
    for link in links:
        yield f"/Observation?{link}:identifier={NUMBER}", "{id}"
        yield f"/Observation?{link}={new}&code={{code}}&_include=Observation:{link}", "Newname"
    for each in ids:
        yield f"/Patient?_id={each}&_revinclude=*", "{id}"
        yield f"?_type=Observation,Condition&patient={each}", "{id}"
        for rest in ("Observation", "*", "$everything"):
            yield f"/Patient/{each}/{rest}", "{id}"
    yield f"/Observation?encounter.patient.identifier={NUMBER}", "{id}"
    yield f"/Encounter?patient.identifier={NUMBER}&_revinclude=Observation:encounter", "{id}"


@pytest.mark.long
@pytest.mark.parametrize("who", ["clinician", "service"])
async def test_every_way_follows_a_merge_to_what_another_hospital_wrote(
    harness: Harness, who: str
) -> None:
    old, new = await two_patients(harness)
    for wallet in (harness.wallet(bytes.fromhex(owner(each))) for each in (old, new)):
        builder = harness.builder(wallet)
        builder.grant_consent(wallet.principal, harness.a.gateway.chain.owner, Provision())
        await harness.finish(builder)
    await change(harness, PatientMerge, old, new)
    visit = (await harness.b.post("/Encounter", about("Encounter", to(owner_of(old))))).document
    wrong = []
    for number, (path, expected) in enumerate(ways(new)):
        # Each way gets a record that hospital A has never opened.
        code, encounter = {"coding": [{"code": f"c{number}"}]}, to(f"Encounter/{visit['id']}")
        written = observation(owner_of(old), code=code, encounter=encounter)
        made = await harness.b.post("/Observation", written)
        assert made.status == 201, made.body
        harness.clock.now_s += 0.01  # Results are sorted newest first.
        reply = await harness.a.get(path.format(code=f"c{number}"), who=who)
        # A service does not log the patients whom it searches by name, so it cannot open records.
        if who == "service" and "family" in path:
            assert is_incomplete(reply), path
            await harness.a.get(f"/{new}/$everything?_count=1", who=who)
            reply = await harness.a.get(path.format(code=f"c{number}"), who=who)
        is_found = expected.format(id=made.document["id"]) in str(reply.resources)
        if not is_found or is_incomplete(reply):
            wrong.append(path)
    assert not wrong


def owner_of(reference: str) -> str:
    return f"Patient/{owner(reference)}"


def is_incomplete(reply: Reply) -> bool:
    return b"search.incomplete" in reply.body


async def test_search_by_number_follows_a_merge_until_it_is_undone(harness: Harness) -> None:
    old, new = await two_patients(harness)
    sample = [{"system": "urn:lab", "value": "77"}]
    await write(harness, observation(old, identifier=sample))
    by_number = f"patient.identifier={NUMBER}"

    async def total() -> int:
        reply = await harness.a.get(f"/Observation?{by_number}")
        assert not is_incomplete(reply)
        return int(reply.document["total"])

    assert await total() == 0
    await change(harness, PatientMerge, old, new)
    assert await total() == 1
    condition = {"If-None-Exist": f"{by_number}&identifier=urn:lab|77"}
    again = await harness.a.post("/Observation", observation(new), headers=condition)
    assert again.status == 200, again.body
    for kind, count in (("Consent", 2), ("Provenance", 3)):
        assert (await harness.a.get(f"/{kind}?patient={new}")).document["total"] == count, kind
    await change(harness, PatientSeparate, old, new, ())
    assert await total() == 0
    assert is_incomplete(await harness.b.get(f"/Observation?{by_number}")), "B knows no numbers"
    for name in ("patient.identifier", "subject:identifier", "encounter.patient.identifier"):
        for other, is_unknown in (("urn:hospital-b|7", True), ("urn:hospital-a|Liz-1", False)):
            reply = await harness.a.get(f"/Observation?{name}={NUMBER},{other}")
            assert (reply.status, is_incomplete(reply)) == (200, is_unknown), (name, other)
    typed = "http://terminology.hl7.org/CodeSystem/v2-0203|MR|"
    for other, is_unknown in (("7", True), ("Liz-1", False)):
        path = f"/Observation?patient.identifier:of-type={typed}Liz-2,{typed}{other}"
        reply = await harness.a.get(path, who="service")
        assert (reply.status, is_incomplete(reply)) == (200, is_unknown), other


async def test_empty_parameters_are_ignored_except_in_conditions(harness: Harness) -> None:
    liz, _ = await harness.liz()
    query = f"patient={liz.hex()}&code=&date=&_count=&_sort=&_include="
    for path in (f"/Observation?{query}", f"?_type=Observation&_type=&{query}"):
        reply = await harness.a.get(path)
        assert (reply.status, len(reply.resources)) == (200, 1), reply.body
        assert "code" not in str(reply.link("self"))
    assert len((await harness.a.get(f"/Patient/{liz.hex()}/$everything?_type=")).resources) == 2
    assert (await harness.a.get("/Observation?patient=")).reason == "search.no_person"
    deletion = await harness.a.delete(f"/Observation?patient={liz.hex()}&code=")
    assert deletion.reason == "search.empty_value"
    both = await harness.a.get(f"/Patient?_id={liz.hex()}&_revinclude=*")
    assert [each["resourceType"] for each in both.resources] == ["Patient", "Observation"]


async def test_search_logs_the_whole_category_if_its_consent_is_replaced_meanwhile(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, wallet = await harness.liz()
    consent, count = await harness.grant(wallet), f"/Observation?patient={liz.hex()}&_summary=count"
    await harness.b.get(count, who="service")
    logger = harness.b.gateway.reader.access_logger

    async def replace_consent(claims: Any) -> Any:
        monkeypatch.undo()
        await harness.revoke(wallet, consent)
        await harness.grant(wallet)
        return await logger.log(claims)

    monkeypatch.setattr(logger, "log", replace_consent)
    assert (await harness.b.get(count)).document["total"] == 1
    last = harness.accesses(liz)[-1]
    assert (last.actor, last.records) == (harness.b.staff["clinician"].principal, ())
    assert last.cited != consent


async def pages(hospital: Hospital, path: str | None) -> list[list[str]]:
    found = []
    while path is not None:
        reply = await hospital.get(path)
        assert reply.status == 200, reply.body
        found.append([each["id"] for each in reply.resources])
        path = reply.link("next")
    return found


async def test_requests_examine_only_the_records_that_they_return(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    pseudonym, wallet = await harness.liz()
    liz = f"Patient/{pseudonym.hex()}"
    await harness.grant(wallet)
    (allergy, *_) = await write(
        harness, about("AllergyIntolerance", to(liz)), *[observation(liz)] * 40
    )
    planned = create_autospec(Permissions._plan_in, side_effect=Permissions._plan_in)
    monkeypatch.setattr(Permissions, "_plan_in", planned)
    search = f"/AllergyIntolerance?patient={liz}"
    for hospital in (harness.a, harness.b):
        await hospital.get(search)
        await write(harness, observation(liz))
        for path in (search, f"/{liz}", f"/{liz}/$everything?_count=2"):
            planned.reset_mock()
            assert (await hospital.get(path)).status == 200
            assert planned.call_count <= 10, path
    # A category that is emptied and filled again is still searched.
    assert (await harness.a.delete(f"/{allergy}")).status == 204
    assert (await harness.b.get(search)).document["total"] == 0
    await write(harness, about("AllergyIntolerance", to(liz)))
    assert (await harness.b.get(search)).document["total"] == 1
    # So is a record whose block has left the node's memory.
    monkeypatch.setattr(harness.b.gateway.chain, "fresh", lambda _: None)
    await write(harness, about("AllergyIntolerance", to(liz)))
    assert (await harness.b.get(search)).document["total"] == 2

    monkeypatch.setattr(everything, "EVERYTHING_RECORDS_MAX", 20)
    found = await pages(harness.b, f"/{liz}/$everything")
    assert list(map(len, found)) == [20, 20, 6]
    assert len({each for page in found for each in page}) == 46


async def test_erasing_a_merged_duplicate_leaves_the_rest_of_the_record(harness: Harness) -> None:
    old, new = await two_patients(harness)
    (allergy,) = await write(harness, about("AllergyIntolerance", to(new)))
    await change(harness, PatientMerge, old, new)
    duplicate = bytes.fromhex(owner(old))
    case = new_case_id(duplicate, bytes(16), duplicate)
    await harness.submit(harness.wallet(duplicate), ErasureRequest(case, None, ()))
    await harness.submit(harness.a.staff["administrator"], ErasureApprove(case))
    for path in (f"/AllergyIntolerance?patient={new}", f"/{new}/$everything", f"/{new}/$summary"):
        reply = await harness.a.get(path)
        assert allergy.partition("/")[2] in str(reply.resources), (path, reply.body)
    assert "link" not in (await harness.a.get(f"/{new}")).document


async def test_a_search_asks_for_all_patients_keys_at_once(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    both = await two_patients(harness)
    await write(harness, *map(observation, both))
    logger = harness.b.gateway.reader.access_logger
    log = create_autospec(logger.log, side_effect=logger.log)
    monkeypatch.setattr(logger, "log", log)
    reply = await harness.b.get(f"/Observation?patient={','.join(both)}")
    assert len(reply.resources) == 2
    (claims,) = log.call_args_list[0].args
    assert {each.patient.hex() for each in claims} == set(map(owner, both))


async def test_one_patients_unavailable_records_do_not_crowd_out_anothers(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    both = await two_patients(harness)
    path = f"/Observation?patient={','.join(both)}"
    await harness.b.get(path)
    lost, _ = await write(harness, *map(observation, both))
    chain = harness.b.gateway.chain
    entry = RECORD.get(decoded(chain.state), bytes.fromhex(lost.partition("/")[2]))
    assert entry is not None
    assert entry.content is not None
    hide(harness, monkeypatch, entry.content.ciphertext)
    monkeypatch.setattr("gateway.records.read_decisions.WHOLE_BYTES_MAX", chain.content_size(entry))
    reply = await harness.b.get(path)
    assert is_incomplete(reply)
    assert reply.document["total"] == 1


async def test_later_pages_fetch_what_the_index_lacks(harness: Harness) -> None:
    liz, wallet = await harness.liz()
    await write(harness, *[observation(f"Patient/{liz.hex()}")] * 2)
    await harness.grant(wallet)
    first = await harness.b.get(f"/Patient/{liz.hex()}/$everything?_count=2")
    harness.b.gateway.record_index.forget(liz)  # as when the database is rebuilt
    assert list(map(len, await pages(harness.b, first.link("next")))) == [2]


async def test_later_pages_warn_of_an_update_that_they_skip(harness: Harness) -> None:
    liz, wallet = await harness.liz()
    await write(harness, *[observation(f"Patient/{liz.hex()}")] * 3)
    await harness.grant(wallet)

    async def rest(hospital: Hospital, reply: Reply) -> list[Reply]:
        path = reply.link("next")
        return [reply] if path is None else [reply, *await rest(hospital, await hospital.get(path))]

    for hospital in (harness.a, harness.b):
        first = await hospital.get(f"/Patient/{liz.hex()}/$everything?_count=1")
        unchanged = await rest(hospital, first)
        assert list(map(is_incomplete, unchanged)) == [False] * 5
        (last,) = unchanged[-1].resources
        harness.clock.now_s += 0.01
        amended = last | {"status": "amended"}
        assert (await harness.a.put(f"/Observation/{last['id']}", amended)).status == 200
        assert list(map(is_incomplete, await rest(hospital, unchanged[1]))) == [False, True, True]


async def test_later_pages_of_a_search_warn_of_a_match_that_they_skip(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    (liz,) = await write(harness, patient("Liz"))
    await write(harness, *[observation(liz)] * 4)
    orders = ("", "&_sort=_lastUpdated", "&_sort=date", "&_sort=code", "&_total=none")

    async def first_pages() -> list[Reply]:
        harness.clock.now_s += 0.01
        return [await harness.a.get(f"/Observation?patient={liz}&_count=2{it}") for it in orders]

    async def warned(firsts: list[Reply]) -> set[bool]:
        return {is_incomplete(await harness.a.get(str(each.link("next")))) for each in firsts}

    firsts = await first_pages()
    await write(harness, observation(liz))
    assert await warned(firsts) == {False}, "a new resource was no match when the search began"
    for counted_max in (search.TOTAL_MAX, 2):
        monkeypatch.setattr(search, "TOTAL_MAX", counted_max)
        firsts = await first_pages()
        assert await warned(firsts) == {False}
        last = (await harness.a.get(f"/Observation?patient={liz}")).resources[-1]
        amended = last | {"status": "amended"}
        assert (await harness.a.put(f"/Observation/{last['id']}", amended)).status == 200
        assert await warned(firsts) == {True}
    by_date = (await first_pages())[2]
    for each in by_date.resources:
        assert (await harness.a.delete(f"/Observation/{each['id']}")).status == 204
    assert await warned([by_date]) == {True}


@pytest.mark.long
async def test_other_references_to_a_patient_follow_a_merge(harness: Harness) -> None:
    old, new = await two_patients(harness)
    wallet = harness.wallet(bytes.fromhex(owner(old)))
    builder = harness.builder(wallet)
    builder.grant_consent(wallet.principal, harness.a.gateway.chain.owner, Provision())
    await harness.finish(builder)
    await change(harness, PatientMerge, old, new)
    paths = [f"/Observation?{name}={it}" for name in ("performer", "focus") for it in (new, old)]
    paths += [
        f"/Observation?performer={owner_of(new)}",
        f"/Observation?performer:Patient.identifier={NUMBER}",
        f"/Patient?identifier={NUMBER}&_revinclude=Observation:performer",
    ]
    for path, named in product(paths, (old, owner_of(old))):
        written = observation(owner_of(old), performer=[to(named)], focus=[to(named)])
        made, reply = await harness.b.post("/Observation", written), await harness.a.get(path)
        assert made.document["id"] in str(reply.resources), (path, named)
        assert not is_incomplete(reply), path
    assert is_incomplete(await harness.a.get("/Observation?performer:Patient.identifier=x|7"))
    for name in ("patient", "consentor"):
        assert (await harness.a.get(f"/Consent?{name}={owner_of(new)}")).document["total"] == 3
    await change(harness, PatientSeparate, old, new, ())
    for path in (paths[0], *paths[4:6]):
        assert not (await harness.a.get(path)).resources, path


@pytest.mark.parametrize("limit", ["OWNERS_MAX", "NOTED_MAX"])
async def test_searches_stay_complete_when_they_fill_the_inventory(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(f"gateway.index.inventory.{limit}", 1)
    patients = await write(harness, *map(patient, ("Ames", "Bell", "Cole", "Dunn")))
    for total in (1, 2):
        for each in patients:
            await write(harness, observation(each))
            assert (await harness.a.get(f"/Observation?patient={each}")).document["total"] == total
    # The limit applies before the latest patient is added.
    assert len(harness.a.gateway.record_index.inventory._owners) == 2
