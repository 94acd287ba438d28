"""Shows what a wallet's keys can decrypt, whatever the access rules say."""

from client.api import Client
from client.reading import OpenedRecord, RecordReader, category_name, open_record
from client.wallets.wallet import Wallet


async def decrypt(api: Client, wallet: Wallet, chain_id: str, record: bytes) -> OpenedRecord:
    """Decrypts `record` as software would that logs nothing."""
    reader = RecordReader(api, wallet, chain_id)
    listed = await reader.listed(record)
    content = listed.entry.content
    assert content is not None
    key = await reader.category_key(category_name(record, listed.entry, content))
    attachment = await api.attachment(content.ciphertext, of=listed)
    return open_record(attachment, record, listed.entry, key, chain_id)
