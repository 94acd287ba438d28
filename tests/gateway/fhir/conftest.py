"""Fixtures for the sample bundles. Tests that use them are skipped if the data is missing."""

from pathlib import Path

import pytest

from chain.exact_json import Value, parse
from tests.support.samples import bundles


@pytest.fixture(scope="session")
def sample_bundles(fhir: Path) -> dict[str, dict[str, Value]]:
    """The five bundles by name. They are shared by the whole session, so never modify them."""
    found: dict[str, dict[str, Value]] = {}
    for path in bundles():
        value = parse(path.read_bytes())
        assert isinstance(value, dict)
        found[path.stem] = value
    return found


@pytest.fixture(scope="session")
def sample_resources(sample_bundles: dict[str, dict[str, Value]]) -> list[dict[str, Value]]:
    """Every resource of the five bundles."""
    found = []
    for bundle in sample_bundles.values():
        entries = bundle["entry"]
        assert isinstance(entries, list)
        for entry in entries:
            assert isinstance(entry, dict)
            resource = entry["resource"]
            assert isinstance(resource, dict)
            found.append(resource)
    return found
