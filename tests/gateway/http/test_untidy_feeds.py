"""Stubs, twins, reused numbers and corrections from feeds never mix two people's records."""

from tests.gateway.http.feeds import CORRECTION, Feed, by, named, requesting, stub
from tests.gateway.http.harness import Harness, observation, transaction
from tests.gateway.http.patients import POLICY, ROUTES, repaired

URN = "urn:uuid:00000000-0000-4000-8000-00000000000"
SAMPLE = {"identifier": [{"system": "urn:lab", "value": "eK3x"}]}
BY_SAMPLE = "identifier=urn:lab|eK3x"


async def test_condition_never_matches_another_patients_resource(harness: Harness) -> None:
    feed = Feed(harness)
    anna, bob = await feed.create(named("1", "Anna Ames")), await feed.create(named("2", "Bo Cole"))
    await feed.create(observation(anna, **SAMPLE))
    specimen = {"resourceType": "Specimen", **SAMPLE}
    await feed.create(specimen | {"subject": {"reference": anna}})

    by_number = {"subject": {"identifier": stub("2")["identifier"][0]}}
    for result in (observation(bob), observation(by("2")), observation() | by_number):
        await feed.refused("POST", "Observation", result | SAMPLE, **{"If-None-Exist": BY_SAMPLE})
    for patient in (stub("2"), stub("3")):
        bundle = transaction(patient, observation(**SAMPLE))
        await feed.refused("POST", "", requesting(bundle, 1, ifNoneExist=BY_SAMPLE))
    # The Specimen names no patient, but the rest of the bundle does.
    for other in (observation(bob, specimen={"reference": f"{URN}0"}), stub("2")):
        for request in (
            {"ifNoneExist": BY_SAMPLE},
            {"method": "PUT", "url": f"Specimen?{BY_SAMPLE}"},
        ):
            await feed.refused("POST", "", requesting(transaction(specimen, other), 0, **request))
    searching = {"specimen": {"reference": f"Specimen?{BY_SAMPLE}"}}
    await feed.refused("POST", "", transaction(observation(bob, **searching)))
    assert (await feed.send("GET", f"Observation?patient={bob}")).resources == []

    again = transaction(stub("1"), observation(**SAMPLE, **searching))
    assert (await feed.send("POST", "", requesting(again, 1, ifNoneExist=BY_SAMPLE))).status == 200
    assert len((await feed.send("GET", f"Observation?patient={anna}")).resources) == 1


async def test_repeated_request_finds_the_results_of_a_patient_without_a_number(
    harness: Harness,
) -> None:
    bundle = transaction({"resourceType": "Patient"}, observation(**SAMPLE))
    requesting(bundle, 1, ifNoneExist=BY_SAMPLE)
    for _ in range(2):
        reply = await Feed(harness).send("POST", "", bundle, **{"Idempotency-Key": "k" * 32})
        assert reply.status == 200, reply.body


async def test_write_that_says_less_never_removes_a_detail(harness: Harness) -> None:
    feed = Feed(harness)
    full = named("1", "Anna Maria Ames") | stub("1", "4") | {"address": [{"city": "Ulm"}]}
    anna = await feed.create(full)
    vague = [
        stub("1"),
        full | {"birthDate": "1990"},
        full | {"gender": "unknown"},
        full | {"name": [{"family": "Ames", "given": ["A."]}]},
        full | {"name": [{"given": ["Anna", "Maria"]}]},
    ]
    shorter = [full | stub("1"), full | {"name": named("1", "Anna Ames")["name"]}]
    for less in (*vague, *shorter, named("1", "Anna Maria Ames") | stub("1", "4")):
        kept = await feed.send("POST", "Patient", less)
        assert (kept.status, f"Patient/{kept.document['id']}") == (200, anna)
    for less in (*vague, full | {"identifier": [POLICY]}):
        await feed.refused("PUT", by("1"), less)
    assert await feed.refused("PATCH", anna, {"birthDate": None}) == ["birthDate"]
    await feed.refused("PUT", by("1"), stub("1"), **{"If-Match": 'W/"1"'})
    assert await feed.refused("POST", "Patient", named("1", "Berta Ames")) == ["name.given"]
    assert await feed.version(anna) == "1"
    assert (await feed.send("POST", "Patient", full | {"address": [{"city": "Rom"}]})).status == 200
    assert await feed.version(anna) == "2"


async def test_stub_does_not_let_a_stranger_in(harness: Harness) -> None:
    feed = Feed(harness)
    twins = [named("9", "Anna Ames"), named("9", "Berta Ames")]
    await feed.refused("POST", "", transaction(stub("9"), *twins))
    nameless = await feed.create(stub("9"))
    await feed.refused("POST", "", transaction(stub("9"), *twins))
    both = requesting(transaction(*twins), 0, method="PUT", url=by("9"))
    await feed.refused("POST", "", requesting(both, 1, ifNoneExist=by("9").partition("?")[2]))

    anna = await feed.create(named("1", "Anna Ames"))
    pair = {"patient": nameless[8:40], "into": anna[8:40]}
    assert (await repaired(harness, "merge", pair)).status == 200
    await feed.refused("POST", "Patient", twins[1])
    await feed.refused("PUT", by("9"), twins[1])
    assert (await feed.send("POST", "Patient", stub("9"))).status == 200, "Anna has a name"

    # A number that two different people have identifies neither.
    await feed.create(named("2", "Bo Cole"))
    assert (await feed.send("PUT", by("1"), twins[0] | stub("1", "2"))).status == 200
    await feed.refused("POST", "", transaction(stub("2"), observation()))


async def test_identifiers_that_differ_in_case_are_different(harness: Harness) -> None:
    feed = Feed(harness)
    email = {"telecom": [{"system": "email", "value": "Anna@Example.org"}]}
    anna = await feed.create(named("aB", "Anna Ames") | email)
    assert (await feed.send("PUT", by("ab"), named("ab", "Bo Cole"))).status == 201
    kind = {"coding": [{"system": "urn:kind", "code": "FILL"}]}
    for value in ("eK3x", "ek3x"):
        identifier = {"system": "urn:lab", "value": value, "type": kind}
        result = observation(anna, identifier=[identifier], specimen={"identifier": identifier})
        url = f"Observation?identifier=urn:lab|{value}"
        assert (await feed.send("PUT", url, result)).status == 201
        assert (
            await feed.send("PUT", f"Observation/{value}", observation(anna, id=value))
        ).status == 201
    for query in (
        "identifier={}",
        "identifier:of-type=urn:kind|fill|{}",
        "specimen:identifier=urn:lab|{}",
        "_id={}",
    ):
        replies = [
            await feed.send("GET", f"Observation?{query.format(each)}")
            for each in ("eK3x", "ek3x", "EK3X")
        ]
        assert [len(each.resources) for each in replies] == [1, 1, 0], query
        assert replies[0].resources != replies[1].resources
    assert len((await feed.send("GET", "Patient?email=anna@example.ORG")).resources) == 1


async def test_name_is_found_by_any_of_its_words(harness: Harness) -> None:
    feed = Feed(harness)
    names = [
        {"family": "Carreño Quiñones", "given": ["Anne-Łucja"]},
        {"family": "O’Neil"},
        {"family": "van der Sørensen"},
    ]
    await feed.create({"resourceType": "Patient", "name": names})
    found = ("family=Quinones", "family=O'Neil", "family=oneil", "name=der Sorensen", "given=lucja")
    for query in (*found, "family:exact=O’Neil", "family=nones", "family:exact=Quiñones"):
        expected = query in found or "’" in query
        assert len((await feed.send("GET", f"Patient?{query}")).resources) == expected, query


async def test_declared_correction_changes_details_and_is_listed(harness: Harness) -> None:
    feed = Feed(harness)
    path = await feed.create(named("1", "Alpha Trauma", "1900-01-01"))
    anna = named("1", "Anna Ames")
    bundle = requesting(transaction(anna | {"gender": "other"}), 0, method="PUT", url=by("1"))
    writes = [
        ("PUT", by("1"), anna),
        ("PUT", path, named("1", "Anna Brook") | {"id": path[8:]}),
        ("PATCH", by("1"), {"birthDate": "1991-01-01"}),
        ("PATCH", path, {"birthDate": "1990-02-03"}),
        ("POST", "", bundle),
    ]
    for version, write in enumerate(writes, 2):
        await feed.refused(*write)
        for _ in range(2):
            assert (await feed.send(*write, **CORRECTION)).status == 200
            assert await feed.version(path) == str(version)
    listed = await feed.send("GET", f"{harness.a.runner.url}{ROUTES}/duplicates")
    assert [
        (each["patient"], each["version"], each["elements"])
        for each in listed.document["corrections"]
    ] == [
        (path[8:40], 6, ["gender", "name"]),
        (path[8:40], 2, ["birthDate", "name", "name.given"]),
    ]
    earlier = harness.a.gateway.known_patients.corrections(bytes.fromhex(path[8:40]))
    assert [each.version for each in earlier] == [6, 5, 4, 3, 2]


async def test_correction_cannot_turn_one_known_patient_into_another(harness: Harness) -> None:
    feed = Feed(harness)
    anna = await feed.create(named("1", "Anna Ames"))
    await feed.create(named("2", "Berta Ames"))
    sexless = {key: value for key, value in named("1", "Berta Ames").items() if key != "gender"}
    for other in (
        named("1", "Berta Ames"),
        sexless,
        named("2", "Anna Cole"),
        named("1", "Anna Cole") | stub("1", "2"),
        named("1", "Otto Stranger", "1931-01-01", "male"),
        stub("1"),
    ):
        await feed.refused("PUT", anna, other | {"id": anna[8:]}, **CORRECTION)
    married = named("1", "Anna Cole")
    await feed.refused("POST", "Patient", married, **CORRECTION)
    await feed.refused("PUT", "Patient?given=Anna", married, **CORRECTION)
    await feed.refused("PATCH", "Patient?given=Anna", {"gender": "male"}, **CORRECTION)
    # The other patient is registered by the same transaction.
    bundle = transaction(married, married | stub("3"))
    await feed.refused("POST", "", requesting(bundle, 0, method="PUT", url=by("1")), **CORRECTION)
    unclear = await feed.send("PUT", by("1"), married, **{"Medlock-Correction": "no"})
    assert unclear.status == 400
    assert await feed.version(anna) == "1"


async def test_correction_in_steps_cannot_reach_another_known_patient(harness: Harness) -> None:
    feed = Feed(harness)
    anna = await feed.create(named("1", "Anna Ames"))
    berta = named("2", "Berta Cole")
    await feed.create(berta)
    copy = berta | stub("1")
    # Adding a name and then dropping the first one changes no detail in either step.
    both = copy | {"name": [*named("1", "Anna Ames")["name"], *copy["name"]]}
    assert (await feed.send("PUT", by("1"), both)).status == 200
    for headers in ({}, CORRECTION):
        await feed.refused("PUT", by("1"), copy, **headers)
    # Without a birth date, the Patient resembles nobody until the date is added again.
    undated = copy | {"birthDate": "1990"}
    assert (await feed.send("PUT", by("1"), undated, **CORRECTION)).status == 200
    for headers in ({}, CORRECTION):
        await feed.refused("PUT", by("1"), copy, **headers)
        await feed.refused("PUT", by("1"), undated | stub("1", "2"), **headers)
    await feed.refused("POST", "Patient", copy)
    assert await feed.version(anna) == "3"
    assert (await feed.send("PUT", by("1"), copy | {"birthDate": "1990-05-05"})).status == 200


async def test_condition_never_overrules_a_patient_number(harness: Harness) -> None:
    feed = Feed(harness)
    await feed.create({"resourceType": "Patient", "identifier": [POLICY]})
    await feed.create(named("2", "Bo Cole"))
    bo = stub("2") | {"identifier": [*stub("2")["identifier"], POLICY]}
    policy = f"identifier={POLICY['system']}|{POLICY['value']}"
    for request in ({"ifNoneExist": policy}, {"method": "PUT", "url": f"Patient?{policy}"}):
        await feed.refused("POST", "", requesting(transaction(bo, observation()), 0, **request))


async def test_conditional_patch_or_delete_stays_with_its_patient(harness: Harness) -> None:
    feed = Feed(harness)
    result = await feed.create(observation(await feed.create(named("1", "Anna Ames")), **SAMPLE))
    parts = [
        {"name": "type", "valueCode": "replace"},
        {"name": "path", "valueString": "Observation.status"},
        {"name": "value", "valueCode": "cancelled"},
    ]
    patch = {"resourceType": "Parameters", "parameter": [{"name": "operation", "part": parts}]}
    for method, body in (("PATCH", {"resource": patch}), ("DELETE", {})):
        entry = {"request": {"method": method, "url": f"Observation?{BY_SAMPLE}"}, **body}
        wrong, right = transaction(stub("2")), transaction(stub("1"))
        wrong["entry"].append(entry)
        right["entry"].append(entry)
        await feed.refused("POST", "", wrong)
        assert (await feed.send("POST", "", right)).status == 200
    assert (await feed.send("GET", result)).status == 410


async def test_repeated_transaction_neither_loses_nor_doubles_a_result(harness: Harness) -> None:
    feed = Feed(harness)
    anna = await feed.create(named("1", "Anna Ames"))
    twice = transaction(*[observation(anna, **SAMPLE)] * 2)
    requesting(twice, 0, ifNoneExist=BY_SAMPLE)
    requesting(twice, 1, ifNoneExist=BY_SAMPLE.replace("|", "%7C"))
    assert (await feed.send("POST", "", twice)).status == 400
    replacing = requesting(transaction(observation(anna, **SAMPLE)), 0, ifNoneExist=BY_SAMPLE)
    replacing["entry"].append({"request": {"method": "DELETE", "url": f"Observation?{BY_SAMPLE}"}})
    assert [(await feed.send("POST", "", replacing)).status for _ in range(2)] == [200, 400]
    assert len((await feed.send("GET", f"Observation?patient={anna}")).resources) == 1


async def test_create_may_change_the_type_of_a_choice_element(harness: Harness) -> None:
    feed, anna = Feed(harness), named("1", "Anna Ames")
    path = await feed.create(anna | {"deceasedBoolean": False})
    await feed.send("POST", "Patient", anna | {"deceasedDateTime": "2020-01-01"})
    assert await feed.version(path) == "2"


async def test_condition_may_name_an_entry_by_its_bare_id(harness: Harness) -> None:
    feed = Feed(harness)
    bundle = transaction(stub("1") | {"id": "p1"}, observation("Patient/p1", **SAMPLE))
    for parameter in ("patient", "patient", "subject:Patient", "subject"):
        requesting(bundle, 1, ifNoneExist=f"{parameter}=p1&{BY_SAMPLE}")
        assert (await feed.send("POST", "", bundle)).status == 200
    assert len((await feed.send("GET", f"Observation?{BY_SAMPLE}")).resources) == 1


async def test_conditional_create_names_a_patient_known_only_by_number(harness: Harness) -> None:
    feed, condition = Feed(harness), {"If-None-Exist": by("1").removeprefix("Patient?")}
    anna = await feed.create(stub("1"))
    for more in ({}, {}, {"address": [{"city": "Ulm"}]}):
        reply = await feed.send("POST", "Patient", named("1", "Anna Ames") | more, **condition)
        assert (reply.status, await feed.version(anna)) == (200, "2")
    await feed.refused("POST", "Patient", named("1", "Bo Cole", "1931-01-01"), **condition)


async def test_a_retired_number_leads_to_its_patient_until_it_is_reassigned(
    harness: Harness,
) -> None:
    feed, renumbered = Feed(harness), named("2", "Anna Ames") | stub("2", "1")
    anna = await feed.create(named("1", "Anna Ames"))
    renumbered["identifier"][1]["use"] = "old"
    assert (await feed.send("PUT", anna, renumbered | {"id": anna[8:]})).status == 200
    for late in (stub("1"), named("1", "Anna Ames")):
        assert (await feed.send("POST", "", transaction(late, observation()))).status == 200
    await feed.create(named("1", "Bo Cole", "1931-01-01"))
    assert (await feed.send("POST", "", transaction(stub("1"), observation()))).status == 200
    assert len((await feed.send("GET", f"Observation?patient={anna}")).resources) == 2
    assert await feed.version(anna) == "2"
