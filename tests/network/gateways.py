"""The gateways of two hospitals on real nodes, as staff and patients use them: FHIR requests with
tokens, and transactions signed by wallets."""

import json
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from io import BytesIO
from pathlib import Path
from shutil import copytree
from typing import Any

import aiohttp
import pytest

from chain.codec import Codec
from chain.errors import InvalidMessage
from chain.ownership import is_hash_of
from chain.transaction import BODY, SIGNED
from client import endpoints
from client.api import connect
from client.builder import Provision, TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, open_category_key
from client.errors import ApiError, NotARecipient, Tampered
from client.genesis_file import load_genesis
from client.models.patients import ListedAccess, ListedKeyGrant
from client.reading import category_name, open_record
from client.wallets.wallet import Wallet, card
from client.writing import organization_recipient
from gateway.http.fhir.context import BASE
from gateway.keys.vault import open_vault
from ledger.ids import emergency_summary, organization_owner
from ledger.schema.care import ErasureApprove
from ledger.schema.consent import ConsentRevoke
from ledger.schema.consortium import ProposalVote, Subject
from ledger.schema.record import RecordEntry
from node.operator.directory import Directory
from node.operator.keys import find_passphrase, load_service_wallet
from storage.attachments import AttachmentStore
from storage.integrity import open_store
from testnet.state import load_testnet
from tests.gateway.http.harness import Reply
from tests.network.harness import Testnet, in_half_an_hour_ms
from tests.support.randomness import random_bytes
from tests.support.vaults import stored_key
from tests.support.waiting import TIMEOUT_S, async_until

A, B = "hospital-a", "hospital-b"
STAFF = (("doctor-a", "clinician", A), ("doctor-b", "clinician", B), ("auditor-a", "auditor", A))
VOTERS = (A, "manufacturer", "wholesaler", "pharmacy")
"""Over two thirds of the members other than hospital B. The pharmacy votes without a node."""
DAY_MS = 86_400_000


@dataclass
class Gateways:
    """A client that acts at any node as a member of `staff` or as the organization's service."""

    network: Testnet
    staff: dict[str, Wallet] = field(default_factory=dict)
    errors: list[Reply] = field(default_factory=list)
    """Every response with a status of 300 or above."""
    _tokens: dict[tuple[str, str], str] = field(default_factory=dict)

    async def enroll_staff(self) -> None:
        for name, kind, organization in STAFF:
            wallet = load_testnet(self.network.path).new_wallet(name, kind, organization)  # type: ignore[arg-type]
            administrator = f"{organization}-administrator"
            builder = self.builder(self.network.wallet(administrator))
            builder.enroll(card(wallet))
            await self.commit(organization, builder, administrator)
            self.staff[name] = wallet

    # FHIR.

    async def request(
        self, node: str, method: str, path: str, who: str = "", **request: Any
    ) -> Reply:
        """Sends a request as `who`. `resource` becomes the body, and `purpose` the purpose of
        use."""
        url = path if path.startswith("http") else self.network.base(node) + BASE + path
        headers = dict(request.pop("headers", {}))
        if (purpose := request.pop("purpose", None)) is not None:
            headers["Purpose-Of-Use"] = purpose
        if "resource" in request:
            request["data"] = json.dumps(request.pop("resource")).encode()
            headers["Content-Type"] = "application/fhir+json"
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT_S)) as session:
            for _ in range(2):
                headers["Authorization"] = f"Bearer {await self.token(node, who or node)}"
                raw = request.get("data")  # aiohttp warns about large bodies that are not streams.
                body = {"data": BytesIO(raw)} if isinstance(raw, bytes) else {}
                async with session.request(
                    method, url, headers=headers, **request | body
                ) as response:
                    reply = Reply(response.status, response.headers, await response.read())
                if reply.status != 401:
                    break
                # The node has restarted, or newer tokens have displaced this one.
                self._tokens.pop((node, who or node), None)
        if reply.status >= 300:
            self.errors.append(reply)
        return reply

    async def get(self, node: str, path: str, who: str = "", **request: Any) -> Reply:
        return await self.request(node, "GET", path, who, **request)

    async def post(self, node: str, path: str, resource: Any, who: str = "") -> Reply:
        return await self.request(node, "POST", path, who, resource=resource)

    async def create(self, node: str, resource: Any, who: str = "") -> bytes:
        """Creates `resource` and returns its record id."""
        reply = await self.post(node, f"/{resource['resourceType']}", resource, who)
        assert reply.status == 201, reply.body
        return bytes.fromhex(reply.document["id"])

    async def load(self, node: str, bundle: Any) -> list[str]:
        """Posts a transaction bundle and returns the `Type/id` of each entry."""
        reply = await self.post(node, "", bundle)
        assert reply.status == 200, reply.body
        entries = reply.document["entry"]
        return [each["response"]["location"].partition("/_history")[0] for each in entries]

    async def token(self, node: str, who: str) -> str:
        if (node, who) not in self._tokens:
            wallet = self.staff.get(who) or self.network.wallet(who)
            identity = (wallet.principal, wallet.signing_key)
            async with connect(self.network.base(node), identity) as api:
                self._tokens[node, who] = (await api._transport.token()).text
        return self._tokens[node, who]

    async def alerts(self, node: str, who: str, after: int) -> AsyncIterator[dict[str, Any]]:
        """Yields the alerts for `who` from the blocks above height `after`, forever."""
        url = f"{self.network.base(node)}/v1/events?after={after}"
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT_S)) as session:
            headers = {"Authorization": f"Bearer {await self.token(node, who)}"}
            async with session.get(url, headers=headers) as response:
                assert response.status == 200
                kind = b""
                async for line in response.content:
                    name, _, value = line.strip().partition(b": ")
                    if name == b"event":
                        kind = value
                    elif name == b"data" and kind == b"alert":
                        yield json.loads(value)

    # Transactions.

    def patient(self, pseudonym: bytes) -> Wallet:
        """Returns the wallet that was created when the patient was registered."""
        return self.network.wallet(f"patient-{pseudonym.hex()}")

    def builder(self, sender: Wallet) -> TransactionBuilder:
        return TransactionBuilder(self.network.network, sender, random_bytes)

    async def commit(
        self,
        node: str,
        builder: TransactionBuilder,
        wallet: str = "",
        *,
        read_at: tuple[str, ...] = (A, B),
    ) -> int:
        """Commits the transaction through `node`, waits until the nodes in `read_at` have its
        block, and returns the height. The node's service submits it unless `wallet` is given."""
        built = builder.sign(in_half_an_hour_ms())
        async with self.network.api(node, wallet or node) as api:
            done = await api.submit(built.raw, built.attachments)
        assert done.result is not None
        assert done.result.ok, done.result
        assert done.height is not None
        for name in read_at:
            if name != node:
                await self.network.wait_for_height(name, done.height)
        return done.height

    async def rejection_code(self, node: str, builder: TransactionBuilder, wallet: str = "") -> str:
        """Submits a transaction that must be rejected, and returns the error code."""
        with pytest.raises(ApiError) as rejected:
            await self.commit(node, builder, wallet)
        return rejected.value.code

    async def grant(
        self,
        pseudonym: bytes,
        provision: Provision,
        standing: tuple[CategoryKey, ...] = (),
    ) -> bytes:
        """Grants hospital B a consent, and returns its id once B's node has it."""
        builder = self.builder(self.patient(pseudonym))
        reader = None
        if standing:
            async with self.network.api(A) as api:
                members = {each.id: each for each in await api.members()}
            reader = organization_recipient(members[B])
        owner = organization_owner(B)
        consent = builder.grant_consent(pseudonym, owner, provision, standing, reader)
        await self.commit(A, builder)
        return consent

    async def revoke(self, pseudonym: bytes, consent: bytes) -> None:
        builder = self.builder(self.patient(pseudonym))
        builder.add(ConsentRevoke(consent))
        await self.commit(A, builder)

    async def decide(self, subject: Subject) -> bytes:
        """Passes a proposal with the votes of `VOTERS`. Returns its id once every node has it."""
        builder = self.builder(self.network.wallet(f"{VOTERS[0]}-administrator"))
        proposal = builder.open_proposal(subject)
        await self.commit(A, builder)
        for voter in VOTERS:
            builder = self.builder(self.network.wallet(f"{voter}-administrator"))
            builder.add(ProposalVote(proposal, "for"))
            height = await self.commit(A, builder)
        await self.network.wait_for_agreement(height)
        return proposal

    async def erase(self, pseudonym: bytes) -> bytes:
        """Requests erasure as the patient and approves it until it is complete. Returns its id."""
        builder = self.builder(self.patient(pseudonym))
        erasure = builder.request_erasure(pseudonym)
        await self.commit(A, builder)
        controller = f"{A}-administrator"
        async with self.network.api(A) as api:
            while True:
                builder = self.builder(self.network.wallet(controller))
                builder.add(ErasureApprove(erasure))
                await self.commit(A, builder, controller)
                entries = {
                    each.id: each.entry async for each in api.items(endpoints.ERASURES, pseudonym)
                }
                if entries[erasure].status == "erased":
                    return erasure

    # Queries.

    async def general_key(self, pseudonym: bytes, node: str = A) -> CategoryName:
        """Returns the name of the current key for the patient's general records at hospital A."""
        async with self.network.api(node) as api:
            found = [
                CategoryName(each.owner, each.category, each.author, each.entry.epoch)
                async for each in api.items(endpoints.CATEGORIES, pseudonym)
                if each.category != emergency_summary(pseudonym)
            ]
        return found[0]

    async def accesses(self, pseudonym: bytes, node: str = A) -> list[ListedAccess]:
        async with self.network.api(node) as api:
            return [each async for each in api.items(endpoints.ACCESSES, pseudonym)]

    async def key_grants(self, pseudonym: bytes, node: str = A) -> list[ListedKeyGrant]:
        async with self.network.api(node) as api:
            return [each async for each in api.items(endpoints.KEY_GRANTS, pseudonym)]

    async def wait_for_entry[T](self, node: str, key: bytes, codec: Codec[T]) -> T:
        """Waits until the state has `key`, verifies the proof and returns the entry."""
        genesis = load_genesis(self.network.path / "genesis.json")
        async with self.network.api(node) as api:

            async def found() -> bytes | None:
                return (await api.state(key, genesis)).value

            value = await async_until(found)
        assert value is not None
        return codec.decode(value)


class StolenNode:
    """An attacker's copy of a node's directory, including all of the organization's keys."""

    def __init__(self, network: Testnet, node: str, folder: Path) -> None:
        directory = Directory(network.path / node)
        self._copy = Directory(folder / f"{node}-{random_bytes(4).hex()}")
        network.pause(node)
        try:
            copytree(directory.path, self._copy.path)
        finally:
            network.testnet("resume", node)
        self._network = network
        self._passphrase = find_passphrase(directory.keys_path)
        self._wallet = load_service_wallet(self._copy.keys_path, self._passphrase)
        self._attachments = tuple(self._every_attachment())

    def keys_of(self, names: Iterable[CategoryName]) -> set[CategoryKey]:
        """Returns those of the named keys that the vault or any seal in the directory yields."""
        wanted = tuple(names)
        vault = open_vault(self._copy.path, self._passphrase, self._wallet.author, random_bytes)
        try:
            found = {key for name in wanted if (key := stored_key(vault, name)) is not None}
        finally:
            vault.close()
        for raw in self._attachments:
            for name in wanted:
                with suppress(NotARecipient, Tampered, InvalidMessage):
                    found.add(self._unsealed(raw, name))
        return found

    def opens(self, record: bytes, entry: RecordEntry, keys: Iterable[CategoryKey]) -> bool:
        """Returns whether any of `keys`, whatever its name, decrypts the record version `entry`."""
        name = category_name(record, entry, entry.content) if entry.content else None
        assert name is not None, "the record has no content"
        content = next(
            each
            for each in self._attachments
            if entry.content and is_hash_of(entry.content.ciphertext, each)
        )
        for key in keys:
            renamed = CategoryKey(name, key.secret)
            with suppress(Tampered):
                open_record(content, record, entry, renamed, self._network.network.chain_id)
                return True
        return False

    def _unsealed(self, raw: bytes, name: CategoryName) -> CategoryKey:
        chain_id = self._network.network.chain_id
        return open_category_key(raw, name, chain_id, self._wallet.keyring())

    def _every_attachment(self) -> Iterator[bytes]:
        """Yields every stored attachment that a block of the copied chain refers to."""
        store = open_store(self._copy.data_path, self._copy.genesis().hash)
        attachments = AttachmentStore.open(self._copy.attachments_path, lambda: 0)
        try:
            tip = store.tip()
            assert tip is not None
            for height in range(1, tip.header.height + 1):
                block = store.block(height)
                assert block is not None
                for raw in block.transactions:
                    for each in BODY.decode(SIGNED.decode(raw).body).attachments:
                        if attachments.has(each.hash):
                            yield attachments.read(each.hash)
        finally:
            attachments.close()
            store.close()
