"""The inbox: the HL7 v2 messages, FHIR writes and EPCIS requests that were not stored.

Each such entry is a `gateway.mark`, so its existence outlives the database. Everything else about
it is only in the database, where its content is encrypted, unless replicas share it. See
docs/inbox.md.
"""

import asyncio
import hmac
import logging
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from chain.block import Header
from chain.charsets import UTF_8, decode
from chain.errors import InvalidMessage
from chain.types import DAY_MS
from client.inbox import RESTORED, Details, Format, InboxEntry
from client.redacted import Redacted
from client.supply.recall_records import MESSAGE_ID_BYTES, RejectedMessage
from gateway.core.chain import Chain
from gateway.core.changes import Changes
from gateway.core.follower import FollowedBlock
from gateway.core.marks import ChainMarks
from gateway.core.retry import run_with_retries
from gateway.core.shared_state import SharedState
from gateway.database import Derived, Primary
from gateway.database.encrypted_map import EncryptedMap
from gateway.fhir.search.parameters import MATCH_ANY
from gateway.index.inbox_names import InboxNames, has_patient, is_of_patient
from gateway.index.outside_names import is_erased_record
from gateway.index.record_index import BATCH_RECORDS_MAX
from gateway.index.shared_inbox import KIND, SharedEntries
from gateway.keys.vault import Vault
from ledger.state import decoded
from node.backend import Busy

SCHEMA: Final = Primary(
    "rejected",
    (
        # A row for each mark of an open entry. 0.1.0rc1 committed one for each of its goods.
        """CREATE TABLE rejected_goods (term {bytes} NOT NULL, message {bytes} NOT NULL,
            time_ms bigint NOT NULL, PRIMARY KEY (term, message)) {clustered}""",
        "CREATE INDEX rejected_goods_message ON rejected_goods (message)",
        "CREATE INDEX rejected_goods_time ON rejected_goods (time_ms DESC, message)",
    ),
)
DETAILS: Final = Derived(
    "inbox",
    1,
    (
        """CREATE TABLE inbox_entry (message {bytes} PRIMARY KEY, format {text} NOT NULL,
            code {text} NOT NULL, content {text} NOT NULL) {clustered}""",
        """CREATE TABLE inbox_content (number {id}, message {bytes} NOT NULL UNIQUE,
            kept_ms bigint NOT NULL, size bigint NOT NULL, is_searchable bigint NOT NULL,
            has_patient bigint NOT NULL, sealed {bytes} NOT NULL)""",
        "CREATE INDEX inbox_content_age ON inbox_content (kept_ms, number, size)",
        """CREATE TABLE inbox_name (name {bytes} NOT NULL, message {bytes} NOT NULL,
            PRIMARY KEY (name, message)) {clustered}""",
        "CREATE INDEX inbox_name_message ON inbox_name (message)",
    ),
    cursors=(),
)
"""The chain cannot refill these tables. They count as derived so that a rollback drops them, since
an earlier release would not erase their content. Any change here drops all content too."""
KEPT_MS: Final = 30 * DAY_MS
CONTENT_BYTES_MAX: Final = 1 << 30
ENTRIES_MAX: Final = 1_000_000
NAMED_MAX: Final = 20
"""How many entries a warning names."""
_LOSS_ADVICE: Final = """\
The gateway's database was rebuilt or restored, or a patient was erased before they were indexed.
All stored records are intact. Every chart and recall warns until you dismiss this entry.

1. Send the HL7 v2 messages again that were rejected or in the inbox. Look up each entry whose
   content is missing in its sending system, by its time.
2. Send the supply chain events again whose capture jobs had not finished.
3. Check the visits and orders for which late HL7 v2 messages may still arrive, if their last
   message came before Medlock 0.1.0. The gateway can now tell only the time in the record.
4. Review recent corrections of patients' details, which are no longer listed with the duplicates.
5. Delete the subscriptions and named queries that have come back.
6. Check that no sending system registers a patient again who was erased at that time.
"""
_LOG: Final = logging.getLogger("medlock.gateway")
_EXPIRY_S: Final = 60.0
_DISMISSED: Final = bytes(MESSAGE_ID_BYTES)
"""A mark has a term's hash and an entry's ID. In a mark that closes the entry, this is the term."""
_SALE: Final = ("epcis", "dropped")
"""The term of the entries that may have sales to customers."""
_SHARED: Final = "shared"
"""Stands among the names of each entry that `is_shared`."""
_OPEN: Final = """SELECT mark.message, mark.time_ms FROM rejected_goods mark
    LEFT JOIN inbox_content kept ON kept.message = mark.message
    WHERE {} AND NOT EXISTS (SELECT 1 FROM rejected_goods other
        WHERE other.message = mark.message AND other.term < mark.term)
    ORDER BY mark.time_ms {}, mark.message LIMIT ?"""


class Content(Redacted, frozen=True):
    """The rejected bytes, and what is erased with them.

    `request` is an HTTP request's method and URL. `names` are what the write calls its patients
    and orders, as `InboxNames` spells them. `goods` is further text for recalls, such as the IDs of
    its drugs, and `written` has the patients' details in an HL7 v2 message.
    """

    data: bytes
    charset: str
    error: str
    request: str = ""
    names: tuple[str, ...] = ()
    goods: tuple[str, ...] = ()
    written: tuple[Details, ...] = ()

    def text(self) -> str | None:
        """Returns the bytes as text, or None if they are not in the declared character set."""
        with suppress(InvalidMessage):
            text = decode(self.data, self.charset)
            if "\0" not in text:
                return text
        return None


class Rejection(NamedTuple):
    """A write for the inbox. `sender` and `label` are those of a `RejectedMessage`. Every recall
    lists it if it `hides_goods` from a search of its text. If it `may_have_sales`, every list of
    customers warns, so every recall lists it too. If it `is_shared`, other members learn that its
    patient has an entry, so it must be known to have nothing restricted."""

    format: Format
    sender: str
    label: str
    code: str
    content: Content | None
    hides_goods: bool = False
    may_have_sales: bool = False
    is_shared: bool = False


class Place(NamedTuple):
    """An open entry's ID and block time, which order the lists."""

    id: bytes
    time_ms: int


class Inbox:
    """Stores and finds the entries, without checking permissions. Synchronous methods block, and
    those that change an entry raise the errors of `Chain.send`."""

    def __init__(
        self, chain: Chain, vault: Vault, names: InboxNames, changes: Changes, shared: SharedState
    ) -> None:
        self._chain, self._database, self.names = chain, vault.database, names
        self.changes = changes
        changes.on_loss.append(self.note_loss)
        self._database.declare(SCHEMA)
        self._database.declare(DETAILS)
        self._labels = EncryptedMap(self._database, "rejections")
        """Each entry's block height, sender and label, separated by spaces."""
        self._key = vault.derive_for_ids(b"reject terms")
        self.marks = ChainMarks(chain, vault.derive_for_ids(b"reject marks"))
        self._highest_number = 0
        self.cleared_recalls: dict[int, int] = {}
        """For each recall's search that has found nothing, the `last_number` at that time."""
        self.revision = object()
        """A new object after each change."""
        self.on_change: Callable[[], object] = lambda: None
        """Called in any thread after an entry has opened, closed or lost its content."""
        self._emptiness: tuple[object, bool] = (None, False)
        """Whether the inbox was empty, and at which revision."""
        self._about_anyone: tuple[object, list[bytes]] = (None, [])
        """The latest result of `about_anyone`, and its revision."""
        self._being_added: list[Mapping[bytes, Rejection]] = []
        self._shared = shared
        entries = SharedEntries(
            self._database, self._labels, self._next_number, self._adopted, self._closed_elsewhere
        )
        shared.register(KIND, entries)
        shared.on_outside_change(self._note_change)

    def _note_change(self) -> None:
        self.revision = object()
        self.on_change()

    def id_of(self, data: bytes) -> bytes:
        return hmac.digest(self._key, data, "sha256")[:MESSAGE_ID_BYTES]

    def is_empty(self) -> bool:
        """Asks the database only after a change, so an empty inbox costs other work nothing."""
        revision = self.revision
        if self._emptiness[0] is not revision:
            with self._database.reading() as rows:
                is_empty = rows.one("SELECT 1 FROM rejected_goods LIMIT 1") is None
            self._emptiness = revision, is_empty
        return self._emptiness[1]

    async def has_entries(self) -> bool:
        """Like `not is_empty()`, for the event loop."""
        revision, is_empty = self._emptiness
        if revision is not self.revision:
            is_empty = await self._chain.in_thread(self._is_empty_and_whole)
        return not is_empty

    def _is_empty_and_whole(self) -> bool:
        self.changes.notice_loss()  # A request can come before the gateway's first count.
        return self.is_empty()

    # Adding and closing.

    async def add(self, rejections: Mapping[bytes, Rejection]) -> None:
        """Durably lists the rejections under these IDs. A repeat costs no block. Raises `Busy` if
        the inbox is full."""
        if not rejections:
            return
        new = await self._chain.in_thread(lambda: self._without_repeats(rejections))
        if not new:
            await self._shared.flush()  # The first attempt may not have been shared.
            return
        self._being_added.append(new)
        try:
            header = await self._commit([self._term(new[entry]) + entry for entry in new])
            await self._shared.change(lambda: self._store(new, header))
        finally:
            self._being_added.remove(new)
            self._note_change()

    def note_loss(self) -> None:
        """Opens the entry which says that the gateway has lost data, in place of an earlier one. It
        needs no mark, because the loss of this database would open it again."""
        content = Content(_LOSS_ADVICE.encode(), UTF_8, "the gateway has lost some of its data")
        loss = Rejection("unknown", "gateway", "restore", RESTORED, content, may_have_sales=True)
        entry = self._chain.random(MESSAGE_ID_BYTES)
        with self._database.writing() as rows:
            earlier = rows.all("SELECT message FROM inbox_entry WHERE code = ?", (RESTORED,))
            self._close([found for (found,) in earlier], 0)
            self._insert(entry, loss, 0, self._chain.clock.wall_ms())
            self._shared.note_change(KIND, entry)
        self._note_change()
        _LOG.warning("the gateway has lost data, so every chart warns; see medlock inbox list")

    def share_losses(self) -> None:
        """Gives the other replicas each entry about lost data that they lack."""
        with self._database.writing() as rows:
            found = rows.all("SELECT message FROM inbox_entry WHERE code = ?", (RESTORED,))
            for (entry,) in found:
                if not self._shared.is_on_chain(KIND, entry):
                    self._shared.note_change(KIND, entry)

    def _without_repeats(self, rejections: Mapping[bytes, Rejection]) -> dict[bytes, Rejection]:
        new = {}
        select = "SELECT code, content FROM inbox_entry WHERE message = ?"
        with self._database.reading() as rows:
            for entry, rejection in rejections.items():
                code, content = rows.one(select, (entry,)) or (None, None)
                brings_content = rejection.content is not None and content == "expired"
                if code != rejection.code or brings_content:
                    new[entry] = rejection
            if new and rows.value("SELECT count(*) FROM inbox_entry") + len(new) > ENTRIES_MAX:
                cause = "the write was rejected, and the inbox is full; dismiss some of its entries"
                raise Busy("inbox.full", cause)
        return new

    def _term(self, rejection: Rejection) -> bytes:
        # After a rollback, 0.1.0rc1 lists an entry with the first of `MATCH_ANY` in every recall.
        term = _SALE if rejection.may_have_sales else MATCH_ANY[0]
        return self.id_of(ascii(term).encode())

    def _store(self, rejections: Mapping[bytes, Rejection], header: Header) -> None:
        with self.changes.counted():
            for entry, rejection in rejections.items():
                self._insert(entry, rejection, header.height, header.timestamp_ms)
                self._shared.note_change(KIND, entry)
            self.expire()
        self._note_change()

    def _insert(self, entry: bytes, rejection: Rejection, height: int, time_ms: int) -> None:
        with self._database.writing() as rows:
            self._open(self._term(rejection), entry, time_ms)
            self._labels.put(entry, f"{height} {rejection.sender} {rejection.label}".encode())
            rows.run(
                "INSERT INTO inbox_entry (message, format, code, content) VALUES (?, ?, ?, ?)"
                " ON CONFLICT (message) DO UPDATE"
                " SET code = excluded.code, content = excluded.content",
                (entry, rejection.format, rejection.code, self._keep(entry, rejection)),
            )

    def _keep(self, entry: bytes, rejection: Rejection) -> str:
        """Stores the content of `rejection` unless that would undo an erasure. Returns what the
        list then says about it."""
        if rejection.content is None:
            return "missing"
        names = self.names.completed(rejection.content.names)
        with self._database.writing() as rows:
            rows.run("DELETE FROM inbox_content WHERE message = ?", (entry,))
            rows.run("DELETE FROM inbox_name WHERE message = ?", (entry,))
            insert = "INSERT INTO inbox_name (name, message) VALUES (?, ?)"
            rows.many(insert, [(self._tag(name), entry) for name in names])
            if rejection.is_shared:
                rows.run(insert, (self._tag(_SHARED), entry))
            before = rows.value("SELECT content FROM inbox_entry WHERE message = ?", (entry,))
            is_erased = before == "erased" or rejection.code.endswith(".erased")
            if is_erased or self.names.has_erased(rejection.content.names):
                return "erased"
            content = msgspec.structs.replace(rejection.content, names=tuple(sorted(names)))
            sealed = self._database.keys.seal(msgspec.msgpack.encode(content), "inbox", entry)
            is_always_listed = rejection.hides_goods or rejection.may_have_sales
            is_searchable = not is_always_listed and content.text() is not None
            number = self._next_number()
            rows.run(
                "INSERT INTO inbox_content (number, message, kept_ms, size, is_searchable,"
                " has_patient, sealed) VALUES (?, ?, ?, ?, ?, ?, ?)",
                (
                    *(number, entry, self._chain.clock.wall_ms(), len(sealed)),
                    *(int(is_searchable), int(has_patient(names)), sealed),
                ),
            )
        return "kept"

    def _next_number(self) -> int:
        return max(self.last_number(), self._highest_number) + 1

    def _adopted(self, entry: bytes, was_erased: bool) -> None:  # noqa: FBT001 - a callback
        """Keeps an entry from another replica from undoing an erasure."""
        content = self.content(entry)
        if content is not None and (was_erased or self.names.has_erased_pseudonym(content.names)):
            self._drop([entry], "erased")

    def _closed_elsewhere(self, entry: bytes) -> None:
        self._close([entry], self._chain.tip().height)

    async def dismiss(self, entries: Collection[bytes]) -> int:
        """Closes the entries with these IDs, and returns how many were open."""
        if not entries:
            return 0
        listed = await self._chain.in_thread(lambda: self.open_among(entries))
        if listed:
            header = await self._commit([_DISMISSED + entry for entry in listed])
            await self._shared.change(lambda: self._close(listed, header.height))
        return len(listed)

    async def _commit(self, values: list[bytes]) -> Header:
        """Commits marks, and returns the header of the first block that has some."""
        size, heights = self._chain.parameters().actions_max, []
        for start in range(0, len(values), size):
            marks = map(self.marks.of, values[start : start + size])
            heights.append((await self._chain.commit_actions(*marks)).height)
        header = await self._chain.in_thread(lambda: self._chain.header(heights[0]))
        assert header is not None, "a committed block's header is missing"
        return header

    def follow(self, block: FollowedBlock, accepted: Collection[bytes]) -> None:
        """Applies the marks in `block`, and closes the messages whose hashes it has `accepted`."""
        if values := self.marks.values_in(block):
            with self._database.writing():
                for value in values:
                    term, entry = value[:MESSAGE_ID_BYTES], value[MESSAGE_ID_BYTES:]
                    if term == _DISMISSED:
                        self._close([entry], block.height)
                    else:
                        self._open(term, entry, block.timestamp_ms)
            self._note_change()
        if accepted and not self.is_empty():
            listed = self.open_among([digest[:MESSAGE_ID_BYTES] for digest in accepted])
            if listed:
                self._close(listed, block.height)

    def _open(self, term: bytes, entry: bytes, time_ms: int) -> None:
        insert = "INSERT INTO rejected_goods (term, message, time_ms) VALUES (?, ?, ?)"
        with self._database.writing() as rows:
            rows.run(f"{insert} ON CONFLICT DO NOTHING", (term, entry, time_ms))

    def _close(self, entries: Iterable[bytes], height: int) -> None:
        with self._database.writing() as rows:
            for entry in entries:
                if int(self._label(entry)[0]) > height:  # It has been rejected again since.
                    continue
                self._labels.remove(entry)
                for table in ("rejected_goods", "inbox_entry", "inbox_content", "inbox_name"):
                    rows.run(f"DELETE FROM {table} WHERE message = ?", (entry,))  # noqa: S608
                self._shared.note_change(KIND, entry)
        self._note_change()

    # Losing content. The entries stay.

    async def run(self) -> None:
        """Deletes content as it expires. Runs until canceled."""
        while True:
            await asyncio.sleep(_EXPIRY_S)
            if not await run_with_retries(self._chain, self.is_empty):
                await run_with_retries(self._chain, self.expire)

    def expire(self) -> None:
        """Deletes the content that is too old, and then the oldest until the rest fits."""
        due: list[bytes] = []
        oldest_ms = self._chain.clock.wall_ms() - KEPT_MS
        select = """SELECT message, kept_ms, size FROM inbox_content
            ORDER BY kept_ms, number LIMIT ? OFFSET ?"""
        with self._database.reading() as rows:
            total = int(rows.value("SELECT coalesce(sum(size), 0) FROM inbox_content"))
            while oldest := rows.all(select, (BATCH_RECORDS_MAX, len(due))):
                for entry, kept_ms, size in oldest:
                    if kept_ms <= oldest_ms or total > CONTENT_BYTES_MAX:
                        due.append(entry)
                        total -= size
                if due[-1:] != [oldest[-1][0]]:
                    break
        self._drop(due, "expired")

    def forget(self, owner: bytes, category: bytes | None, record: bytes | None) -> None:
        """Erases the content of all entries about `owner`, because nothing says which category or
        record an entry belongs to. Call it before the index forgets the patient's numbers."""
        is_moved = record is not None and not is_erased_record(decoded(self._chain.state), record)
        if is_moved or self.is_empty():
            return
        names = self.names.of_person(owner)
        mentioning = self._mentioning(self.names.spellings(names))
        with self._database.writing() as rows:
            found = {*self.naming(names), *mentioning}
            entries = {entry for entry in found if not self._shared.is_spared(KIND, entry)}
            self._drop(entries, "erased")
            if category is None and record is None:
                delete = "DELETE FROM inbox_name WHERE name = ? AND message = ?"
                rows.many(delete, [(self._tag(name), entry) for name in names for entry in entries])
        self._note_change()

    def _mentioning(self, words: Iterable[str]) -> list[bytes]:
        """Returns the entries whose patient could not be read, but that have one of `words`."""
        choices = b"|".join(re.escape(word.encode()) for word in words)
        pattern = re.compile(rb"(?<![0-9A-Za-z])(?:%b)(?![0-9A-Za-z])" % choices)
        with self._database.reading() as rows:
            unread = rows.all("SELECT message FROM inbox_content WHERE has_patient = 0")
        found = []
        for (entry,) in unread:
            content = self.content(entry)
            if content is None or pattern.search(content.data.replace(b"\0", b"")):
                found.append(entry)
        return found

    def _drop(self, entries: Collection[bytes], reason: str) -> None:
        if not entries:
            return
        with self._database.writing() as rows:
            rows.many("DELETE FROM inbox_content WHERE message = ?", zip(entries))
            update = "UPDATE inbox_entry SET content = ? WHERE message = ?"
            rows.many(update, [(reason, entry) for entry in entries])
            for entry in entries:
                self._shared.note_change(KIND, entry)

    # Finding entries.

    def open_among(self, entries: Iterable[bytes]) -> list[bytes]:
        select = "SELECT 1 FROM rejected_goods WHERE message = ? LIMIT 1"
        with self._database.reading() as rows:
            return [entry for entry in entries if rows.one(select, (entry,))]

    def naming(self, names: Iterable[str], limit: int = ENTRIES_MAX) -> list[bytes]:
        """Returns up to `limit` entries that have one of `names`, even if their content is gone."""
        found: set[bytes] = set()
        select = "SELECT message FROM inbox_name WHERE name = ? ORDER BY message LIMIT ?"
        with self._database.reading() as rows:
            for name in names:
                found.update(entry for (entry,) in rows.all(select, (self._tag(name), limit)))
        return sorted(found)[:limit]

    def shares(self, names: Iterable[str]) -> bool:
        """Returns whether an entry that `is_shared` has one of `names`, and was not erased."""
        select = """SELECT 1 FROM inbox_name named
            JOIN inbox_name shared ON shared.message = named.message AND shared.name = ?
            JOIN inbox_entry entry ON entry.message = named.message
            WHERE named.name = ? AND entry.content <> 'erased' LIMIT 1"""
        with self._database.reading() as rows:
            return any(rows.one(select, (self._tag(_SHARED), self._tag(name))) for name in names)

    def shared_names(self, after_number: int) -> set[str]:
        """Returns the patients' names in the entries that are shared, and whose content was kept
        after that with `after_number`."""
        select = """SELECT kept.message FROM inbox_content kept
            JOIN inbox_name shared ON shared.message = kept.message AND shared.name = ?
            WHERE kept.number > ?"""
        with self._database.reading() as rows:
            entries = rows.all(select, (self._tag(_SHARED), after_number))
        contents = filter(None, (self.content(entry) for (entry,) in entries))
        return {name for content in contents for name in content.names if is_of_patient(name)}

    def about_anyone(self) -> list[bytes]:
        """Returns the newest entries that may concern any patient: the one about a loss of data,
        and those of which only the mark has survived."""
        revision = self.revision
        if self._about_anyone[0] is not revision:
            # The follower can see a mark before its entry is stored.
            expected = {*rejections for rejections in tuple(self._being_added)}
            described = "SELECT 1 FROM inbox_entry WHERE message = mark.message AND code <> ?"
            limit = NAMED_MAX + len(expected)
            places = self._places(f"NOT EXISTS ({described})", (RESTORED,), limit)
            found = [place.id for place in places if place.id not in expected]
            self._about_anyone = revision, found[:NAMED_MAX]
        return self._about_anyone[1]

    def place_of(self, entry: bytes) -> Place | None:
        return next(iter(self._places("mark.message = ?", (entry,), 1)), None)

    def page(self, after: Place, limit: int) -> list[Place]:
        """Returns the entries that follow `after`, newest first."""
        follows = "mark.time_ms <= ? AND (mark.time_ms < ? OR mark.message > ?)"
        return self._places(follows, (after.time_ms, after.time_ms, after.id), limit)

    def oldest_page(self, after: Place, limit: int) -> list[Place]:
        """Returns the entries that follow `after`, oldest first."""
        follows = "mark.time_ms >= ? AND (mark.time_ms > ? OR mark.message > ?)"
        return self._places(follows, (after.time_ms, after.time_ms, after.id), limit, "ASC")

    def count_before(self, time_ms: int) -> tuple[int, int | None]:
        """Returns how many entries were opened before `time_ms`, and when the next one was."""
        if self.is_empty():
            return 0, None
        count = "SELECT count(DISTINCT message) FROM rejected_goods WHERE time_ms < ?"
        following = "SELECT min(time_ms) FROM rejected_goods WHERE time_ms >= ?"
        with self._database.reading() as rows:
            return rows.value(count, (time_ms,)), rows.value(following, (time_ms,))

    def unsearchable(self, limit: int) -> list[Place]:
        """Returns the newest entries of which nothing can tell what goods they name."""
        return self._places("coalesce(kept.is_searchable, 0) = 0", (), limit)

    def searchable(
        self, since_ms: int, after_number: int
    ) -> Iterator[tuple[Place, Content | None]]:
        """Yields the other entries since a block time, newest first, if their content was kept
        after that with `after_number`. Content that is damaged or has just expired is None."""
        wanted = "kept.is_searchable = 1 AND mark.time_ms >= ? AND kept.number > ?"
        for place in self._places(wanted, (since_ms, after_number), ENTRIES_MAX):
            yield place, self.content(place.id)

    def last_number(self) -> int:
        """Returns the number of the newest content. Later content gets a higher one, even if this
        is deleted first."""
        with self._database.reading() as rows:
            number: int = rows.value("SELECT coalesce(max(number), 0) FROM inbox_content")
        self._highest_number = max(self._highest_number, number)
        return number

    def has_sales(self) -> bool:
        select = "SELECT 1 FROM rejected_goods WHERE term = ? LIMIT 1"
        with self._database.reading() as rows:
            return rows.one(select, (self.id_of(ascii(_SALE).encode()),)) is not None

    def _places(
        self, condition: str, arguments: Iterable[object], limit: int, order: str = "DESC"
    ) -> list[Place]:
        select = _OPEN.format(condition, order)
        with self._database.reading() as rows:
            return [Place(*row) for row in rows.all(select, (*arguments, limit))]

    def entry(self, place: Place) -> InboxEntry:
        select = "SELECT code, format, content FROM inbox_entry WHERE message = ?"
        with self._database.reading() as rows:
            code, format_name, content = rows.one(select, (place.id,)) or ("", "unknown", "missing")
        return InboxEntry(*place, self._label(place.id)[1], code, format_name, content)

    def message(self, place: Place) -> RejectedMessage:
        """Returns an entry as recalls list it."""
        _, sender, label = self._label(place.id)
        return RejectedMessage(*place, sender, label)

    def content(self, entry: bytes) -> Content | None:
        with self._database.reading() as rows:
            sealed = rows.value("SELECT sealed FROM inbox_content WHERE message = ?", (entry,))
        if sealed is None:
            return None
        return self._database.decode("inbox_content", _decode_content, sealed, "inbox", entry)

    def _label(self, entry: bytes) -> list[str]:
        return (self._labels.get(entry) or b"0  ").decode().split(" ", 2)

    def _tag(self, name: str) -> bytes:
        return self._database.keys.tag("inbox", name)


_decode_content: Final = msgspec.msgpack.Decoder(Content).decode
