"""The size limits of the FHIR API."""

from collections.abc import Iterator
from typing import Final

from chain import exact_json
from docs.generated import table
from gateway.fhir import (
    bundles,
    demographics,
    narrative,
    outcome,
    patches,
    planning,
    primitives,
    validation,
)
from gateway.fhir.search import extract, operands, query
from gateway.repository import conditions, limits
from ledger.schema.consent import ACTIVE_CONSENTS_MAX
from ledger.schema.fields import CATEGORIES_MAX
from ledger.schema.person import PERSON_IDS_MAX
from ledger.schema.record import FILES_MAX
from node.api.server.limits import SCOPES_MAX

SOURCE: Final = "docs/generated/fhir_limits.py"
LIMITS: Final = {
    "Requests": {
        "Bytes of JSON in a body": limits.DOCUMENT_BYTES_MAX,
        "Nesting depth of JSON": exact_json.DEPTH_MAX,
        "Entries in a bundle": bundles.ENTRIES_MAX,
        "Conditions in a bundle": planning.LOOKUPS_MAX,
        "Depth of conditions that name other entries": conditions.DEPTH_MAX,
        "Operations in a patch": patches.OPERATIONS_MAX,
        "Bytes that a patch copies": patches.COPIED_BYTES_MAX,
        "Scopes in a token request (then `invalid_scope`)": SCOPES_MAX,
        "Issues in one response": outcome.ISSUES_MAX,
    },
    "Resources": {
        "Nesting depth of a resource": validation.DEPTH_MAX,
        "Values in a resource": validation.ELEMENTS_MAX,
        "Characters in a string": primitives.STRING_LENGTH_MAX,
        "Nesting depth of a narrative": narrative.DEPTH_MAX,
        "Exponent of a decimal, positive or negative": primitives.DECIMAL_EXPONENT_MAX,
        "Binaries that one resource attaches": FILES_MAX,
        "Identifiers of a resource (then 422 `search.partly_indexed`)": extract.VALUES_MAX,
    },
    "Patients": {
        "Current identifiers (then 422 `patient.too_many_details`)": demographics.NUMBERS_MAX,
        "Former identifiers (then the same error)": demographics.NUMBERS_MAX,
        "Different family names (then the same error)": demographics.NAMES_MAX,
        "Different given names (then the same error)": demographics.NAMES_MAX,
        "Linked IDs of one person": PERSON_IDS_MAX,
        "Active Consents for one grantee": ACTIVE_CONSENTS_MAX,
        "Categories in a Consent": CATEGORIES_MAX,
    },
    "Searches": {
        "Characters in a query": query.QUERY_CHARACTERS_MAX,
        "Parameters in a query": query.PARAMETERS_MAX,
        "Comma-separated values in a parameter": operands.ALTERNATIVES_MAX,
        "Comparisons in a query": query.FILTERS_MAX,
        "Depth of chains and `_has`": query.CHAIN_DEPTH_MAX,
        "Keys in `_sort`": query.SORT_KEYS_MAX,
        "Matches on a page": query.COUNT_MAX,
    },
}


def page() -> Iterator[str]:
    yield "# FHIR limits"
    yield (
        "The network's parameters also limit the "
        "[size of a transaction](fhir-bundles.md#size-a-transaction). "
        "[Search limits](fhir-search.md#search-limits) says what to do about large results."
    )
    for title, group in LIMITS.items():
        yield f"## {title}"
        yield table("Limit | Maximum", ((name, f"{value:,}") for name, value in group.items()))
