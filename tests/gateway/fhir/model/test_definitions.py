"""Compares the type definitions and bindings with each other and with fhir.resources."""

import subprocess
import sys

import pytest

from chain.exact_json import Value
from gateway.fhir.definitions import (
    Definition,
    resource_definition,
    type_definition,
)
from gateway.fhir.primitives import is_primitive
from gateway.fhir.supported import SUPPORTED
from gateway.fhir.validation import CODES, CODINGS, SYSTEMS
from tests.gateway.fhir.model.minimal import model_of


def test_loads_every_known_type_and_its_nested_types() -> None:
    seen: dict[str, Definition] = {}
    waiting = []
    for name in (*SUPPORTED, "PlanDefinition", "SubstancePolymer", "TestScript"):
        definition = resource_definition(name)
        assert definition is not None
        waiting.append(definition)
    while waiting:
        definition = waiting.pop()
        if definition.name in seen:
            continue
        seen[definition.name] = definition
        assert all(each.primitive == is_primitive(each.kind) for each in definition.members)
        waiting += [
            type_definition(each.kind)
            for each in definition.elements.values()
            if not each.primitive and each.kind != "Resource"
        ]
    assert len(seen) > 200


def test_bindings_name_existing_elements() -> None:
    beyond = {"Bundle", "BundleEntryRequest", "BundleEntrySearch"}
    for name, element in CODES.keys() | CODINGS.keys() | SYSTEMS.keys():
        if name not in beyond:
            assert element in type_definition(name).elements, (name, element)


@pytest.mark.slow
def test_bindings_have_every_code_that_fhir_resources_lists() -> None:
    """fhir.resources lists short code sets with each element. "+" means that there are more."""
    for (name, element), codes in CODES.items():
        if not name.startswith(tuple(SUPPORTED)) or name.startswith(("Substance", "MedicationKn")):
            continue  # R4B has changed or removed many of the other types.
        model = model_of(name)
        field = next(each for each in model.model_fields.values() if each.alias == element)
        listed = (field.json_schema_extra or {}).get("enum_values")
        if listed is not None:
            assert set(listed) - {"+"} <= codes, (name, element)
            assert "+" in listed or set(listed) == codes, (name, element)


def test_loading_the_sample_types_uses_little_memory(
    sample_resources: list[dict[str, Value]],
) -> None:
    kinds = sorted({str(each["resourceType"]) for each in sample_resources})
    program = (
        "import resource, sys\n"
        "from gateway.fhir.definitions import resource_definition, type_definition\n"
        "from gateway.fhir.validation import validate\n"
        "before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss\n"
        "def load(definition, seen):\n"
        "    for each in definition.elements.values():\n"
        "        if not each.primitive and each.kind not in seen | {'Resource'}:\n"
        "            seen.add(each.kind)\n"
        "            load(type_definition(each.kind), seen)\n"
        "for kind in sys.argv[1:]:\n"
        "    load(resource_definition(kind), set())\n"
        "print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before)\n"
    )
    grown = subprocess.run(
        [sys.executable, "-c", program, *kinds], capture_output=True, check=True, text=True
    )
    assert int(grown.stdout) < 64 << 10, "KiB"
