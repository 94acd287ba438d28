"""Fuzzes the HTTP API of a running node against its OpenAPI document, in every role.

Requests are generated from `/openapi.json`; some name existing objects. No response may be a 5xx or
deviate from the document, anonymous callers may use only public operations, and every operation
must succeed for some role.
"""

import asyncio
import json
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import sha256
from typing import Any, Final
from urllib.parse import quote

import msgspec
import pytest
import requests
import schemathesis
from hypothesis import given, note
from hypothesis import strategies as st
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from client import endpoints
from client.builder import Provision, TransactionBuilder
from client.crypto.category import Recipient
from client.models.findings import CHECK, Check
from client.transport import make_assertion
from client.wallets.wallet import Wallet, card, new_wallet
from client.wire import ASSERTION_TYPE, DISCOVERY_PATH, SUBMISSION, TOKEN_PATH, Submission
from ledger.ids import organization_owner
from ledger.schema.discovery import DiscoverySet
from ledger.schema.identity import PRINCIPAL
from node.api.server.calls import CHAIN_BYTES
from testnet.goods import names
from tests.fuzz.goods import (
    HOOK_HOST,
    commissioning_document,
    create_events,
    create_goods,
    subscription,
)
from tests.ledger.supply.harness import SupplyHarness
from tests.network.harness import Testnet, in_half_an_hour_ms
from tests.support import campaign
from tests.support.randomness import random_bytes

pytestmark = [pytest.mark.network, pytest.mark.long]
AT: Final = "hospital-a"
STAFF: Final = ("clinician", "auditor", "device")
ROLES: Final = ("anonymous", "administrator", "service", "patient", "foreign-administrator", *STAFF)
WORKING_ROLES: Final = ("service", "auditor", "clinician")
"""The roles that together may use every operation except those in `ELSEWHERE`."""
CHECKS: Final = (
    not_a_server_error,
    status_code_conformance,
    content_type_conformance,
    response_schema_conformance,
)
ELSEWHERE: Final = {
    # This would move the node's clock; see the test network's tests of time travel.
    "advanceClock",
    # These need an identity provider; see the gateway's OIDC tests.
    *("beginSignIn", "finishSignIn", "renewLease", "signOut"),
    # These need a listed app; see the gateway's tests of patients' apps.
    *("authorizeApp", "authorizeAppByForm", "getAppRequest", "approveApp"),
    # These need an administrator; see the gateway's tests of key replacement and of replicas.
    *("prepareServiceKeys", "prepareOrganizationKey", "addReplica", "removeReplica"),
    # These need a second device; see the API's co-signing tests.
    *("openCosigning", "getCosigning", "cancelCosigning"),
    *("postCosigningCard", "postCosigningDraft", "postCosigningSignature"),
    # This needs a co-signing session too; see the web app's test of a block from the future.
    "getCosigningTime",
    # These need a recall with a note and a dispensed pack; see the gateway's staff tests.
    *("findRecallPatients", "findRecallRecipients", "findRecallRecords"),
    *("readRecallNote", "listWaitingEvents"),
    # These need a rejected message; see the gateway's inbox tests.
    *("openRejectedMessage", "retryRejectedMessage", "dismissRejectedMessage"),
    # This needs a second hospital's patient with a card; see the gateway's join tests.
    "joinPatients",
    # This needs a second hospital that is on; see the gateway's tests of $match.
    "matchPatient",
    # This needs two patients who were merged; see the gateway's tests of undone merges.
    "listDoubtful",
    # These need a service that the operator has listed; see the gateway's export tests.
    *("exportPatients", "exportPatientsByPost", "exportGroup", "exportGroupByPost"),
    *("getExport", "deleteExport", "downloadExport"),
    # These need a listed host; see the gateway's tests of FHIR Subscriptions.
    *("createFhirSubscription", "readFhirSubscription", "deleteFhirSubscription"),
    # This needs a shipment from this member; see the gateway's tests of shipment files.
    "getShipmentFile",
    # This needs the sample data; see the tests of the web app's routes.
    "getDemo",
}
"""Operations that succeed only within a multi-step flow, which other tests cover."""
NOT_FUZZED: Final = ("streamEvents", "advanceClock", "setFaults")
"""The first never ends. The others would move the node's clock, or make it lose a response."""
EXAMPLES: Final = 2
"""The number of requests per role and operation, outside a campaign."""


@schemathesis.serializer("application/msgpack")
def serialize_msgpack(_: Any, value: Any) -> bytes:
    """Encodes a body that the OpenAPI document describes only as bytes."""
    return value.encode() if isinstance(value, str) else msgspec.msgpack.encode(value)


@dataclass
class Target:
    """A node with data on its chain, and a wallet for each role."""

    network: Testnet
    wallets: dict[str, Wallet | None]
    known: dict[str, list[str]]
    schema: Any
    _tokens: dict[str, tuple[str, float]] = field(default_factory=dict)

    @property
    def base(self) -> str:
        return self.network.base(AT)

    @cached_property
    def audience(self) -> str:
        document = requests.get(self.base + DISCOVERY_PATH, timeout=10).json()
        return str(document["token_endpoint"])

    def assertion(self, wallet: Wallet) -> dict[str, str]:
        signed = make_assertion(
            wallet.principal,
            wallet.signing_key,
            self.audience,
            time.time(),
            random_bytes(8).hex(),
        )
        return {
            "grant_type": "client_credentials",
            "client_assertion_type": ASSERTION_TYPE,
            "client_assertion": signed,
        }

    def headers(self, role: str) -> dict[str, str]:
        """Returns the role's `Authorization` header, renewing the token before it expires."""
        wallet = self.wallets[role]
        if wallet is None:
            return {}
        token, expiry = self._tokens.get(role, ("", 0.0))
        if time.monotonic() >= expiry:
            form = self.assertion(wallet)
            response = requests.post(self.base + TOKEN_PATH, data=form, timeout=10)
            response.raise_for_status()
            token = response.json()["access_token"]
            self._tokens[role] = (token, time.monotonic() + 200)
        return {"Authorization": f"Bearer {token}"}


def populate(network: Testnet) -> tuple[dict[str, Wallet | None], dict[str, list[str]]]:
    """Enrolls staff of each kind and registers patients with records. Returns the wallets by role
    and the ids by path parameter."""
    administrator, service = network.wallet(f"{AT}-administrator"), network.wallet(AT)
    wallets: dict[str, Wallet | None] = {
        "anonymous": None,
        "administrator": administrator,
        "service": service,
        "foreign-administrator": network.wallet("hospital-b-administrator"),
    }
    enrolling = TransactionBuilder(network.network, administrator, random_bytes)
    enrolling.add(DiscoverySet(administrator.author, True))
    for kind in STAFF:
        wallets[kind] = new_wallet(kind, AT, random_bytes)
        enrolling.enroll(card(wallets[kind]))
    patient = new_wallet("patient", None, random_bytes)
    wallets["patient"] = patient
    builder = TransactionBuilder(network.network, service, random_bytes)
    ours = Recipient(service.author, service.organization_keys[0].public)
    key = builder.register_patient(card(patient), patient.signing_key, ours)
    other = new_wallet("patient", None, random_bytes)
    builder.register_patient(card(other), other.signing_key, ours)
    record = builder.put(b'{"resourceType":"Patient"}', key)
    binary = builder.put(b'{"contentType":"x/y","data":"AAAA","resourceType":"Binary"}', key)
    put = builder.sign(in_half_an_hour_ms())
    clinician = wallets["clinician"]
    assert clinician is not None
    proposing = TransactionBuilder(network.network, clinician, random_bytes)
    plan = proposing.propose_plan(patient.principal, builder.reference(record))
    note = proposing.note("why", patient.principal, (ours,))
    proposing.request_access(patient.principal, ("TREAT",), note=note)
    proposed = proposing.sign(in_half_an_hour_ms())

    opening = TransactionBuilder(network.network, clinician, random_bytes)
    reason = opening.note("why", patient.principal, (ours,))
    emergency = opening.open_emergency(patient.principal, reason)
    opened = opening.sign(in_half_an_hour_ms())

    permitting = TransactionBuilder(network.network, patient, random_bytes)
    hospital = organization_owner("hospital-b")
    consent = permitting.grant_consent(patient.principal, hospital, Provision())

    async def submit() -> bytes:
        async with network.api(AT) as api:
            await api.submit(enrolling.sign(in_half_an_hour_ms()).raw)
            await api.submit(put.raw, put.attachments)
            await api.submit(proposed.raw, proposed.attachments)
            await api.submit(opened.raw, opened.attachments)
            await api.submit(permitting.sign(in_half_an_hour_ms()).raw)
            return (await anext(api.items(endpoints.IDENTITY_CHANGES, patient.principal))).id

    change = asyncio.run(submit())
    known = {
        "id": [
            put.id.hex(),
            record.hex(),
            patient.principal.hex(),
            plan.hex(),
            binary.hex(),
            consent.hex(),
            change.hex(),
            emergency.hex(),
        ],
        "type": ["Patient"],
        "compartment": ["Patient"],
        "file": ["app.js"],
        "code": [bytes(16).hex()],
        "change": [bytes(32).hex()],
        "version": ["1"],
        "request": ["AAAA"],
        "owner": [patient.principal.hex()],
        "other": [other.principal.hex()],
        "member": [AT],
        "chain": [network.network.genesis_hash[:CHAIN_BYTES].hex()],
        "category": [key.name.category.hex()],
        "author": [service.author.hex()],
        "block": ["latest", "0", "1"],
        "height": ["0", "1"],
        "key": [PRINCIPAL.key(patient.principal).hex()],
        "hash": [put.hashes[0].hex(), note.hex()],
    }
    return wallets, known


@pytest.fixture(scope="module")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    network = Testnet(tmp_path_factory.mktemp("api") / "testnet")
    network.up("--set", f"gateway.epcis_hosts={HOOK_HOST}")
    try:
        wallets, known = populate(network)
        schema = schemathesis.openapi.from_url(network.base(AT) + "/openapi.json")
        target = Target(network, wallets, known, schema)
        goods = create_goods(network)
        known["id"] += goods.pop("goods_id")
        known |= goods | create_events(target.base, target.headers("service"), 1, "stored")
        target.known = known
        yield target
    finally:
        network.down()


def call(target: Target, role: str, case: Any) -> None:
    """Sends one request and validates the response."""
    operation = case.operation
    definition = operation.definition.raw
    response = case.call(base_url=target.base, headers=target.headers(role), timeout=30)
    case.validate_response(response, checks=CHECKS)
    if 200 <= response.status_code < 300:
        assert definition["security"] == [] or role != "anonymous", definition["operationId"]


def test_every_response_matches_the_openapi_document(target: Target) -> None:
    """Sends each request in every role, because generating one costs more than serving it."""
    for result in target.schema.get_all_operations():
        operation = result.ok()
        if operation.definition.raw["operationId"] in NOT_FUZZED:
            continue

        @campaign.budget(EXAMPLES)
        @given(case=operation.as_strategy(), data=st.data())
        def fuzz(case: Any, data: st.DataObject) -> None:
            for name in case.path_parameters or {}:
                if data.draw(st.booleans()):
                    case.path_parameters[name] = data.draw(st.sampled_from(target.known[name]))
            for role in ROLES:
                note(f"role: {role}")
                call(target, role, case)

        fuzz()


def test_every_operation_succeeds_for_some_role(target: Target) -> None:
    """Uses handwritten requests, because random ones would rarely be valid."""
    service = target.wallets["service"]
    assert service is not None
    submission = SUBMISSION.encode(Submission(target.network.new_transaction().raw, ()))
    upload = random_bytes(100)
    observation = SupplyHarness().event("object", "OBSERVE", "storing", [names.sscc(1, AT)])
    bodies: dict[str, dict[str, Any]] = {
        "submitTransaction": {"data": submission, "type": "application/msgpack"},
        "submitBatch": {
            "data": len(submission).to_bytes(4, "big") + submission,
            "type": "application/msgpack",
        },
        "checkEvents": {"data": CHECK.encode(Check((observation,))), "type": "application/msgpack"},
        "putAttachment": {"data": upload, "type": "application/octet-stream"},
        **{
            name: {"data": target.assertion(service), "type": "application/x-www-form-urlencoded"}
            for name in ("getToken", "getTokenOfMember")
        },
        "setFaults": {"data": b'{"links":[],"lose_response":false}', "type": "application/json"},
        **fhir_bodies(target),
        **epcis_bodies(),
        **person_bodies(target),
    }
    known = target.known | {"hash": [sha256(upload).hexdigest(), *target.known["hash"]]}
    # Use new objects, because the fuzzer may have deleted the earlier ones.
    known |= create_events(target.base, target.headers("service"), 3, "kept")
    queries = {"getVerdict": f"?code={quote(names.sscc(1, AT))}", "getFindings": "?events=1"}
    for verb in ("update", "patch", "delete"):
        queries[f"{verb}ResourceByCondition"] = f"?_id={known['id'][1]}"
    for name in ("findDocuments", "findDocumentsByPost"):
        queries[name] = f"?patient={known['owner'][0]}"
    numbered = b'{"resourceType":"Patient","identifier":[{"system":"urn:kept","value":"1"}]}'
    body = {"data": numbered, "type": "application/fhir+json"}
    assert status(target, "POST", "/fhir/R4/Patient", body, "service") == 201
    for name in ("findSummary", "findSummaryByPost"):
        queries[name] = "?identifier=urn:kept%7C1"
    missing = []
    operations = [result.ok() for result in target.schema.get_all_operations()]
    # Delete last, and delete children before their parents.
    operations.sort(key=lambda each: (each.method.upper() == "DELETE", -each.path.count("/")))
    for operation in operations:
        name = operation.definition.raw["operationId"]
        if name in ELSEWHERE:
            continue
        body = bodies.get(name, {"data": None, "type": None})
        statuses = []
        for attempt in range(max(map(len, known.values()))):
            path = operation.path + queries.get(name, "")
            for each in placeholders(operation.path):
                path = path.replace(f"{{{each}}}", known[each][attempt % len(known[each])])
            statuses += [
                status(target, operation.method, path, body, role) for role in WORKING_ROLES
            ]
            if any(200 <= each < 300 for each in statuses):
                break
        else:
            missing.append((name, set(statuses)))
    assert missing == [], str(missing)


def fhir_bodies(target: Target) -> dict[str, dict[str, Any]]:
    """Returns request bodies for the FHIR operations. The updated record is deleted afterward."""
    record = target.known["id"][1]
    patient: dict[str, Any] = {"resourceType": "Patient"}
    bundle = {
        "resourceType": "Bundle",
        "type": "transaction",
        "entry": [{"resource": patient, "request": {"method": "POST", "url": "Patient"}}],
    }
    bodies: dict[str, Any] = {
        "postBundle": bundle,
        "createBinary": {
            "resourceType": "Binary",
            "contentType": "x/y",
            "data": "AAAA",
            "securityContext": {"reference": f"Patient/{target.known['owner'][0]}"},
        },
        "validateResource": patient,
        "createResource": patient,
        "updateResource": {**patient, "id": record},
        "updateResourceByCondition": patient,
        "patchResource": {"active": True},
        "patchResourceByCondition": {"active": False},
    }
    form = {"data": b"_count=1", "type": "application/x-www-form-urlencoded"}
    return {
        name: {"data": json.dumps(body).encode(), "type": "application/fhir+json"}
        for name, body in bodies.items()
    } | {"searchByForm": form}


def person_bodies(target: Target) -> dict[str, dict[str, Any]]:
    """Returns request bodies for the operations that look up, merge, join and separate patients."""
    (owner,), (other,) = target.known["owner"], target.known["other"]
    bodies = {
        "lookUp": {"patients": [owner]},
        "mergePatients": {"patient": other, "into": owner},
        "joinPatients": {"patient": other, "into": owner},
        "separatePatients": {"patient": owner, "other": None, "records": []},
    }
    return {
        name: {"data": json.dumps(body).encode(), "type": "application/json"}
        for name, body in bodies.items()
    }


def epcis_bodies() -> dict[str, dict[str, Any]]:
    """Returns request bodies for the EPCIS capture and subscription operations."""
    (labeled,) = (document := commissioning_document(names.sscc(2, AT)))["epcisBody"]["eventList"]
    bodies = {
        "captureEvents": document,
        "captureEvent": {**labeled, "@context": document["@context"]},
        "createQuery": {"name": "another", "query": {"EQ_action": ["ADD"]}},
        "subscribe": subscription(),
    }
    return {
        name: {"data": json.dumps(body).encode(), "type": "application/json"}
        for name, body in bodies.items()
    }


def status(target: Target, method: str, path: str, body: dict[str, Any], role: str) -> int:
    headers = target.headers(role)
    if body["type"]:
        headers |= {"Content-Type": body["type"]}
    with requests.request(
        method, target.base + path, data=body["data"], headers=headers, stream=True, timeout=30
    ) as response:
        return response.status_code


def placeholders(path: str) -> list[str]:
    return [part[1:-1] for part in path.split("/") if part.startswith("{")]
