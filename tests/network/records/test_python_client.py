"""The calls of `medlock.connect` on real nodes, and what repeating them after a timeout stores."""

import asyncio
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest

import medlock
from client import endpoints
from client.api import connect as connect_without_genesis
from client.api import now_ms
from client.builder import ProxyScope
from client.wallet_client import WalletClient
from ledger.ids import emergency_summary
from testnet.local import LocalNetwork, User
from testnet.state import DEFAULT_DIRECTORY
from testnet.users import Patient
from tests.support.randomness import random_bytes

pytestmark = [pytest.mark.network, pytest.mark.long]

A, B = "hospital-a", "hospital-b"
Call = Callable[[WalletClient], Awaitable[Any]]


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(path=tmp_path_factory.mktemp("client") / DEFAULT_DIRECTORY) as started:
        yield started


@pytest.fixture
def network(running: LocalNetwork) -> LocalNetwork:
    running.reset()
    return running


def connect(
    network: LocalNetwork, user: User, node: str = A, timeout_s: float = 60
) -> AbstractAsyncContextManager[WalletClient]:
    url, genesis = network.node(node).api_url, network.path / "genesis.json"
    return medlock.connect(url, network.wallet(user), genesis, timeout_s=timeout_s)


def condition(patient: Patient) -> dict[str, Any]:
    subject = {"reference": patient.reference}
    return {"resourceType": "Condition", "code": {"text": "Asthma"}, "subject": subject}


def enrollment(client: WalletClient) -> medlock.TransactionBuilder:
    builder = client.builder()
    builder.enroll(medlock.card(medlock.new_wallet("device", A, random_bytes)))
    return builder


def counts(network: LocalNetwork, patient: Patient) -> list[int]:
    """Returns the numbers of the patient's records outside the emergency summary, and consents."""
    network.wait_for_agreement()
    client = network.client(patient)
    summary = emergency_summary(patient.id)
    records = client.items(endpoints.RECORDS, patient.id)
    others = [record for record in records if record.entry.content.category != summary]
    return [len(others), len(client.items(endpoints.CONSENTS, patient.id))]


def test_the_documented_example_runs(network: LocalNetwork) -> None:
    page = (Path(__file__).parents[3] / "docs/python-api.md").read_text("utf-8")
    (example,) = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    assert len(example.splitlines()) <= 20
    command = [sys.executable, "-c", example, network.node(A).api_url]
    printed = subprocess.check_output(command, cwd=network.path.parents[1], text=True)
    assert re.fullmatch(r"Asthma\nin block \d+\n", printed)


async def test_record_reader_logs_every_read_of_a_proxy(network: LocalNetwork) -> None:
    patient = network.new_patient()
    wallet = medlock.new_wallet("patient", None, random_bytes)
    url, genesis = network.node(A).api_url, network.path / "genesis.json"
    async with connect(network, A) as author, connect(network, patient) as own:
        builder = own.builder()
        scope = ProxyScope(("read",))
        builder.appoint_proxy(medlock.card(wallet), wallet.signing_key, scope, new=True)
        await own.commit(builder)
        first = await author.write_record(condition(patient))
        async with medlock.connect(url, wallet, genesis, timeout_s=60) as proxy:
            await proxy.read_record(first.id)  # This gets the proxy the key.
            later = await author.write_record(condition(patient))
            reader = medlock.RecordReader(proxy, wallet, proxy.network.chain_id)
            assert b"Asthma" in (await reader.open(later.id)).content
            await proxy.reader().open_listed(await reader.listed(later.id))
        await own.reader().open(later.id)
        log = [access.entry async for access in own.items(endpoints.ACCESSES, patient.id)]
    assert {entry.actor for entry in log} == {wallet.principal}
    assert Counter(entry.records for entry in log) == {(first.id,): 1, (later.id,): 2}


async def test_record_reader_refuses_a_read_that_it_cannot_log(network: LocalNetwork) -> None:
    patient, wallet = network.new_patient(), network.wallet(A)
    async with (
        connect(network, A) as author,
        connect_without_genesis(
            network.node(A).api_url, (wallet.principal, wallet.signing_key)
        ) as api,
    ):
        record = await author.write_record(condition(patient))
        with pytest.raises(medlock.UsageError, match="cannot sign the log entry"):
            await medlock.RecordReader(api, wallet, author.network.chain_id).open(record.id)


async def test_record_reader_logs_nothing_for_a_clinician_without_keys(
    network: LocalNetwork,
) -> None:
    patient = network.new_patient()
    async with connect(network, A + "-clinician") as clinician:
        record = await clinician.write_record(condition(patient))
        before = network.client(patient).items(endpoints.ACCESSES, patient.id)
        with pytest.raises(medlock.NotARecipient):
            await clinician.reader().open(record.id)
    assert network.client(patient).items(endpoints.ACCESSES, patient.id) == before


@pytest.mark.parametrize("role", ["", "-clinician"])
async def test_a_read_needs_consent_and_is_logged(network: LocalNetwork, role: str) -> None:
    patient = network.new_patient()
    async with (
        connect(network, A + role) as author,
        connect(network, B + role, B) as reader,
        connect(network, patient, B) as own,
    ):
        record = await author.write_record(condition(patient))
        network.wait_for_agreement()
        with pytest.raises(medlock.AccessDenied):
            await reader.read_record(record.id)
        consent = await own.grant_consent(B)
        assert (await own.verify(consent.transaction)).height == consent.height
        for client in (reader, own):
            assert (await client.read_record(record.id)).resource["code"] == {"text": "Asthma"}
        log = [each.entry.actor async for each in own.items(endpoints.ACCESSES, patient.id)]
        assert log == [reader.wallet.principal]
        await own.revoke_consent(consent.id)
        with pytest.raises(medlock.AccessDenied):
            await reader.read_record(record.id)
        with pytest.raises(medlock.ApiError, match="service wallet"):
            await own.verify(record.transaction)
    async with connect(network, A) as service:
        assert (await service.verify(record.transaction)).height == record.height


@pytest.mark.parametrize("is_canceled", [False, True])
async def test_writes_that_are_repeated_after_a_partition_are_stored_once(
    network: LocalNetwork, *, is_canceled: bool
) -> None:
    patient = network.new_patient()
    async with connect(network, patient) as own, connect(network, f"{A}-administrator") as admin:
        old, builder = await own.grant_consent(A), enrollment(admin)
    calls: list[tuple[User, str, Call]] = [
        (A, A, lambda client: client.write_record(condition(patient))),
        (patient, B, lambda client: client.write_record(condition(patient))),
        (patient, B, lambda client: client.grant_consent(B)),
        (patient, B, lambda client: client.revoke_consent(old.id)),
        (admin.wallet, B, lambda client: client.commit(builder)),
    ]

    async def fail(user: User, call: Call) -> None:
        async with connect(network, user, A, 60 if is_canceled else 3) as client:
            with pytest.raises(TimeoutError if is_canceled else medlock.OutcomeUnknown):
                await asyncio.wait_for(call(client), 2 if is_canceled else None)

    async def repeat(user: User, node: str, call: Call) -> None:
        async with connect(network, user, node) as client:
            assert (await call(client)).height

    network.wait_for_agreement()
    network.partition([A, B])
    await asyncio.gather(*(fail(user, call) for user, _, call in calls))
    network.heal()
    network.wait_for_agreement()
    for each in calls:
        await repeat(*each)
    assert counts(network, patient) == [3, 2]
    for each in calls[:3]:  # These calls have returned, so they are now new writes.
        await repeat(*each)
    assert counts(network, patient) == [5, 3]


async def test_identical_calls_are_one_write_only_if_they_share_a_key(
    network: LocalNetwork,
) -> None:
    patient = network.new_patient()
    async with (
        connect(network, A) as hospital,
        connect(network, patient) as own,
        connect(network, patient, B) as phone,
    ):
        for key, expected in ((None, [5, 2]), ("order-1", [7, 3]), ("order-1", [7, 3])):
            await asyncio.gather(
                *(
                    it.write_record(condition(patient), idempotency_key=key)
                    for it in (hospital, hospital, own, phone)
                ),
                *(own.grant_consent(B, idempotency_key=key) for _ in range(2)),
            )
            assert counts(network, patient) == expected
        await own.revoke_consent((await own.grant_consent(B, idempotency_key="order-1")).id)
        with pytest.raises(medlock.ApiError, match=r"consent\.since_revoked"):
            await own.grant_consent(B, idempotency_key="order-1")


async def test_an_expiry_is_final_only_after_a_later_block(network: LocalNetwork) -> None:
    user = f"{A}-administrator"
    network.partition(B)
    async with connect(network, user) as client, connect(network, user, B, 3) as cut_off:
        await client.commit(enrollment(client))  # The other nodes may first need a new primary.
        client.validity_ms, cut_off.validity_ms = 8_000, 5_000
        committed, lost = enrollment(client), enrollment(client)
        done, expiry_ms = await client.commit(committed), now_ms() + client.validity_ms
        with pytest.raises(medlock.OutcomeUnknown):
            await cut_off.commit(lost)
        await asyncio.sleep((expiry_ms - now_ms()) / 1_000)
        for builder in (committed, lost):
            with pytest.raises(medlock.OutcomeUnknown):
                await cut_off.commit(builder)
        await client.commit(enrollment(client))
        assert (await client.commit(committed)).height == done.height
        with pytest.raises(medlock.CommitRejected, match=r"transaction\.expired"):
            await client.commit(lost)


async def test_a_repeat_reports_the_rejection_of_the_first_attempt(network: LocalNetwork) -> None:
    card = medlock.card(medlock.new_wallet("device", A, random_bytes))
    network.partition([A, B])
    async with connect(network, f"{A}-administrator") as client:
        builders = [client.builder(), client.builder()]
        for builder in builders:
            builder.enroll(card)
            await client.submit(builder.sign_once(now_ms() + 300_000).raw, wait="accepted")
        network.heal()
        outcomes = await asyncio.gather(*map(client.commit, builders), return_exceptions=True)
        assert [getattr(it, "code", "") for it in outcomes] in (
            ["", "principal.exists"],
            ["principal.exists", ""],
        )


async def test_bad_arguments_store_nothing(network: LocalNetwork) -> None:
    patient = network.new_patient()
    resource = condition(patient)
    async with connect(network, patient) as own, connect(network, A, B) as elsewhere:
        changed = own.builder()
        changed.grant_consent(patient.id, await own.organization_id(A), medlock.Provision())
        await own.commit(changed)
        changed.grant_consent(patient.id, await own.organization_id(B), medlock.Provision())
        for code, call in {
            "builder.changed": own.commit(changed),
            "builder.empty": own.commit(own.builder()),
            "organization.unknown": own.grant_consent("nowhere"),
            "consent.standing": own.grant_consent(B, medlock.Provision("deny"), standing=True),
            "bundle.no_type": own.write_record({}),
            "json.malformed": own.write_record(resource | {"onsetAge": {"value": float("nan")}}),
            "category.malformed": own.write_record(resource, category="secret"),
            "idempotency_key.malformed": own.write_record(resource, idempotency_key=""),
            "patient.cannot_register": own.register_patient({}),
            "auth.scope": elsewhere.write_record(resource),
        }.items():
            with pytest.raises(medlock.MedlockError) as error:
                await call
            assert error.value.code == code
    assert counts(network, patient) == [1, 1]


def test_a_command_that_times_out_does_not_advise_a_blind_repeat(network: LocalNetwork) -> None:
    patient = network.new_patient()
    network.partition([A, B])
    with pytest.raises(subprocess.CalledProcessError) as error:
        network.run("consent", "grant", B, "--timeout", 3, user=patient)
    assert "check its outcome before" in " ".join(error.value.stderr.split())
