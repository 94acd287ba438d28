"""Loads the sample patients, with their consents, logged reads and pending requests.

Steps that do not depend on each other run concurrently, so that they share blocks.
"""

import asyncio
import datetime as dt
from collections.abc import Awaitable, Sequence
from contextlib import closing

from cli.dev.sample_users import HOSPITAL, OTHER, Users
from cli.session import Session
from client import endpoints
from client.builder import Provision, ProxyScope
from client.fhir_writing import WrittenRecord
from client.wallets.wallet import card
from ledger.ids import organization_owner, owner_of
from ledger.schema.care import EmergencyClose
from testnet.network import READY_S
from testnet.patients import (
    PEOPLE,
    STRANGER,
    Person,
    bundle,
    drug_reaction,
    gout_attack,
    history_at,
    mismatched_result,
    records_of,
)


async def load_care(users: Users, enrolled: Awaitable[object]) -> tuple[bytes, bytes, bytes]:
    """Commits the sample patients with their records, consents and requests.

    The sample staff in `users` act only after `enrolled`, the task that enrolls them, is done.
    Returns the pseudonyms of the demo patient, one who is registered twice, and one to transfer.
    """
    has_other = any(node.name == OTHER for node in users.network.nodes)
    # Some patients have no keys yet, so that the demo's front desk can connect their phones.
    keyless = [person for person in PEOPLE[2:] if person.hospital == HOSPITAL]
    at_other = [person for person in PEOPLE if person.hospital == OTHER and has_other]
    records, others, *_ = await asyncio.gather(
        _register(users, PEOPLE[:2], with_keys=True),
        _register(users, keyless),
        _register(users, at_other),
        enrolled,
    )
    first = {record.type: record.id for record in reversed(records)}
    patient = owner_of(first["Patient"])
    doctor, pharmacist = [await users.session(user) for user in ("demo-doctor", "demo-pharmacist")]
    seen = [record.id for record in others if record.type == "Observation"]
    await asyncio.gather(
        _share(users, patient, first, has_other=has_other),
        _request_access(await users.session("pharmacy"), patient),
        _propose_plan(doctor, first["CarePlan"]),
        _request_erasure(await users.session(f"patient-{owner_of(records[-1].id).hex()}")),
        _send_mismatched_result(users),
        pharmacist.api.content(first["MedicationRequest"], None, "TREAT"),
        *(doctor.api.content(record, None, "TREAT") for record in seen[:2]),
    )
    registered = list(dict.fromkeys(owner_of(record.id) for record in others))
    return patient, owner_of(seen[-1]), registered[1]


async def _register(
    users: Users, people: Sequence[Person], *, with_keys: bool = False
) -> list[WrittenRecord]:
    """Registers sample patients of one hospital by storing their records. If `with_keys` is true,
    they get demo wallets. Returns each record's ID, patient and resource type."""
    if not people:
        return []
    now, hospital = dt.datetime.now(dt.UTC), people[0].hospital
    session = await users.session(hospital, hospital)
    resources = []
    for person in people:
        records = records_of(person, now)
        resources += records
        if person == PEOPLE[0]:
            resources += gout_attack(records[0], now)
        if person == STRANGER:
            resources.append(drug_reaction(records[0], now))
    raw = bundle(resources)
    return list((await session.api.write_record(raw, demo_wallet=with_keys)).records)


async def _send_mismatched_result(users: Users) -> None:
    """Sends hospital A a result that ends up in its inbox, unless its settings lock the sample
    laboratory out."""
    config = users.network.directory(HOSPITAL).load_config({}, {}).config
    laboratory = config.hl7v2_senders.get("laboratory")
    if laboratory is None or laboratory.certificate is not None:
        return
    reader, writer = await asyncio.open_connection(*users.network.node(HOSPITAL).mllp_address)
    with closing(writer):
        message = mismatched_result(dt.datetime.now(dt.UTC))
        writer.write(b"\x0b" + message.encode() + b"\x1c\r")
        await reader.read(1)  # The acknowledgment starts once the entry is committed.


async def _share(users: Users, patient: bytes, first: dict[str, bytes], *, has_other: bool) -> None:
    """Commits a sample patient's consents and proxy, and an emergency access. If the network has
    hospital B (`has_other`), that hospital then reads and adds records. `first` maps each FHIR
    resource type to the ID of the patient's first record of that type."""
    own = await users.session(f"patient-{patient.hex()}")
    builder = own.api.builder()
    for hospital in (HOSPITAL, OTHER):
        builder.grant_consent(
            patient, organization_owner(hospital), Provision("permit", ("TREAT",))
        )
    builder.grant_consent(patient, organization_owner("manufacturer"), Provision("deny"))
    proxy = users.network.new_wallet("demo-proxy", "proxy", None)
    builder.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("read",)), new=True)
    responder = await users.session("demo-emergency-doctor")
    shared, (emergency, height) = await asyncio.gather(
        own.submit(builder), _open_emergency(responder, patient)
    )
    if has_other:
        await _await_height(await users.session(OTHER, OTHER), max(shared["height"], height))
        gateway, cardiologist, reader = [
            (await users.session(user, OTHER)).api
            for user in (OTHER, "demo-cardiologist", "demo-emergency-doctor")
        ]
        subject = {"reference": f"Patient/{patient.hex()}"}
        visits = bundle(list(history_at(OTHER, subject, dt.datetime.now(dt.UTC))))
        await asyncio.gather(
            gateway.write_record(visits, patient=patient),
            cardiologist.content(first["Observation"], None, "TREAT"),
            reader.content(first["AllergyIntolerance"], None, "ETREAT"),
        )
    await responder.submit(EmergencyClose(emergency))


async def _await_height(session: Session, height: int) -> None:
    async with asyncio.timeout(READY_S):
        while (await session.api.get(endpoints.STATUS))["height"] < height:  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def _open_emergency(clinician: Session, patient: bytes) -> tuple[bytes, int]:
    """Opens a sample break-glass access. Returns its ID and the height of its block."""
    builder = clinician.api.builder()
    readers = await clinician.note_readers(patient, HOSPITAL, regulators=True)
    reason = builder.note(
        "Collapsed at the station and cannot name her allergies.", patient, readers
    )
    emergency = builder.open_emergency(patient, reason)
    return emergency, (await clinician.submit(builder))["height"]


async def _request_access(pharmacy: Session, patient: bytes) -> None:
    builder = pharmacy.api.builder()
    text = "We would like to check your new prescription against your other medicines."
    builder.request_access(patient, ("TREAT",), note=await pharmacy.note(builder, text, patient))
    await pharmacy.commit(builder)


async def _propose_plan(clinician: Session, record: bytes) -> None:
    builder = clinician.api.builder()
    builder.propose_plan(owner_of(record), await clinician.api.reference(record))
    await clinician.commit(builder)


async def _request_erasure(patient: Session) -> None:
    builder = patient.api.builder()
    builder.request_erasure(patient.wallet.principal)
    await patient.commit(builder)
