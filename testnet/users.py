"""Enrolls the staff and registers the patients of a test network."""

import asyncio
import fcntl
import json
import os
import secrets
from dataclasses import dataclass, field
from typing import Any, Final

from client.api import Client
from client.builder import Network, TransactionBuilder
from client.transport import Request
from client.wallets.wallet import Wallet, card
from ledger.ids import organization_owner
from ledger.schema.discovery import DiscoverySet
from node.operator.errors import NetworkNotReady
from testnet.creation import ADMINISTRATOR
from testnet.custodians import name_custodians
from testnet.network import READY_S, await_agreement, await_ready, operating
from testnet.state import Testnet

_STAFF: Final = ("clinician", "auditor", "device")
_ENROLLED: Final = "staff-enrolled"
"""The file in a network's directory that shows that `enroll_staff` has finished."""
_CONNECT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Patient:
    """A registered patient. `id` is their pseudonym on the ledger, `resource` their FHIR Patient,
    and `hospital` the member that registered them."""

    id: bytes
    hospital: str
    wallet: Wallet = field(repr=False)
    resource: dict[str, Any] = field(repr=False)

    @property
    def reference(self) -> str:
        """The FHIR reference to the patient, `Patient/ID`."""
        return f"Patient/{self.resource['id']}"


def user_names(testnet: Testnet) -> list[str]:
    """Returns the wallet names of each member's service, administrator and staff."""
    suffixes = ("", ADMINISTRATOR, *(f"-{kind}" for kind in _STAFF))
    return [member + suffix for member in testnet.organizations for suffix in suffixes]


async def ensure_staff(testnet: Testnet) -> None:
    """Enrolls the staff of a running network, unless this or another process has done so. Raises
    `NetworkNotReady` if they are missing and a node is down or cut off."""
    with testnet.genesis.open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (testnet.path / _ENROLLED).exists():
            return
        try:
            await await_ready(testnet, {}, lambda _: None, _CONNECT_S)
        except NetworkNotReady as error:
            raise NetworkNotReady(
                f"cannot enroll the staff: {error.cause}",
                fix="restart any stopped nodes, run medlock testnet heal, and try again",
            ) from None
        await enroll_staff(testnet, custodians=False)
        await await_agreement(testnet, 0, lambda _: None)


async def enroll_staff(testnet: Testnet, *, custodians: bool = True) -> None:
    """Gives each member a user of each kind, named MEMBER-KIND, and each hospital `custodians`.
    Turns on finding patients at the hospitals."""
    network = Network(testnet.chain_id, bytes.fromhex(testnet.genesis_hash))
    hospitals = [node.name for node in testnet.validators if node.role == "hospital"]

    async def enroll(member: str) -> None:
        administrator = testnet.load_wallet(member + ADMINISTRATOR)
        builder = TransactionBuilder(network, administrator, os.urandom)
        for kind in _STAFF:
            builder.enroll(card(testnet.new_wallet(f"{member}-{kind}", kind, member)))
        if member in hospitals:
            builder.add(DiscoverySet(organization_owner(member), findable=True))
        if custodians and member in hospitals:
            name_custodians(testnet, builder)
        async with operating(testnet, hospitals[0], READY_S, administrator) as transport:
            await Client(transport).commit(builder)

    await asyncio.gather(*map(enroll, testnet.organizations))
    (testnet.path / _ENROLLED).touch()


async def register_patient(testnet: Testnet, hospital: str, elements: dict[str, Any]) -> Patient:
    """Creates a FHIR Patient at the hospital's gateway. `elements` replace the made-up defaults."""
    number = secrets.token_hex(6)
    resource = {
        "resourceType": "Patient",
        "identifier": [{"system": f"urn:example:{hospital}:mrn", "value": number}],
        "name": [{"family": f"Test-{number}", "given": ["Pat"]}],
        "birthDate": "1980-01-01",
    }
    body = json.dumps(resource | elements).encode()
    headers = {"Content-Type": "application/fhir+json"}
    async with operating(testnet, hospital, READY_S) as transport:
        request = Request("POST", "/fhir/R4/Patient", {}, body, headers, once=True)
        created = (await transport.call(request)).document()
    wallet = testnet.load_wallet(f"patient-{created['id'][:32]}")
    return Patient(wallet.principal, hospital, wallet, created)
