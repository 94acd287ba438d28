"""Remembers which goods were named by the HL7 v2 messages, FHIR writes and EPCIS requests that
were not stored, so that recalls can point to them. All are called rejected messages here.

Nothing about the patient is kept, because the message may have been rejected for naming the wrong
one. Each search term is a keyed hash in a `gateway.mark`, so it outlives the database.
"""

import hmac
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from client.supply.recall_records import RejectedMessage
from gateway.core.chain import Chain
from gateway.core.follower import FollowedBlock
from gateway.core.marks import VALUE_BYTES, Marks
from gateway.database import Primary
from gateway.database.encrypted_map import EncryptedMap
from gateway.fhir.search.parameters import MATCH_ANY, USED_IDENTIFIER
from gateway.index.record_index import BATCH_RECORDS_MAX
from gateway.keys.vault import Vault
from ledger.ids import SUFFIX_BYTES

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
_DISMISSED: Final = bytes(_HALF)
"""Replaces the term in a mark that takes its message off the list."""
_TERMS_MAX: Final = 2_000
"""Limits the chain's space for one message. With more terms, it matches any recall."""
DROPPED_JOB: Final = ("epcis", "dropped")
"""The term of the EPCIS jobs of blocked callers, and of invalid requests with outside sales."""
Terms = Collection[tuple[str, str]]


class Note(NamedTuple):
    """What is kept of a message. `sender` and `label` are those of a `RejectedMessage`."""

    sender: str
    label: str
    terms: set[tuple[str, str]]


def record_term(record: bytes) -> tuple[str, str]:
    """Returns the term of a reference to a drug or device. It uses only the end of the record's ID,
    which a client-assigned id determines even before the record exists."""
    return "_id", record[-SUFFIX_BYTES:].hex()


def identifier_term(value: str) -> tuple[str, str]:
    """Returns the term of a reference to a drug or device by its identifier."""
    return USED_IDENTIFIER, value


class RejectedMessages:
    """Finds rejected messages by the record index's terms for goods. Synchronous methods block."""

    def __init__(self, chain: Chain, vault: Vault) -> None:
        self._chain, self._database = chain, vault.database
        self._database.declare(SCHEMA)
        self._labels = EncryptedMap(self._database, "rejections")
        """Each message's block height, sender and label, separated by spaces."""
        self._key = vault.derive_for_ids(b"reject terms")
        self.marks = Marks(chain, vault.derive_for_ids(b"reject marks"))
        self._may_exist: bool | None = None

    def hash_of(self, data: bytes) -> bytes:
        return hmac.digest(self._key, data, "sha256")[:_HALF]

    async def may_exist(self) -> bool:
        """Returns False if no message is listed, which spares accepted ones all further work."""
        if self._may_exist is None:
            self._may_exist = await self._chain.in_thread(self.exist) or bool(self._may_exist)
        return self._may_exist

    async def add(self, notes: Mapping[bytes, Note]) -> None:
        """Commits the terms of each message that is not a repeat. The keys are the messages' keyed
        hashes. Raises the errors of `Chain.send`."""
        new = {digest[:_HALF]: note for digest, note in notes.items()}

        def values() -> list[bytes]:
            missing = (it for it in new if self._labels.get(it) is None)
            terms = {
                it: new[it].terms if len(new[it].terms) <= _TERMS_MAX else MATCH_ANY
                for it in missing
            }
            return [self._hash(term) + it for it, each in terms.items() for term in each]

        def store_labels(height: int) -> None:
            with self._database.writing():
                for message, note in new.items():
                    self._labels.put(message, f"{height} {note.sender} {note.label}".encode())

        if new and (found := await self._chain.in_thread(values)):
            self._may_exist = True
            heights = await self._commit(found)
            await self._chain.in_thread(lambda: store_labels(heights[0]))

    async def dismiss(self, messages: Collection[bytes]) -> int:
        """Takes the messages with these IDs off the list, and returns how many were on it. Raises
        the errors of `Chain.send`."""
        listed = await self._chain.in_thread(lambda: self._listed(messages)) if messages else []

        def remove_labels() -> None:
            with self._database.writing():
                for each in listed:
                    self._labels.remove(each)

        if listed:
            await self._commit([_DISMISSED + each for each in listed])
            # Until `follow` runs, another rejection would otherwise look like a repeat.
            await self._chain.in_thread(remove_labels)
        return len(listed)

    async def _commit(self, values: list[bytes]) -> list[int]:
        """Commits marks, and returns the heights of their blocks."""
        size = self._chain.parameters().actions_max
        parts = (map(self.marks.of, values[it : it + size]) for it in range(0, len(values), size))
        return [(await self._chain.commit_actions(*each)).height for each in parts]

    def follow(self, block: FollowedBlock, accepted: Iterable[bytes]) -> None:
        """Applies the marks in `block`, and forgets the messages whose hashes it has `accepted`."""
        if marks := [(it[:_HALF], it[_HALF:]) for it in self.marks.values_in(block)]:
            self._may_exist = True
            insert = "INSERT INTO rejected_goods (term, message, time_ms) VALUES (?, ?, ?)"
            insert += " ON CONFLICT DO NOTHING"
            with self._database.writing() as rows:
                for term, message in marks:
                    if term == _DISMISSED:
                        self._remove([message], block.height)
                    else:
                        rows.run(insert, (term, message, block.timestamp_ms))
        if self._may_exist is not False and (listed := self._listed(it[:_HALF] for it in accepted)):
            self._remove(listed, block.height)

    def _listed(self, messages: Iterable[bytes]) -> list[bytes]:
        # A new message may have only its label, and after a rebuild, only its rows.
        select = "SELECT 1 FROM rejected_goods WHERE message = ? LIMIT 1"
        with self._database.reading() as rows:
            return [it for it in messages if rows.one(select, (it,)) or self._labels.get(it)]

    def _remove(self, messages: list[bytes], height: int) -> None:
        with self._database.writing() as rows:
            for each in messages:
                rows.run("DELETE FROM rejected_goods WHERE message = ?", (each,))
                if int(self._label(each)[0]) <= height:  # It may have been rejected again since.
                    self._labels.remove(each)

    def exist(self) -> bool:
        with self._database.reading() as rows:
            return rows.one("SELECT 1 FROM rejected_goods LIMIT 1") is not None

    def newest(self, terms: Terms, limit: int) -> list[RejectedMessage]:
        """Returns up to `limit` messages that have one of `terms`, newest first."""
        hashes = [self._hash(it) for it in terms] if self.exist() else []
        select = "SELECT message, max(time_ms) FROM rejected_goods WHERE term IN ({})"
        select += " GROUP BY message ORDER BY 2 DESC LIMIT ?"
        found = Counter[bytes]()
        with self._database.reading() as rows:
            for start in range(0, len(hashes), BATCH_RECORDS_MAX):
                part = hashes[start : start + BATCH_RECORDS_MAX]
                query = select.format(", ".join("?" * len(part)))
                found |= Counter(dict(rows.all(query, (*part, limit))))
            newest = found.most_common(limit)
            return [RejectedMessage(it, time_ms, *self._label(it)[1:]) for it, time_ms in newest]

    def _label(self, message: bytes) -> list[str]:
        return (self._labels.get(message) or b"0  ").decode().split(" ", 2)

    def _hash(self, term: tuple[str, str]) -> bytes:
        return self.hash_of(ascii(term).encode())
