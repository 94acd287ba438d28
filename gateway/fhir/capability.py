"""Builds the CapabilityStatement (FHIR R4 §5.3) from the supported types and search parameters."""

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from chain.exact_json import Value
from gateway.fhir.names import Resource
from gateway.fhir.patches import JSON_PATCH, MERGE_PATCH
from gateway.fhir.supported import SUPPORTED, SYSTEM_INTERACTIONS, Support

FHIR_VERSION: Final = "4.0.1"
FORMATS: Final = ("application/fhir+json", "json")
_SECURITY: Final = "http://terminology.hl7.org/CodeSystem/restful-security-service"
_OAUTH_URIS: Final = "http://fhir-registry.smarthealthit.org/StructureDefinition/oauth-uris"
_EVERYTHING: Final = "http://hl7.org/fhir/OperationDefinition/Patient-everything"
_MATCH: Final = "http://hl7.org/fhir/OperationDefinition/Patient-match"
_SUMMARY: Final = "http://hl7.org/fhir/uv/ips/OperationDefinition/summary"
_BULK_DATA: Final = "http://hl7.org/fhir/uv/bulkdata"
_DOCREF: Final = "http://hl7.org/fhir/us/core/OperationDefinition/docref"
_VALIDATE: Final = "http://hl7.org/fhir/OperationDefinition/Resource-validate"
_SUBSCRIPTION: Final[Resource] = {
    "type": "Subscription",
    "documentation": (
        "For services: rest-hook without a payload, to the hosts that the operator allows. A "
        "search has no parameters, and lists the caller's own."
    ),
    "interaction": [{"code": code} for code in ("read", "delete", "create", "search-type")],
    "versioning": "no-version",
}
"""Subscriptions are not records, so they share no interaction with the `SUPPORTED` types."""


class SearchParameter(Protocol):
    """A search parameter in the CapabilityStatement. `kind` is its type, such as token or date."""

    @property
    def name(self) -> str: ...

    @property
    def kind(self) -> str: ...


def capability_statement(  # noqa: PLR0913 - one argument per fact about the node
    search: Mapping[str, Sequence[SearchParameter]],
    *,
    base: str,
    version: str,
    date: str,
    token_endpoint: str,
    authorization_endpoint: str,
    cors: bool = False,
    includes: Mapping[str, Sequence[str]] | None = None,
    reverse_includes: Mapping[str, Sequence[str]] | None = None,
) -> Resource:
    """Returns the CapabilityStatement for the gateway at URL `base`, running Medlock `version`.

    `search` has each type's search parameters. `includes` and `reverse_includes` have the values
    that `_include` and `_revinclude` accept, such as `Observation:subject`. `date` is when the
    statement last changed.
    """
    forward, reverse = includes or {}, reverse_includes or {}
    resources: list[Value] = [
        _resource(name, support, search.get(name, ()), forward.get(name, ()), reverse.get(name, ()))
        for name, support in sorted(SUPPORTED.items())
    ]
    return {
        "resourceType": "CapabilityStatement",
        "status": "active",
        "date": date,
        "kind": "instance",
        "instantiates": [f"{_BULK_DATA}/CapabilityStatement/bulk-data"],
        "fhirVersion": FHIR_VERSION,
        "format": list(FORMATS),
        "patchFormat": [JSON_PATCH, FORMATS[0], MERGE_PATCH],
        "software": {"name": "Medlock", "version": version},
        "implementation": {"description": "FHIR gateway of a Medlock node", "url": base},
        "rest": [
            {
                "mode": "server",
                "documentation": (
                    "Every read is authorized by the ledger and logged on the chain before "
                    "the response is sent. Each FHIR transaction is committed as one ledger "
                    "transaction. Identifier values are case-sensitive. An update that changes a "
                    "Patient's name, birth date or sex needs the header Medlock-Correction: true, "
                    "or If-Match if it changes only one of them."
                ),
                "security": {
                    "extension": [
                        {
                            "url": _OAUTH_URIS,
                            "extension": [
                                {"url": "token", "valueUri": token_endpoint},
                                {"url": "authorize", "valueUri": authorization_endpoint},
                            ],
                        }
                    ],
                    "cors": cors,
                    "service": [{"coding": [{"system": _SECURITY, "code": "SMART-on-FHIR"}]}],
                    "description": "SMART Backend Services, and SMART App Launch for patients.",
                },
                "resource": [*resources, _SUBSCRIPTION],
                "interaction": [{"code": code} for code in SYSTEM_INTERACTIONS],
                "compartment": ["http://hl7.org/fhir/CompartmentDefinition/patient"],
            }
        ],
    }


def _resource(
    name: str,
    support: Support,
    parameters: Sequence[SearchParameter],
    includes: Sequence[str],
    reverse_includes: Sequence[str],
) -> Resource:
    found: Resource = {
        "type": name,
        "interaction": [{"code": code} for code in support.interactions],
        "versioning": "versioned-update" if support.allows("update") else "versioned",
        "readHistory": support.allows("vread"),
        "updateCreate": support.allows("update"),
        "conditionalCreate": support.conditional,
        "conditionalUpdate": support.conditional and support.allows("update"),
        "conditionalDelete": "single"
        if support.conditional and support.allows("delete")
        else "not-supported",
        "conditionalRead": "not-match",
        "referencePolicy": ["literal", "logical", "local", "enforced"],
        "operation": list(_operations(name, support)),
    }
    if support.note:
        found["documentation"] = support.note
    if support.allows("search-type"):
        found["searchParam"] = [
            {"name": parameter.name, "type": parameter.kind} for parameter in parameters
        ]
        found["searchInclude"] = list(includes)
        found["searchRevInclude"] = list(reverse_includes)
    return {key: value for key, value in found.items() if value != []}


def _operations(name: str, support: Support) -> list[Value]:
    operations: list[Value] = []
    if support.allows("create"):
        operations.append({"name": "validate", "definition": _VALIDATE})
    if name == "Patient":
        operations.append({"name": "everything", "definition": _EVERYTHING})
        operations.append({"name": "match", "definition": _MATCH})
        operations.append({"name": "summary", "definition": _SUMMARY})
    if name in {"Group", "Patient"}:
        definition = f"{_BULK_DATA}/OperationDefinition/{name.lower()}-export"
        operations.append({"name": "export", "definition": definition})
    if name == "DocumentReference":
        operations.append({"name": "docref", "definition": _DOCREF})
    return operations
