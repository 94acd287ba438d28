"""A client that keeps writing records with attachments."""

from client.builder import BuiltTransaction, TransactionBuilder
from client.crypto.category import Recipient
from ledger.ids import organization_owner
from tests.network.harness import Testnet, in_half_an_hour_ms
from tests.support.randomness import random_bytes


def record(network: Testnet) -> BuiltTransaction:
    """Returns a transaction that writes a record, with content and seals as attachments."""
    wallet = network.wallet("hospital-a")
    owner = organization_owner("hospital-a")
    builder = TransactionBuilder(network.network, wallet, random_bytes)
    recipients = (Recipient(owner, wallet.organization_keys[0].public),)
    builder.put(random_bytes(2_000), builder.open_category(owner, recipients))
    return builder.sign(in_half_an_hour_ms())


async def keep_putting(network: Testnet, node: str, acknowledged: list[BuiltTransaction]) -> None:
    """Writes records through `node` until canceled, and appends them to `acknowledged`."""
    async with network.api(node, "hospital-a") as api:
        while True:
            built = record(network)
            await api.submit(built.raw, built.attachments)
            acknowledged.append(built)
