"""Which displays are removed, given the records that are hidden."""

import json
import re
from pathlib import Path

import pytest

from client.displays import without_displays
from gateway.fhir.definitions import type_definition
from gateway.fhir.ownership import ADMINISTRATIVE_TYPES
from gateway.fhir.supported import SUPPORTED
from tests.support.displays import WITHOUT_RECORD_ID

HIDDEN, OTHER = "ab" * 32, "cd" * 32


def shown(content):
    return without_displays(content, lambda record: record.hex() == HIDDEN)


@pytest.mark.parametrize(
    ("reference", "is_hidden"),
    [
        (f"Condition/{HIDDEN}", True),
        (f"Condition/{HIDDEN}/_history/2", True),
        (f"Condition/{HIDDEN}#part", True),
        (f"https://b.example/fhir/R4/Condition/{HIDDEN}", True),
        (f"Condition/{OTHER}", False),
        ("#contained", False),
        (7, False),
    ],
)
def test_a_display_goes_at_any_depth_with_its_translations_and_the_narrative(reference, is_hidden):
    link = {"reference": reference, "display": "HIV", "_display": {"id": "HIV"}}
    inner = {"extension": [{"valueReference": link}]}
    content = json.dumps({"contained": [inner], "text": {"div": "<div>HIV</div>"}}).encode()
    if is_hidden:
        assert b"HIV" not in shown(content)
        assert reference.encode() in shown(content)
    else:
        assert shown(content) == content


@pytest.mark.parametrize("content", [b"", b"%PDF\xff", b"[]", b'{"display": 1.10}'])
def test_other_content_stays_as_it_is(content):
    assert shown(content) == content


def is_display_kept(resource):
    """Returns whether a reader who may read no restricted record gets `resource` as it is."""
    content = json.dumps(resource).encode()
    return without_displays(content, lambda _: True) == content


@pytest.mark.parametrize(("element", "reference", "is_kept"), WITHOUT_RECORD_ID)
def test_a_reference_without_a_record_id_counts_as_restricted(element, reference, is_kept):
    resource = {element: [{"display": "HIV"} | reference]}
    assert is_display_kept(resource) == is_kept
    content = json.dumps(resource).encode()
    assert without_displays(content, lambda _: False) == content


def test_a_url_in_a_document_names_one_of_its_own_entries():
    for reference, is_kept in (({"reference": "Condition/1"}, True), ({"identifier": {}}, False)):
        entry = {"resource": {"reasonReference": [reference | {"display": "HIV"}]}}
        assert is_display_kept({"resourceType": "Bundle", "entry": [entry]}) == is_kept


def reference_elements():
    """Yields the definition of each Reference in the supported types."""
    kinds = list(SUPPORTED)
    for kind in kinds:
        for element in type_definition(kind).members:
            if element.kind == "Reference":
                yield element
            elif not element.primitive and element.kind not in (*kinds, "Resource"):
                kinds.append(element.kind)


def test_only_elements_for_people_places_and_drugs_keep_their_display():
    named = ADMINISTRATIVE_TYPES | {"Patient"}
    actors = named | {"CareTeam", "Device", "Group", "Person", "RelatedPerson"}
    elements, clinical = set(), set()
    for element in reference_elements():
        elements.add(element.name)
        if named.isdisjoint(element.targets) or not actors.issuperset(element.targets):
            clinical.add(element.name)
    clinical -= {"performer", "source", "subject"}  # Only a rare use of these names is clinical.
    link = {"identifier": {"value": "1"}, "display": "Lee"}
    kept = {name for name in elements if is_display_kept({name: link})}
    assert kept == elements - clinical

    script = (Path(__file__).parents[2] / "web/static/patient/displays.js").read_text()
    in_browser = re.search(r"const NOT_CLINICAL = new Set\(\s*`([^`]*)`", script)
    assert set(in_browser[1].split()) == kept | named
