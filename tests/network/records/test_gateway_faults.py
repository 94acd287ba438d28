"""Dishonest, isolated and damaged gateways on real nodes. No record can be decrypted without a
logged access, and a request that must wait reports why."""

import asyncio
import re
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import aiohttp
import pytest

from client import endpoints
from client.builder import AccessClaim, Provision, ProxyScope, TransactionBuilder
from client.crypto.category import CategoryName
from client.errors import ApiError
from client.wallets.wallet import card, new_wallet
from ledger.ids import organization_owner
from tests.gateway.http.harness import Reply, observation, patient, transaction
from tests.network.gateways import DAY_MS, A, B, Gateways, StolenNode
from tests.network.harness import Testnet, medlock
from tests.support.databases import server
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
LOCAL_LOG = Path("gateway") / "local.log"


@pytest.fixture(scope="module")
def gateways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    network = Testnet(tmp_path_factory.mktemp("faults") / "testnet")
    network.up()
    made = Gateways(network)
    try:
        asyncio.run(made.enroll_staff())
        yield made
    finally:
        network.down()


class Case:
    """A patient of hospital A with one observation."""

    def __init__(self, pseudonym: bytes, record: bytes, general: CategoryName) -> None:
        self.pseudonym = pseudonym
        self.record = record
        self.general = general
        self.path = f"/Observation/{record.hex()}"


async def registered(gateways: Gateways, number: str) -> Case:
    places = await gateways.load(A, transaction(patient("Liz", number), observation()))
    owner, record = (bytes.fromhex(each.partition("/")[2]) for each in places)
    return Case(owner[:16], record, await gateways.general_key(owner[:16]))


async def grant_briefly(gateways: Gateways, case: Case) -> tuple[bytes, int]:
    """Grants a consent that expires soon, and returns its id and its expiry time.

    On a busy machine the consent may expire before it is committed, so each retry doubles the time.
    """
    valid_ms = 2_000
    while True:
        end_ms = time.time_ns() // 1_000_000 + valid_ms
        try:
            return await gateways.grant(case.pseudonym, Provision(valid_until_ms=end_ms)), end_ms
        except ApiError:
            if time.time_ns() // 1_000_000 < end_ms:
                raise
        valid_ms *= 2


@pytest.mark.guarantee("P3", "P5", "P33")
async def test_a_gateway_that_logged_no_access_cannot_decrypt(
    gateways: Gateways, tmp_path: Path
) -> None:
    case = await registered(gateways, "never-logged")
    # B has a consent, but gets no key until it logs an access on the chain.
    await gateways.grant(case.pseudonym, Provision())
    await gateways.network.wait_for_agreement()
    stolen = StolenNode(gateways.network, B, tmp_path)
    assert stolen.keys_of([case.general]) == set()
    own = StolenNode(gateways.network, A, tmp_path)
    keys = own.keys_of([case.general])
    async with gateways.network.api(B) as api:
        entry = (await api.get(endpoints.RECORD, case.record)).entry
    assert own.opens(case.record, entry, keys), "the author's own keys must decrypt the record"
    assert stolen.opens(case.record, entry, keys), (
        "B must have the ciphertext and lack only the key"
    )
    assert await gateways.key_grants(case.pseudonym) == []


async def test_every_node_rejects_expired_revoked_and_inapplicable_consents(
    gateways: Gateways,
) -> None:
    case = await registered(gateways, "expired")
    other = await gateways.grant(case.pseudonym, Provision(purposes=("HRESCH",)))
    elsewhere = await gateways.grant(case.pseudonym, Provision(categories=(random_bytes(16),)))
    gone = await gateways.grant(case.pseudonym, Provision())
    await gateways.revoke(case.pseudonym, gone)
    short, soon_ms = await grant_briefly(gateways, case)
    service = gateways.network.wallet(B)
    async with gateways.network.api(B) as api:

        async def is_over() -> bool:
            found = await api.get(
                endpoints.RECORD_DECISION, case.record, actor=service.principal, purpose="TREAT"
            )
            return found.at_ms >= soon_ms

        await async_until(is_over)
    for consent in (short, other, elsewhere, gone):
        claim = AccessClaim(
            case.pseudonym, service.principal, "TREAT", "consent", consent, (case.record,)
        )
        for node in (B, A, "wholesaler"):
            builder = gateways.builder(service)
            builder.log_access(claim)
            code = await gateways.rejection_code(node, builder, B)
            assert code.startswith("access."), code
    assert await gateways.key_grants(case.pseudonym) == []
    assert [each for each in await gateways.accesses(case.pseudonym) if each.entry.cited] == []
    assert (await gateways.get(B, case.path, "doctor-b")).status == 403
    allowed = await gateways.get(B, case.path, "doctor-b", purpose="HRESCH")
    assert allowed.status == 200


async def test_the_more_specific_consent_wins_and_a_tie_is_denied(
    gateways: Gateways,
) -> None:
    case = await registered(gateways, "contradicted")
    path = f"/Patient/{case.pseudonym.hex()}/$everything"
    await gateways.grant(case.pseudonym, Provision())
    assert (await gateways.get(B, path, "doctor-b")).status == 200
    await gateways.grant(case.pseudonym, Provision("deny"))
    await gateways.grant(case.pseudonym, Provision())  # The denial revoked the first permission.
    denied = await gateways.get(B, path, "doctor-b")
    assert (denied.status, denied.reason) == (403, "access.denied.consent.contradicted")
    named = [each["expression"][0] for each in denied.document["issue"][1:]]
    assert len(named) == 2
    effects = [(await gateways.get(B, f"/{each}")).document["provision"]["type"] for each in named]
    assert sorted(effects) == ["deny", "permit"]
    await gateways.grant(case.pseudonym, Provision(categories=(case.general.category,)))
    assert (await gateways.get(B, path, "doctor-b")).status == 200

    yesterday_ms = time.time_ns() // 1_000_000 - DAY_MS
    patient_wallet = gateways.patient(case.pseudonym)
    owner = organization_owner(B)
    builder = gateways.builder(patient_wallet)
    builder.grant_consent(case.pseudonym, owner, Provision(valid_from_ms=yesterday_ms))
    assert await gateways.rejection_code(A, builder) == "validity.retroactive"
    for stranger in (gateways.network.wallet(A), gateways.staff["doctor-b"]):
        builder = gateways.builder(stranger)
        builder.grant_consent(case.pseudonym, owner, Provision())
        assert await gateways.rejection_code(B, builder) == "sender.wrong_kind"
    builder = gateways.builder(patient_wallet)
    scope = ProxyScope(("consent",))
    builder.appoint_proxy(card(patient_wallet), patient_wallet.signing_key, scope, new=False)
    assert await gateways.rejection_code(A, builder) == "proxy.self_appointed"


async def test_a_proxy_acts_only_within_its_permissions_and_categories(gateways: Gateways) -> None:
    case = await registered(gateways, "represented")
    patient_wallet = gateways.patient(case.pseudonym)
    daughter = new_wallet("proxy", None, random_bytes)
    builder = gateways.builder(patient_wallet)
    scope = ProxyScope(("consent",), (case.general.category,))
    builder.appoint_proxy(card(daughter), daughter.signing_key, scope, new=True)
    await gateways.commit(A, builder)
    owner = organization_owner(B)

    def granting(provision: Provision) -> TransactionBuilder:
        made = gateways.builder(daughter)
        made.grant_consent(case.pseudonym, owner, provision)
        return made

    everything = granting(Provision())
    assert await gateways.rejection_code(A, everything) == "proxy.beyond_scope"
    requesting = gateways.builder(daughter)
    requesting.request_erasure(case.pseudonym)
    assert await gateways.rejection_code(B, requesting) == "proxy.beyond_scope"
    assert (await gateways.get(B, case.path, "doctor-b")).status == 403
    await gateways.commit(A, granting(Provision(categories=(case.general.category,))))
    await gateways.network.wait_for_agreement()
    assert (await gateways.get(B, case.path, "doctor-b")).status == 200


async def test_a_rebuilt_index_finds_the_same_records(gateways: Gateways) -> None:
    case = await registered(gateways, "indexed")
    search_path = f"/Observation?patient={case.pseudonym.hex()}"

    async def found() -> int:
        return int((await gateways.get(A, search_path)).document["total"])

    assert await found() == 1
    as_service = ("--node", A, "--as", A)
    sizes = gateways.network.run("gateway", "reindex", "--json", *as_service).document
    assert sizes.keys() == {"records", "events"}
    assert sizes["records"] >= 2
    assert re.search(rb"rebuild +done", gateways.network.run("status", *as_service).out)
    assert await found() == 1


async def test_only_a_standing_consent_works_while_the_authors_node_is_down(
    gateways: Gateways, tmp_path: Path
) -> None:
    standing, ordinary = [await registered(gateways, number) for number in ("standing", "ordinary")]
    keys = StolenNode(gateways.network, A, tmp_path).keys_of([standing.general])
    await gateways.grant(standing.pseudonym, Provision(), tuple(keys))
    await gateways.grant(ordinary.pseudonym, Provision())
    await gateways.network.wait_for_agreement()
    gateways.network.kill_and_wait(A)
    try:
        await gateways.network.commit(B)  # Otherwise the read could wait for a view change.
        served = await gateways.get(B, standing.path, "doctor-b")
        assert served.status == 200, served.body
        assert served.document["code"] == observation()["code"]
        last = (await gateways.accesses(standing.pseudonym, B))[-1]
        assert last.entry.records == (standing.record,)
        rejected = await gateways.get(B, ordinary.path, "doctor-b")
        assert (rejected.status, rejected.reason) == (503, "key.not_granted")
        assert rejected.issue["details"]["text"] == "waiting for hospital-a's node to grant the key"
        assert rejected.headers["Retry-After"]
        logged = len(await gateways.accesses(ordinary.pseudonym, B))
        listed = await gateways.get(B, f"/Condition?patient={ordinary.pseudonym.hex()}", "doctor-b")
        assert (listed.status, b"search.incomplete" in listed.body) == (200, True)
        assert len(await gateways.accesses(ordinary.pseudonym, B)) == logged
    finally:
        gateways.network.up()
    await gateways.network.wait_for_agreement()

    # Once A is back, it grants the key for the access that was logged meanwhile.
    async def is_served() -> bool:
        return (await gateways.get(B, ordinary.path, "doctor-b")).status == 200

    await async_until(is_served)


@pytest.mark.guarantee("G18")
async def test_cut_off_node_does_not_repeat_a_read_after_a_revocation(gateways: Gateways) -> None:
    case = await registered(gateways, "cut off")
    consent = await gateways.grant(case.pseudonym, Provision())
    await gateways.network.wait_for_agreement()
    assert (await gateways.get(B, case.path, "doctor-b")).status == 200
    await gateways.network.isolate(B)
    try:
        wallet = f"patient-{case.pseudonym.hex()}"
        gateways.network.run("consent", "revoke", consent.hex(), "--as", wallet, "--node", A)
        assert (await gateways.get(B, case.path, "doctor-b")).status == 503
    finally:
        gateways.network.local.heal()
    await gateways.network.wait_for_agreement()


@pytest.mark.guarantee("P62", "C3")
async def test_own_records_are_readable_without_a_quorum_and_logged_later(
    gateways: Gateways,
) -> None:
    case = await registered(gateways, "alone")
    before = len(await gateways.accesses(case.pseudonym))
    await gateways.network.wait_for_agreement()
    await gateways.network.isolate(A)
    try:
        for _ in range(2):
            read = await gateways.get(A, case.path, "doctor-a")
            assert read.status == 200, read.body
        written = observation(f"Patient/{case.pseudonym.hex()}")
        rejected = await gateways.post(A, "/Observation", written, "doctor-a")
        assert rejected.status == 503
        assert rejected.issue["expression"]
        note = gateways.network.path / "note"
        note.write_text("Unconscious")
        options = ("--patient", case.pseudonym.hex(), "--note-file", note, "--timeout", 2)
        gateways.network.run("emergency", "open", *options, "--as", "doctor-a", exit_code=6)
        assert (await gateways.network.get(A))["gateway"]["deferred"]["problem"] is None
    finally:
        gateways.network.local.heal()

    async with gateways.network.api(B) as api:

        async def deferred() -> list[bool]:
            found = [each async for each in api.items(endpoints.ACCESSES, case.pseudonym)]
            marks = [each.entry.deferred is not None for each in found]
            return marks if len(marks) == before + 2 else []

        assert (await async_until(deferred))[before:] == [True, True]
    await gateways.network.wait_for_agreement()
    found = await gateways.get(A, f"/AuditEvent?patient={case.pseudonym.hex()}&_sort=date")
    urls = [{one["url"] for one in each.get("extension", ())} for each in found.resources]
    assert sum("urn:medlock:extension:deferred" in each for each in urls) == 2


async def test_a_cut_off_node_signs_in_wallets_and_holds_back_their_changes(
    gateways: Gateways,
) -> None:
    case, network = await registered(gateways, "waiting"), gateways.network
    pseudonym, note = case.pseudonym.hex(), network.path / "note"
    note.write_text("Unconscious")
    as_patient = ("--as", f"patient-{pseudonym}", "--node", A)
    await network.wait_for_agreement()
    await network.isolate(A)
    try:
        without_tokens = Gateways(network, gateways.staff)
        assert (await without_tokens.get(A, case.path, "doctor-a")).status == 200
        for command in (
            ("consent", "grant", B, *as_patient),
            ("emergency", "open", "--patient", pseudonym, "--note-file", note, "--as", "doctor-a"),
        ):
            network.run(*command, "--timeout", 2, exit_code=6)
    finally:
        network.local.heal()
    await network.wait_for_agreement(idle=True)
    assert (await gateways.get(B, case.path, "doctor-b")).status == 200
    assert A.encode() in network.run("emergency", "list", *as_patient).out


@pytest.mark.guarantee("P62", "C23")
async def test_a_tampered_local_log_is_detected_and_no_entry_is_skipped(
    gateways: Gateways,
) -> None:
    case = await registered(gateways, "changed")
    before = len(await gateways.accesses(case.pseudonym))
    await gateways.network.wait_for_agreement()
    await gateways.network.isolate(A)
    path = gateways.network.path / A / LOCAL_LOG
    try:
        for _ in range(3):
            assert (await gateways.get(A, case.path, "doctor-a")).status == 200
        raw = path.read_bytes()
        size = (len(raw) - 48) // 3
        path.write_bytes(raw[: 48 + size] + raw[48 + 2 * size :])
    finally:
        gateways.network.local.heal()

    async def problem() -> str:
        return str((await gateways.network.get(A))["gateway"]["local_log"] or "")

    async def deferred_problem() -> str:
        return str((await gateways.network.get(A))["gateway"]["deferred"]["problem"] or "")

    assert "line" in await async_until(problem)
    assert "was modified" in await async_until(deferred_problem)
    log = b"".join(each.read_bytes() for each in (gateways.network.path / A / "log").iterdir())
    assert b"local log" in log

    async def has_sent_all() -> bool:
        return len(await gateways.accesses(case.pseudonym)) >= before + 3

    await async_until(has_sent_all, "the gateway to commit three lines")
    await gateways.network.commit(A)
    assert len(await gateways.accesses(case.pseudonym)) == before + 3, (
        "the running gateway must commit the line that was removed from the file"
    )


async def test_a_gateway_survives_a_kill_and_the_loss_of_its_database(gateways: Gateways) -> None:
    network, acknowledged = gateways.network, set()
    case = await registered(gateways, "rebuilt")
    await gateways.grant(case.pseudonym, Provision())
    subject = f"Patient/{case.pseudonym.hex()}"
    search = f"/Observation?subject={subject}&_count=100"
    settings, database = network.path / A / "node.toml", network.path / A / "gateway" / "gateway.db"
    original = settings.read_text()

    async def write() -> None:
        with suppress(aiohttp.ClientError, ConnectionError):
            while len(acknowledged) < 10:
                acknowledged.add((await gateways.create(A, observation(subject))).hex())
                if len(acknowledged) == 10:
                    network.kill_and_wait(A)

    async def search_at(node: str, path: str) -> Reply | None:
        reply = await gateways.get(node, path)
        assert reply.status in {200, 503}, reply.body
        return reply if reply.status == 200 else None

    async def is_complete() -> bool:
        reply = await async_until(lambda: search_at(A, search))
        return acknowledged <= {each["id"] for each in reply.resources}

    await asyncio.gather(write(), write(), write())
    network.up()
    assert len(acknowledged) >= 10
    assert await is_complete()

    network.kill_and_wait(A)
    for each in database.parent.glob("gateway.db*"):
        each.unlink()
    database.write_bytes(random_bytes(16_384))
    network.up()
    assert (await gateways.get(A, search)).reason == "database.wrong_key"
    assert b"[database.wrong_key]" in medlock("status", "--dir", network.path / A).out
    await network.commit(A)
    await async_until(lambda: search_at(B, case.path))
    database.unlink()
    assert await is_complete()

    network.kill_and_wait(A)
    setting = f'[gateway]\ndatabase = "{server().new_url()}"'
    changed = re.sub(r"(?m)^patient_systems = .*", 'patient_systems = ["urn:hospital-a"]', original)
    changed = changed.replace("urn:example:hospital-a:mrn", "urn:hospital-a")  # For HL7 v2 senders.
    settings.write_text(changed.replace("[gateway]", setting))
    try:
        network.up()
        assert await is_complete()
        server().crash()
        try:
            assert (await gateways.get(A, search)).reason == "database.unreachable"
            await network.commit(A)
        finally:
            server().start()

        async def has_recovered() -> bool:
            return (await network.get(A))["gateway"]["database"]["problem"] is None

        await async_until(has_recovered)  # Reads can succeed while the writer still reconnects.
        assert await is_complete()
        assert (await registered(gateways, "rebuilt")).pseudonym == case.pseudonym
    finally:
        settings.write_text(original)
        network.kill_and_wait(A)
        network.up()
