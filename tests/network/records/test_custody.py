"""Real nodes grant, rotate and delete keys, and attest erasures, without operator action."""

from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import pytest

from chain.codec import Codec
from client.builder import AccessClaim, Provision, TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, open_category_key
from client.crypto.content import content_id_of, reference_of
from client.errors import ApiError, NotARecipient, Tampered
from client.genesis_file import load_genesis
from client.wallets.wallet import Wallet, card, new_wallet
from client.writing import organization_recipient
from ledger.ids import access_id, organization_owner
from ledger.schema.care import ATTESTATION, ErasureApprove, ErasureRequest
from ledger.schema.consent import ConsentRevoke
from ledger.schema.record import EPOCH, KEY_GRANT
from tests.network.harness import NODES, Testnet, in_half_an_hour_ms
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until

pytestmark = pytest.mark.network
A, B = "hospital-a", "hospital-b"
CANARY = b'{"resourceType":"Condition","note":"a canary that is sealed"}'


class Case:
    """A patient of hospital A, with helpers that act on their records through `/v1`."""

    def __init__(self, network: Testnet) -> None:
        self.network = network
        self.patient = new_wallet("patient", None, random_bytes)
        self.attachments: list[bytes] = []
        self.general = CategoryName(self.patient.principal, bytes(16), bytes(16), 0)

    def builder(self, sender: Wallet) -> TransactionBuilder:
        return TransactionBuilder(self.network.network, sender, random_bytes)

    async def commit(self, node: str, builder: TransactionBuilder, wallet: str = "") -> int:
        """Commits the transaction through `node`, and returns the height once all nodes have it."""
        built = builder.sign(in_half_an_hour_ms())
        self.attachments += built.attachments
        async with self.network.api(node, wallet or node) as api:
            done = await api.submit(built.raw, built.attachments)
        assert done.result is not None
        assert done.result.ok, done.result
        assert done.height is not None
        await self.network.wait_for_agreement(done.height)
        return done.height

    async def register(self) -> bytes:
        """Registers the patient with one record, and returns the record id."""
        async with self.network.api(A) as api:
            members = {each.id: each for each in await api.members()}
        builder = self.builder(self.network.wallet(A))
        patient = card(self.patient)
        key = builder.register_patient(
            patient, self.patient.signing_key, organization_recipient(members[A])
        )
        record = builder.put(CANARY, key)
        self.general = key.name
        await self.commit(A, builder)
        return record

    async def grant(self) -> bytes:
        builder = self.builder(self.patient)
        provision = Provision("permit", ("TREAT",), (self.general.category,))
        consent = builder.grant_consent(self.patient.principal, organization_owner(B), provision)
        await self.commit(B, builder)
        return consent

    async def log(self, consent: bytes, record: bytes) -> bytes:
        """Logs an access to `record` by hospital B's service, and returns the access id."""
        wallet = self.network.wallet(B)
        builder = self.builder(wallet)
        claim = AccessClaim(
            self.patient.principal, wallet.principal, "TREAT", "consent", consent, (record,)
        )
        access = builder.log_access(claim)
        height = await self.commit(B, builder)
        async with self.network.api(B) as api:
            block = await api.get_json(f"/v1/blocks/{height}")
        return access_id(access, block["header"]["timestamp_ms"])

    async def entry[T](self, node: str, key: bytes, codec: Codec[T]) -> T | None:
        """Returns the proven state entry for `key`, or None if there is none."""
        async with self.network.api(node) as api:
            response = await api.state(key, load_genesis(self.network.path / "genesis.json"))
        return None if response.value is None else codec.decode(response.value)

    async def wait_for_entry[T](self, node: str, key: bytes, codec: Codec[T]) -> T:
        """Waits until the state has `key`, and returns the entry."""
        found = await async_until(lambda: self.entry(node, key, codec))
        assert found is not None
        return found

    async def opened(self, by: str, digest: bytes, epoch: int) -> CategoryKey:
        """Unseals the key of `epoch` from an attachment with the wallet of hospital `by`."""
        async with self.network.api(by) as api:
            seals = await api.attachment(digest)
        keyring = self.network.wallet(by).keyring()
        return open_category_key(seals, self.name(epoch), self.network.network.chain_id, keyring)

    def name(self, epoch: int) -> CategoryName:
        each = self.general
        return CategoryName(each.owner, each.category, each.author, epoch)


async def test_a_key_is_granted_after_a_logged_access_and_rotated_after_revocation(
    network: Testnet,
) -> None:
    case = Case(network)
    record = await case.register()
    consent = await case.grant()
    state_key = KEY_GRANT.key(*_key(case.name(0)), organization_owner(B))
    assert await case.entry(B, state_key, KEY_GRANT) is None
    access = await case.log(consent, record)
    granted = await case.wait_for_entry(B, state_key, KEY_GRANT)
    assert granted.access == access
    old = await case.opened(B, granted.sealed, 0)
    builder = case.builder(case.patient)
    builder.add(ConsentRevoke(consent))
    await case.commit(B, builder)
    rotated = await case.wait_for_entry(B, EPOCH.key(*_key(case.name(1))), EPOCH)
    # New records use a key that is not sealed to B, and B's old key does not decrypt them.
    with pytest.raises(NotARecipient):
        await case.opened(B, rotated.seals, 1)
    await network.wait_for_agreement()
    fresh = await case.opened(A, rotated.seals, 1)
    builder = case.builder(network.wallet(A))
    later = builder.put(CANARY, fresh)
    await case.commit(A, builder)
    chain_id = network.network.chain_id
    for key in (old, CategoryKey(case.name(1), old.secret)):
        with pytest.raises(Tampered):
            reference_of(case.attachments[-1], content_id_of(key, chain_id, later, 1), key)
    assert (
        await case.entry(B, KEY_GRANT.key(*_key(case.name(1)), organization_owner(B)), KEY_GRANT)
        is None
    )
    assert fresh.secret not in stored_bytes(network.path / B)


@pytest.mark.slow
async def test_erasure_removes_the_data_from_every_disk_and_all_nodes_attest_it(
    network: Testnet,
) -> None:
    case = Case(network)
    record = await case.register()
    await case.log(await case.grant(), record)
    granted = KEY_GRANT.key(*_key(case.name(0)), organization_owner(B))
    entry = await case.wait_for_entry(A, granted, KEY_GRANT)
    async with network.api(A) as api:
        case.attachments.append(await api.attachment(entry.sealed))
    await network.wait_for_agreement()
    for name in NODES:
        held = stored_bytes(network.path / name)
        assert all(each in held for each in case.attachments), name
    builder = case.builder(case.patient)
    erasure = builder.new_case(case.patient.principal)
    builder.add(ErasureRequest(erasure, None, ()))
    await case.commit(A, builder)
    builder = case.builder(network.wallet(f"{A}-administrator"))
    builder.add(ErasureApprove(erasure))
    await case.commit(A, builder, f"{A}-administrator")
    for name in NODES:
        state_key = ATTESTATION.key(erasure, organization_owner(name))
        attestation = await case.wait_for_entry(A, state_key, ATTESTATION)
        assert attestation.organization == name
        disk = stored_bytes(network.path / name)
        for each in case.attachments:
            assert not any(each[at : at + 32] in disk for at in range(0, len(each) - 32, 32)), name
        async with network.api(name) as api:
            with pytest.raises(ApiError) as gone:
                await api.attachment(entry.sealed)
        assert (gone.value.status, gone.value.code) == (HTTPStatus.GONE, "attachment.erased")
    gateway = (await network.get(A))["gateway"]
    assert gateway["deferred"] == {"waiting": 0, "problem": None}
    assert {"grants", "rotation", "erasure"} <= set(gateway["consumers"])


def stored_bytes(directory: Path) -> bytes:
    """Returns the contents of all files of a node, except its keys and wallets."""
    while True:
        with suppress(FileNotFoundError):  # LevelDB compacted a file away; read again.
            return b"".join(
                each.read_bytes()
                for each in sorted(directory.rglob("*"))
                if each.is_file() and each.parent.name != "keys"
            )


def _key(name: CategoryName) -> tuple[bytes, bytes, bytes, int]:
    return name.owner, name.category, name.author, name.epoch
