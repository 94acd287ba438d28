"""References within a bundle are rewritten to the new ids, and nothing else changes."""

import pytest

from chain.exact_json import Value, canonical
from gateway.fhir.bundles import read_bundle
from gateway.fhir.meta import without_server_elements
from gateway.fhir.ownership import KnownPatient, NewPatient, OwnOrganization
from gateway.fhir.planning import (
    lookups,
)
from gateway.fhir.references import references
from tests.gateway.fhir.model.bundle_harness import (
    BASE,
    KNOWN,
    OBSERVATION,
    PATIENT,
    bundle,
    caught_problem,
    document,
    faults,
    patient,
    planned,
    post,
    weight,
)
from tests.support.cpu_time import cpu_s, verification_s

# The real bundles.


def test_rewrites_every_sample_reference_and_nothing_else(
    sample_bundles: dict[str, dict[str, Value]],
) -> None:
    for value in sample_bundles.values():
        request = read_bundle(value)
        assert lookups(request.entries) == {}
        made = planned(request)
        assert made.external == ()
        assert [step.entry.index for step in made.steps] == list(range(len(request.entries)))
        names = {step.entry.full_url: f"{step.type}/{step.id}" for step in made.steps}
        for step in made.steps:
            assert step.resource is not None
            assert step.entry.resource is not None
            for _, reference in references(step.resource):
                assert reference.startswith("#") or reference in names.values()
            expected = canonical(without_server_elements(step.entry.resource))
            for full_url, name in names.items():
                expected = expected.replace(
                    f'"reference":"{full_url}"'.encode(), f'"reference":"{name}"'.encode()
                )
            assert canonical(step.resource) == expected


def test_samples_belong_to_their_patient_or_the_hospital(
    sample_bundles: dict[str, dict[str, Value]],
) -> None:
    for name, value in sample_bundles.items():
        owners = {step.owner for step in planned(read_bundle(value)).steps}
        assert owners == ({OwnOrganization()} if name.endswith("Information") else {NewPatient(0)})


def test_planning_a_sample_bundle_is_cheap(sample_bundles: dict[str, dict[str, Value]]) -> None:
    value = sample_bundles["Clemente_Kreiger"]
    took_s = cpu_s(lambda: planned(read_bundle(value)), runs=3)
    assert took_s < 5_000 * verification_s(), "70 resources normally take a tenth of this"


# Rewriting.


def test_rewrites_references_in_every_form() -> None:
    full = "http://old.example/fhir/Patient/7"
    request = bundle(
        post(patient(id="7"), full),
        post(weight("Patient/7"), "http://old.example/fhir/Observation/8"),
        post(weight(full), OBSERVATION),
        post(weight(f"{full}/_history/3")),
        post(weight("Patient/7")),
    )
    made = planned(request)
    name = f"Patient/{made.steps[0].id}"
    for step in made.steps[1:]:
        assert step.resource is not None
        assert step.resource["subject"] == {"reference": name}
        assert step.owner == NewPatient(0)


def test_rewrites_oids_uris_extensions_contained_resources_and_narratives() -> None:
    oid = "urn:oid:1.2.3"
    request = bundle(
        post(patient(), PATIENT),
        post(
            weight(
                text={
                    "status": "generated",
                    "div": f'<div>of <a class="x" href="{PATIENT}">him</a>, {PATIENT}</div>',
                },
                extension=[
                    {"url": "http://a", "valueReference": {"reference": oid}},
                    {"url": "http://b", "valueUri": PATIENT},
                    {"url": "http://c", "valueString": PATIENT},
                ],
                contained=[
                    {"resourceType": "Specimen", "id": "s", "subject": {"reference": PATIENT}}
                ],
                specimen={"reference": "#s"},
                identifier=[{"system": "urn:ietf:rfc:3986", "value": PATIENT}],
                _issued={"extension": [{"url": "http://d", "valueReference": {"reference": oid}}]},
            ),
            OBSERVATION,
        ),
        post({"resourceType": "Organization", "name": "x"}, oid),
    )
    patient_step, step, organization = planned(request).steps
    him, it = f"Patient/{patient_step.id}", f"Organization/{organization.id}"
    assert step.resource is not None
    text = canonical(step.resource).decode()
    assert f'<a class=\\"x\\" href=\\"{him}\\">him</a>, {PATIENT}</div>' in text
    assert step.resource["extension"] == [
        {"url": "http://a", "valueReference": {"reference": it}},
        {"url": "http://b", "valueUri": him},
        {"url": "http://c", "valueString": PATIENT},
    ]
    assert step.resource["contained"] == [
        {"resourceType": "Specimen", "id": "s", "subject": {"reference": him}}
    ]
    assert step.resource["specimen"] == {"reference": "#s"}
    assert step.resource["identifier"] == [{"system": "urn:ietf:rfc:3986", "value": PATIENT}]
    assert step.resource["_issued"] == {
        "extension": [{"url": "http://d", "valueReference": {"reference": it}}]
    }


def test_does_not_modify_the_input() -> None:
    value = document(post(patient(), PATIENT), post(weight()))
    before = canonical(value)
    planned(read_bundle(value))
    assert canonical(value) == before


def test_rejects_a_urn_that_matches_no_entry() -> None:
    found = caught_problem(
        lambda: planned(bundle(post(patient(), PATIENT), post(weight(OBSERVATION))))
    )
    assert found.status == 400
    assert faults(found) == [
        ("bundle.unresolved_reference", "Bundle.entry[1].resource.subject.reference")
    ]


def test_rejects_a_urn_of_the_wrong_type() -> None:
    request = bundle(
        post(patient(), PATIENT), post({"resourceType": "Practitioner"}, OBSERVATION),
        post(weight(encounter={"reference": OBSERVATION})),
    )  # fmt: skip
    assert faults(caught_problem(lambda: planned(request))) == [
        ("fhir.wrong_target", "Bundle.entry[2].resource.encounter.reference")
    ]


def test_reports_references_to_existing_resources() -> None:
    request = bundle(
        post(weight(f"Patient/{KNOWN}", performer=[{"reference": f"{BASE}/Organization/{KNOWN}"}]))
    )
    made = planned(request)
    assert [(each.type, each.id, each.expression) for each in made.external] == [
        ("Patient", KNOWN, "Bundle.entry[0].resource.subject.reference"),
        ("Organization", KNOWN, "Bundle.entry[0].resource.performer[0].reference"),
    ]
    assert made.steps[0].resource is not None
    assert made.steps[0].resource["performer"] == [{"reference": f"Organization/{KNOWN}"}]
    assert made.steps[0].owner == KnownPatient(bytes.fromhex("ab" * 16))


def test_keeps_foreign_urls() -> None:
    elsewhere = "https://elsewhere.example/fhir/Organization/1"
    request = bundle(post(weight(f"Patient/{KNOWN}", performer=[{"reference": elsewhere}])))
    [step] = planned(request).steps
    assert step.resource is not None
    assert step.resource["performer"] == [{"reference": elsewhere}]


@pytest.mark.parametrize("piece", ["<a ", "<a href", "<a href= ", "<img src = '", "<a b='"])
def test_narrative_with_many_unclosed_links_takes_linear_time(piece: str) -> None:
    div = f"<div>a<!-- {piece * (200_000 // len(piece))} --></div>"
    request = bundle(post(patient(text={"status": "generated", "div": div})))
    assert cpu_s(lambda: planned(request)) < 10_000 * verification_s()
