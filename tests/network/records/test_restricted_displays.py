"""A client that decrypts records itself does not show what a restricted record is about."""

import pytest

import medlock
from client.builder import ProxyScope
from ledger.ids import emergency_summary
from testnet.local import LocalNetwork
from testnet.state import DEFAULT_DIRECTORY
from tests.support.randomness import random_bytes

pytestmark = [pytest.mark.network, pytest.mark.long]


@pytest.fixture
def network(tmp_path):
    with LocalNetwork(path=tmp_path / DEFAULT_DIRECTORY) as started:
        yield started


async def test_a_proxy_gets_only_the_displays_of_what_they_may_read(network):
    def connect(wallet):
        url, genesis = network.node("hospital-a").api_url, network.path / "genesis.json"
        return medlock.connect(url, wallet, genesis, timeout_s=60)

    patient, wallet = network.new_patient(), medlock.new_wallet("proxy", None, random_bytes)
    subject = {"subject": {"reference": patient.reference}}
    async with (
        connect(network.wallet("hospital-a")) as author,
        connect(network.wallet(patient)) as own,
    ):
        scope, builder = ProxyScope(("read",), (emergency_summary(patient.id),)), own.builder()
        builder.appoint_proxy(medlock.card(wallet), wallet.signing_key, scope, new=True)
        await own.commit(builder)
        reasons = []
        for text, category in (("HIV infection", "restricted"), ("Asthma", "emergency-summary")):
            condition = {"resourceType": "Condition", "code": {"text": text}, **subject}
            written = await author.write_record(condition, category=category)
            reasons.append({"reference": f"Condition/{written.id.hex()}", "display": text})
        reasons.append({"identifier": {"value": "7"}, "display": "HIV infection"})
        doctor = await author.write_record({"resourceType": "Practitioner", "active": True})
        prescription = await author.write_record(
            {
                "resourceType": "MedicationRequest",
                "status": "active",
                "intent": "order",
                "medicationCodeableConcept": {"text": "Prednisone"},
                "requester": {"reference": f"Practitioner/{doctor.id.hex()}", "display": "Dr. Oh"},
                "reasonReference": reasons,
                **subject,
            }
        )
        for reader in (author, own):
            assert b"HIV infection" in (await reader.read_record(prescription.id)).content
        async with connect(wallet) as proxy:
            seen = (await proxy.read_record(prescription.id)).resource
    assert [reason.get("display") for reason in seen["reasonReference"]] == [None, "Asthma", None]
    assert seen["requester"]["display"] == "Dr. Oh"


async def test_a_patient_or_proxy_gets_no_display_of_another_persons_record(network):
    def connect(wallet):
        url, genesis = network.node("hospital-a").api_url, network.path / "genesis.json"
        return medlock.connect(url, wallet, genesis, timeout_s=60)

    mother, child = network.new_patient(), network.new_patient()
    wallet = medlock.new_wallet("proxy", None, random_bytes)
    focus = []
    async with connect(network.wallet("hospital-a")) as author:
        for patient, text, category in (
            (mother, "HIV infection", "restricted"),
            (mother, "Diabetes", "general"),
            (child, "Asthma", "general"),
        ):
            condition = {"resourceType": "Condition", "subject": {"reference": patient.reference}}
            written = await author.write_record(condition, category=category)
            focus.append({"reference": f"Condition/{written.id.hex()}", "display": text})
        doctor = await author.write_record({"resourceType": "Practitioner", "active": True})
        focus.append({"reference": f"Practitioner/{doctor.id.hex()}", "display": "Dr. Oh"})
        result = await author.write_record(
            {
                "resourceType": "Observation",
                "status": "final",
                "code": {"text": "Exposure at birth"},
                "subject": {"reference": child.reference},
                "focus": focus,
            }
        )
    for patient in (mother, child):
        async with connect(network.wallet(patient)) as own:
            builder, scope = own.builder(), ProxyScope(("read",), ())
            is_new = patient is mother
            builder.appoint_proxy(medlock.card(wallet), wallet.signing_key, scope, new=is_new)
            await own.commit(builder)
    for reader in (network.wallet(child), wallet):
        async with connect(reader) as client:
            seen = (await client.read_record(result.id)).resource
        displays = [reference.get("display") for reference in seen["focus"]]
        assert displays == [None, None, "Asthma", "Dr. Oh"]
