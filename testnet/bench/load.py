"""Builds and sends benchmark load, which is signed in advance so that only the network is timed."""

import asyncio
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from client.api import Client
from client.builder import BuiltTransaction, Network, TransactionBuilder
from client.crypto.category import CategoryKey, Recipient
from client.genesis_file import load_genesis
from client.transport import Request, Transport
from client.wallets.wallet import Wallet, card, load_wallet, new_wallet
from client.wire import CONTENT_TYPE, SUBMISSION, Submission
from ledger.ids import organization_owner
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import RequestRejected
from testnet.creation import ADMINISTRATOR
from testnet.network import operating
from testnet.state import PASSPHRASE, Testnet

CONTENT: Final = (
    b'{"resourceType":"Observation","status":"final","code":{"text":"Body weight"},'
    b'"valueQuantity":{"value":71.4,"unit":"kg"}}'
)
"""The content of every benchmark record, before padding and encryption."""
VALID_MS: Final = 3_000_000
BODY_BYTES: Final = 512 << 10
_LENGTH_BYTES: Final = 4
_ENROLLMENTS_MAX: Final = 100
"""The enrollments in one transaction. Each takes about 1.3 kB."""
_FULL_S_MAX: Final = 60.0
_RETRY_S: Final = 0.2
"""The pause after a full mempool. It is short enough that the network does not run out of work."""


@dataclass(frozen=True, slots=True)
class Author:
    """A member that writes records as benchmark load, all under one category key."""

    network: Network
    wallet: Wallet
    key: CategoryKey

    def transaction(self, actions: int) -> BuiltTransaction:
        """Returns a signed transaction that writes new records. `actions` is their number."""
        builder = TransactionBuilder(self.network, self.wallet, os.urandom)
        for _ in range(actions):
            builder.put(CONTENT, self.key)
        return builder.sign(time.time_ns() // 1_000_000 + VALID_MS)

    def transactions(self, count: int, actions: int) -> list[BuiltTransaction]:
        return [self.transaction(actions) for _ in range(count)]


async def open_author(testnet: Testnet, member: str) -> Author:
    """Creates a record category for `member`, and returns a builder of transactions for it."""
    genesis = load_genesis(testnet.genesis)
    wallet = Directory(testnet.path / member).load_wallet(NodeConfig())
    network = Network(genesis.chain_id, genesis.hash)
    owner = organization_owner(member)
    builder = TransactionBuilder(network, wallet, os.urandom)
    key = builder.open_category(owner, (Recipient(owner, wallet.organization_keys[0].public),))
    built = builder.sign(time.time_ns() // 1_000_000 + VALID_MS)
    async with operating(testnet, node_for(testnet, member)) as transport:
        await Client(transport).submit(built.raw, built.attachments)
    return Author(network, wallet, key)


def node_for(testnet: Testnet, member: str) -> str:
    """Returns the node that takes the transactions of `member`: its own, or else the first one."""
    names = [node.name for node in testnet.nodes]
    if member in names:
        return member
    return names[0]


def administrator_of(testnet: Testnet, member: str) -> Wallet:
    passphrase = (testnet.wallets / PASSPHRASE).read_bytes().strip()
    return load_wallet(testnet.wallets / f"{member}{ADMINISTRATOR}.wallet", passphrase)


async def enroll_services(testnet: Testnet, member: str, count: int) -> list[Wallet]:
    """Enrolls `count` new services of `member` through its node, and returns their wallets."""
    genesis, administrator = load_genesis(testnet.genesis), administrator_of(testnet, member)
    wallets = [new_wallet("service", member, os.urandom) for _ in range(count)]
    network = Network(genesis.chain_id, genesis.hash)
    async with operating(testnet, member) as transport:
        for start in range(0, count, _ENROLLMENTS_MAX):
            builder = TransactionBuilder(network, administrator, os.urandom)
            for wallet in wallets[start : start + _ENROLLMENTS_MAX]:
                builder.enroll(card(wallet), ["TREAT"])
            await Client(transport).commit(builder)
    return wallets


def bodies(transactions: Sequence[BuiltTransaction]) -> list[bytes]:
    """Groups transactions into bodies of about `BODY_BYTES` for the API's batch endpoint."""
    made: list[bytes] = []
    chunks: list[bytes] = []
    size = 0
    for transaction in transactions:
        raw = SUBMISSION.encode(Submission(transaction.raw, transaction.attachments))
        chunks.append(len(raw).to_bytes(_LENGTH_BYTES, "big") + raw)
        size += len(raw)
        if size >= BODY_BYTES:
            made.append(b"".join(chunks))
            chunks, size = [], 0
    if chunks:
        made.append(b"".join(chunks))
    return made


async def post_batches(transport: Transport, made: Sequence[bytes]) -> None:
    """Posts the request bodies in `made` until every transaction is accepted. Raises
    `RequestRejected` for any rejection other than a mempool that is full for a short time."""
    for body in made:
        rest, deadline_s = body, time.monotonic() + _FULL_S_MAX
        while rest:
            rest = await _post_batch(transport, rest, may_retry=time.monotonic() < deadline_s)
            if rest:
                await asyncio.sleep(_RETRY_S)


async def _post_batch(transport: Transport, body: bytes, *, may_retry: bool) -> bytes:
    """Posts one body, and returns a body of the transactions that found the mempool full."""
    call = Request("POST", "/v1/transactions/batch", {}, body, {"Content-Type": CONTENT_TYPE})
    response = await transport.call(call)
    refused, start = [], 0
    for line in response.body.splitlines():
        end = start + _LENGTH_BYTES + int.from_bytes(body[start : start + _LENGTH_BYTES], "big")
        if may_retry and b'"mempool.full"' in line:
            refused.append(body[start:end])
        elif b'"accepted"' not in line:
            raise RequestRejected(f"the node rejected a benchmark batch: {line[:200].decode()}")
        start = end
    return b"".join(refused)
