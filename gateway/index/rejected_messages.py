"""Remembers which goods the rejected HL7 v2 messages named, so that recalls can point to them.

Nothing about the patient is kept, because the message may have been rejected for naming the wrong
one. Each search term is a keyed hash in a `gateway.mark`, so it outlives the database.
"""

import hmac
from collections.abc import Collection, Iterable
from typing import Final

from client.recall_records import RejectedMessage
from gateway.core.chain import Chain
from gateway.core.follower import FollowedBlock
from gateway.core.marks import VALUE_BYTES, Marks
from gateway.database import Primary
from gateway.database.encrypted_map import EncryptedMap
from gateway.index.cleared_recalls import MATCH_ANY, ClearedRecalls
from gateway.index.record_index import BATCH_RECORDS_MAX
from gateway.keys.vault import Vault

SCHEMA: Final = Primary(
    "rejected",
    (
        """CREATE TABLE rejected_goods (term {bytes} NOT NULL, message {bytes} NOT NULL,
            time_ms bigint NOT NULL, PRIMARY KEY (term, message)) {clustered}""",
        "CREATE INDEX rejected_goods_message ON rejected_goods (message)",
    ),
)
_HALF: Final = VALUE_BYTES // 2
"""A mark has the start of a term's hash, followed by the start of its message's hash."""
Terms = Collection[tuple[str, str]]


class RejectedMessages:
    """Finds rejected messages by the record index's terms for goods. Synchronous methods block."""

    def __init__(self, chain: Chain, vault: Vault, cleared: ClearedRecalls) -> None:
        self._chain, self._database, self._cleared = chain, vault.database, cleared
        self._database.declare(SCHEMA)
        self._labels = EncryptedMap(self._database, "rejected")
        self._key = vault.derive_for_ids(b"reject terms")
        self.marks = Marks(chain, vault.derive_for_ids(b"reject marks"))
        self._may_exist = True
        """Spares accepted messages a query. Only `follow` uses it, which runs once at a time."""

    async def add(self, digest: bytes, sender: str, control_id: str, terms: Terms) -> None:
        """Commits the `terms` of the message with the hash `digest`, unless it is a repeat. Raises
        the errors of `Chain.send`."""
        chain, message = self._chain, digest[:_HALF]
        if await chain.in_thread(lambda: self._labels.get(message)) is None:
            fitting = terms if len(terms) <= chain.parameters().actions_max else MATCH_ANY
            await chain.commit_actions(*(self.marks.of(self._hash(it) + message) for it in fitting))
            label = f"{sender} {control_id}".encode()
            await chain.in_thread(lambda: self._labels.put(message, label))

    def follow(self, block: FollowedBlock, accepted: Iterable[bytes]) -> None:
        """Stores the terms in `block`, and forgets the messages whose hashes it has `accepted`."""
        if new := [
            (it[:_HALF], it[_HALF:], block.timestamp_ms) for it in self.marks.values_in(block)
        ]:
            self._may_exist = True
            with self._database.writing() as rows:
                insert = "INSERT INTO rejected_goods (term, message, time_ms) VALUES (?, ?, ?)"
                rows.many(f"{insert} ON CONFLICT DO NOTHING", new)
            self._cleared.forget()
        self._may_exist = self._may_exist and self.exist()
        for message in (each[:_HALF] for each in accepted if self._may_exist):
            with self._database.reading() as rows:
                is_noted = rows.one("SELECT 1 FROM rejected_goods WHERE message = ?", (message,))
            if is_noted:
                with self._database.writing() as rows:
                    rows.run("DELETE FROM rejected_goods WHERE message = ?", (message,))
                    self._labels.remove(message)

    def exist(self) -> bool:
        with self._database.reading() as rows:
            return rows.one("SELECT 1 FROM rejected_goods LIMIT 1") is not None

    def newest(self, terms: Terms, limit: int) -> list[RejectedMessage]:
        """Returns up to `limit` messages that may have one of `terms`, newest first."""
        hashes = [self._hash(it) for it in (*terms, *MATCH_ANY)] if self.exist() else []
        select = "SELECT DISTINCT time_ms, message FROM rejected_goods WHERE term IN ({})"
        select += " ORDER BY time_ms DESC LIMIT ?"
        found = set[tuple[int, bytes]]()
        with self._database.reading() as rows:
            for start in range(0, len(hashes), BATCH_RECORDS_MAX):
                part = hashes[start : start + BATCH_RECORDS_MAX]
                query = select.format(", ".join("?" * len(part)))
                found.update((time_ms, it) for time_ms, it in rows.all(query, (*part, limit)))
            return [self._described(*each) for each in sorted(found, reverse=True)[:limit]]

    def _described(self, time_ms: int, message: bytes) -> RejectedMessage:
        sender, _, control_id = (self._labels.get(message) or b"").decode().partition(" ")
        return RejectedMessage(time_ms, sender, control_id)

    def _hash(self, term: tuple[str, str]) -> bytes:
        return hmac.digest(self._key, ascii(term).encode(), "sha256")[:_HALF]
