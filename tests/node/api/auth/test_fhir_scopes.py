"""SMART scopes for FHIR: who gets them, in which form, and what they allow."""

import pytest

from node.api.auth.access import Scope, fhir, narrowed, scopes_of
from node.api.auth.fhir_scopes import FHIR_ALL, FhirScope, parse
from tests.node.api.conftest import Node

HERE, ELSEWHERE = "hospital-a", "hospital-b"


@pytest.mark.parametrize(
    ("text", "resource_type", "permissions"),
    [
        ("system/*.read", "*", "rs"),
        ("system/*.write", "*", "cud"),
        ("system/*.*", "*", "cruds"),
        ("system/Observation.read", "Observation", "rs"),
        ("system/Observation.rs", "Observation", "rs"),
        ("system/Patient.cruds", "Patient", "cruds"),
        ("system/Patient.s", "Patient", "s"),
    ],
)
def test_parses_v1_and_v2_scopes(text: str, resource_type: str, permissions: str) -> None:
    assert parse(text) == FhirScope(text, resource_type, permissions)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "system/*",
        "system/*.",
        "system/*.sr",
        "system/*.reads",
        "system/observation.read",
        "system/Observation.rs?category=laboratory",
        "user/*.read",
        "patient/*.read",
        "system/*.read ",
        "ledger.read",
    ],
)
def test_invalid_scope_parses_to_none(text: str) -> None:
    assert parse(text) is None


@pytest.mark.parametrize("kind", ["clinician", "service"])
def test_only_this_organizations_readers_get_fhir_scopes(kind: str) -> None:
    assert scopes_of(kind, HERE, HERE) >= FHIR_ALL  # type: ignore[arg-type]
    assert not FHIR_ALL & scopes_of(kind, ELSEWHERE, HERE)  # type: ignore[arg-type]
    for other in ("administrator", "auditor", "device", "patient", "proxy"):
        assert not FHIR_ALL & scopes_of(other, HERE, HERE)  # type: ignore[arg-type]


def test_narrower_scopes_are_granted_as_requested() -> None:
    allowed = scopes_of("clinician", HERE, HERE)
    granted = narrowed(allowed, ["system/Observation.rs", "ledger.common", "ledger.read", "x"])
    assert {scope.value for scope in granted} == {"system/Observation.rs", "ledger.common"}
    assert narrowed(scopes_of("auditor", HERE, HERE), ["system/*.read"]) == frozenset()


def test_route_requires_permissions_for_the_type_in_its_path() -> None:
    held = narrowed(scopes_of("service", HERE, HERE), ["system/Patient.r", "system/*.s"])
    assert fhir("r").admits(held, "Patient")
    assert not fhir("r").admits(held, "Observation")
    assert fhir("rs").admits(held, "Patient")
    assert fhir("s").admits(held, "Observation")
    assert not fhir("c").admits(held, "Patient")
    assert fhir("").admits(held, None)
    assert not fhir("").admits(narrowed(held, ["ledger.read"]), None)
    assert fhir("r", "Patient").admits(held, None)


async def test_token_has_the_requested_scopes(node: Node) -> None:
    reply = await node.sign_in(
        node.assertion(node.cast.clinician), scope="system/Observation.read system/Patient.rs"
    )
    assert reply.document["scope"] == "system/Observation.read system/Patient.rs"
    reply = await node.sign_in(node.assertion(node.cast.clinician))
    assert {"system/*.read", "system/*.write"} <= set(reply.document["scope"].split())
    for wallet in (node.cast.administrator, node.cast.other_administrator, node.cast.auditor):
        reply = await node.sign_in(node.assertion(wallet), scope="system/*.read")
        assert (reply.status, reply.document["error"]) == (400, "invalid_scope")


async def test_smart_configuration_advertises_fhir_scopes(node: Node) -> None:
    document = (await node.get("/.well-known/smart-configuration")).document
    announced = set(document["scopes_supported"])
    assert {"system/*.read", "system/*.write", "system/*.rs", "system/*.cruds"} <= announced
    assert {"permission-v1", "permission-v2"} <= set(document["capabilities"])


def test_only_a_regulators_operators_read_the_whole_ledger_elsewhere() -> None:
    assert Scope.LEDGER_READ in scopes_of("administrator", ELSEWHERE, HERE, regulator=True)
    assert Scope.LEDGER_READ not in scopes_of("clinician", ELSEWHERE, HERE, regulator=True)
