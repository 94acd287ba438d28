"""The vault: what only the organisation may know, in memory and in encrypted files.

Category keys, the search index's entries with who the hospital's patients are, and the consumers'
cursors. Reads are answered from memory; a change blocks until it is on disk, so call it in a
thread. Must not know the chain, from which all of this can be recovered.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import RLock
from typing import Final

from chain.errors import InvalidMessage
from client.category import CategoryKey, CategoryName
from client.sealing import Random
from client.wallet import Wallet
from gateway.database import cursors
from gateway.database.engines import open_database
from gateway.fhir.demographics import Demographics
from gateway.keys.sealed_file import FileKeys, NothingWritten
from gateway.keys.vault_entries import (
    BATCH,
    BATCH_BYTES_MAX,
    INDEX_ENTRY_BYTES_MAX,
    Batch,
    IndexEntry,
    IndexKept,
    Kept,
    KeyKept,
)
from gateway.keys.vault_folder import VaultFolder
from gateway.keys.vault_key import open_vault_key
from ledger.ids import EVENT_CATEGORY, emergency_summary, owner_of
from node.backend import Busy
from storage.disk import RealDisk
from storage.errors import StoreDamaged
from storage.protocols import Disk

GATEWAY_FOLDER: Final = "gateway"
OWNERS_MAX: Final = 262_144
KEYS_OF_OWNER_MAX: Final = 4_096
INDEX_ENTRIES_OF_OWNER_MAX: Final = 262_144
INDEX_BYTES_MAX: Final = 1 << 30
"""Bytes of all owners' index entries, which are kept in memory."""
STALE_MIN: Final = 1_024
"""Outdated entries of an owner below which the owner's file is not rewritten."""
_OVERHEAD_BYTES: Final = 256
"""The most that an entry takes in a frame in addition to its own bytes."""


@dataclass(slots=True)
class _Owned:
    """Everything that is kept for one owner; `written` counts the entries in the owner's file."""

    keys: dict[CategoryName, KeyKept] = field(default_factory=dict)
    entries: dict[bytes, IndexEntry] = field(default_factory=dict)
    written: int = 0

    def live(self) -> int:
        return len(self.keys) + len(self.entries)

    def is_stale(self) -> bool:
        """True if most of the file is outdated."""
        return self.written > 2 * self.live() + STALE_MIN

    def adds(self, kept: Kept) -> bool:
        """False if it is known already, or outdated."""
        match kept:
            case KeyKept(key, found):
                known = self.keys.get(key.name)
                return known is None or known.key != key or known.found > found
            case IndexKept(entry):
                indexed = self.entries.get(entry.record)
                return indexed is None or (indexed != entry and indexed.version <= entry.version)

    def take(self, kept: Kept) -> int:
        """Returns by how many bytes the index entries grow."""
        match kept:
            case KeyKept(key):
                self.keys[key.name] = kept
            case IndexKept(entry) if self.adds(kept):
                before = self.entries.get(entry.record)
                self.entries[entry.record] = entry
                return entry.size() - (0 if before is None else before.size())
            case IndexKept():
                pass
        return 0

    def index_bytes(self) -> int:
        """The size of the index entries."""
        return sum(entry.size() for entry in self.entries.values())

    def kept(self) -> Iterator[Kept]:
        """In the order in which it was added: the first key determines the general category."""
        yield from self.keys.values()
        yield from map(IndexKept, self.entries.values())


class Vault:
    """Any number of threads. Raises `StoreDamaged` at the start, naming the damaged file."""

    def __init__(
        self,
        folder: Path,
        key: bytes,
        author: bytes,
        random: Random,
        disk: Disk | None = None,
        url: str | None = None,
    ) -> None:
        """Reads everything in `folder` (DIR/gateway). `author` is our organisation's owner id."""
        disk = disk or RealDisk()
        self._file_keys = FileKeys(key)
        self._author = author
        self._changing = RLock()
        self._failed = False
        self._index_bytes = 0
        self._owned: dict[bytes, _Owned] = {}
        self._numbered: dict[str, tuple[bytes, ...]] = {}
        self._alike: dict[str, tuple[bytes, ...]] = {}
        self._files = VaultFolder(disk, folder, self._file_keys, random)
        self.database = open_database(folder, key, url)
        self._load()

    # Keys.

    def category_key(self, name: CategoryName) -> CategoryKey | None:
        """The key of that name, if it is stored."""
        owned = self._owned.get(name.owner)
        kept = None if owned is None else owned.keys.get(name)
        return None if kept is None else kept.key

    def current_key(self, owner: bytes, category: bytes | None = None) -> CategoryKey | None:
        """The newest stored key under which our organisation writes for `owner`.

        In `category`; if that is None, in the general category: the first one that was stored to
        write under, except the emergency summary.
        """
        owned = self._owned.get(owner)
        ours = [
            kept
            for kept in (() if owned is None else tuple(owned.keys.values()))
            if kept.key.name.author == self._author
        ]
        if category is None:
            summary = emergency_summary(owner)
            written = [
                each
                for each in ours
                if not (each.found or each.key.name.category == summary)
                and not each.key.name.category.startswith(EVENT_CATEGORY)
            ]
            category = written[0].key.name.category if written else None
        same = [each.key for each in ours if each.key.name.category == category]
        return max(same, key=lambda key: key.name.epoch, default=None)

    def keys_of(self, owner: bytes) -> tuple[CategoryKey, ...]:
        """All stored keys of `owner`, in the order in which they were added."""
        owned = self._owned.get(owner)
        return () if owned is None else tuple(kept.key for kept in tuple(owned.keys.values()))

    def keep_found(self, key: CategoryKey) -> None:
        """Stores a key that was searched for in order to read, durable at return."""
        self._keep(key.name.owner, [KeyKept(key, found=True)])

    def keep_keys(self, *keys: CategoryKey) -> None:
        """Stores keys to write under, durable at return; an owner's first one determines the
        category that `current_key` uses."""
        by_owner: dict[bytes, list[CategoryKey]] = {}
        for key in keys:
            by_owner.setdefault(key.name.owner, []).append(key)
        for owner, theirs in by_owner.items():
            self.keep(owner, keys=theirs)

    # Patients.

    def patients_numbered(self, number: str) -> tuple[tuple[bytes, Demographics], ...]:
        """The Patient records of our organisation that have `number` now, and whom each is
        about."""
        found = []
        for record in self._numbered.get(number, ()):
            entry = self.entry(record)
            if entry is not None and entry.person is not None:
                found.append((record, entry.person))
        return tuple(found)

    def shared_numbers(self) -> tuple[str, ...]:
        """The numbers that several Patient records of ours have."""
        return tuple(number for number, records in tuple(self._numbered.items()) if records[1:])

    def alike(self) -> tuple[tuple[bytes, ...], ...]:
        """Groups of Patient records of ours with the same family name, birth date and sex."""
        return tuple(records for records in tuple(self._alike.values()) if records[1:])

    def patients_of(self, owner: bytes) -> tuple[tuple[bytes, Demographics], ...]:
        """The Patient records of our organisation for `owner`, and whom each is about."""
        return tuple(
            (entry.record, entry.person)
            for entry in self.entries(owner)
            if entry.person is not None and entry.author == self._author
        )

    # The index.

    def owners(self) -> tuple[bytes, ...]:
        """Everyone of whom something is stored: patients, and organisations by their owner ids."""
        return tuple(self._owned)

    def entries(self, owner: bytes) -> tuple[IndexEntry, ...]:
        """The index entries for the records of `owner`, each in its highest version."""
        owned = self._owned.get(owner)
        return () if owned is None else tuple(owned.entries.values())

    def entry(self, record: bytes) -> IndexEntry | None:
        """The index entry for `record`, if there is one."""
        owned = self._owned.get(owner_of(record))
        return None if owned is None else owned.entries.get(record)

    def keep_entries(self, owner: bytes, entries: Iterable[IndexEntry]) -> None:
        """Stores index entries of `owner`, durable at return, except those of a lower version than
        the stored one."""
        self.keep(owner, entries=entries)

    # Writing.

    def keep(
        self,
        owner: bytes,
        *,
        keys: Iterable[CategoryKey] = (),
        entries: Iterable[IndexEntry] = (),
    ) -> None:
        """Stores all of this for `owner` in one write, durable at return.

        Raises `InvalidMessage` (an entry is too large), `Busy` if the vault is full, `OSError` if
        the disk is.
        """
        wanted: list[Kept] = [KeyKept(key, found=False) for key in keys]
        wanted += map(IndexKept, entries)
        self._keep(owner, wanted)

    def _keep(self, owner: bytes, wanted: Sequence[Kept]) -> None:
        with self._changing:
            self._check(owner, wanted)
            known = self._owned.get(owner, _Owned())
            fresh = [each for each in wanted if known.adds(each)]
            self._check_capacity(owner, known, fresh)
            for part in _parts(fresh):
                self._write(owner, part)
            if (known := self._owned.get(owner, known)).is_stale():
                self._rewrite(owner, known)

    def keep_wallet(self, wallet: Wallet) -> None:
        """Imports the category keys from a wallet file of the organisation."""
        self.keep_keys(*wallet.category_keys)

    def forget(
        self, owner: bytes, category: bytes | None = None, record: bytes | None = None
    ) -> None:
        """Erases what is stored of `record`, of `category`, or, with neither, of `owner` as a
        whole: the old bytes are overwritten on disk at return. May be repeated."""
        assert category is None or record is None, "one scope"
        with self._changing:
            known = self._owned.get(owner)
            if known is None:
                return
            left = _without(known, category, record)
            if left.live() == known.live():
                return
            self._rewrite(owner, left)

    # Cursors.

    def cursor(self, name: str) -> int:
        """The height up to which the consumer `name` is done; 0 for a new one."""
        with self.database.reading() as rows:
            return cursors.height(rows, name)

    def advance(self, name: str, height: int) -> None:
        """`name` is done up to `height`, durable at return; a cursor never goes back."""
        with self.database.writing() as rows:
            cursors.advance(rows, name, height)

    def rewind(self, name: str) -> None:
        """`name` starts again at the first block, durable at return."""
        with self.database.writing() as rows:
            cursors.rewind(rows, name)

    def derive(self, purpose: bytes) -> bytes:
        """A key of 32 bytes for another part of the gateway; `purpose` has at most 16 bytes."""
        return self._file_keys.derive(b"for " + purpose)

    def close(self) -> None:
        """Closes the files. Everything is on disk already."""
        self.database.close()

    def _load(self) -> None:
        for path, sealed, plains in self._files.read():
            batches = [_decoded(path, plain) for plain in plains]
            owner = batches[0].owner if batches else b""
            is_own = self._files.adopt(owner, sealed)
            if not is_own or any(each.owner != owner for each in batches):
                raise _not_fitting(path)
            self._load_owner(owner, batches)

    def _load_owner(self, owner: bytes, batches: Sequence[Batch]) -> None:
        owned = self._owned.setdefault(owner, _Owned())
        for batch in batches:
            for kept in batch.kept:
                self._index_bytes += owned.take(kept)
            owned.written += len(batch.kept)
        for entry in owned.entries.values():
            self._list(entry)
        if owned.is_stale():
            self._rewrite(owner, owned)

    def _check(self, owner: bytes, wanted: Iterable[Kept]) -> None:
        for each in wanted:
            match each:
                case KeyKept(key):
                    assert key.name.owner == owner, "a key is kept with its owner"
                case IndexKept(entry):
                    assert owner_of(entry.record) == owner, "a record begins with its owner"
                    if len(entry.content) > INDEX_ENTRY_BYTES_MAX:
                        raise InvalidMessage("vault.entry_too_large", "entry")

    def _check_capacity(self, owner: bytes, known: _Owned, fresh: Sequence[Kept]) -> None:
        if owner not in self._owned and len(self._owned) >= OWNERS_MAX:
            raise _full(f"{OWNERS_MAX} owners")
        more = Counter(type(each) for each in fresh)
        for kind, there, most in (
            (KeyKept, len(known.keys), KEYS_OF_OWNER_MAX),
            (IndexKept, len(known.entries), INDEX_ENTRIES_OF_OWNER_MAX),
        ):
            if more[kind] and there + more[kind] > most:
                raise _full(f"{most} entries of a kind for one owner")
        if self._index_bytes + sum(map(_bytes_of, fresh)) > INDEX_BYTES_MAX and more[IndexKept]:
            raise _full(f"{INDEX_BYTES_MAX} bytes of index entries")

    def _write(self, owner: bytes, part: Sequence[Kept]) -> None:
        """Writes to disk first, then to memory."""
        plain = BATCH.encode(Batch(owner, tuple(part)))
        with self._guarded():
            self._files.append(owner, plain)
        owned = self._owned.setdefault(owner, _Owned())
        owned.written += len(part)
        for each in part:
            if isinstance(each, IndexKept):
                self._unlist(owned.entries.get(each.entry.record))
            self._index_bytes += owned.take(each)
            if isinstance(each, IndexKept):
                self._list(owned.entries[each.entry.record])

    def _list(self, entry: IndexEntry) -> None:
        """Makes a patient of ours known by their numbers, and by whom they are like."""
        if entry.person is not None and entry.author == self._author:
            for index, names in self._indexes(entry.person):
                for name in names:
                    index[name] = (*index.get(name, ()), entry.record)

    def _unlist(self, entry: IndexEntry | None) -> None:
        if entry is None or entry.person is None:
            return
        for index, names in self._indexes(entry.person):
            for name in names:
                left = tuple(each for each in index.get(name, ()) if each != entry.record)
                if left:
                    index[name] = left
                else:
                    index.pop(name, None)

    def _indexes(
        self, person: Demographics
    ) -> tuple[tuple[dict[str, tuple[bytes, ...]], tuple[str, ...]], ...]:
        return (self._numbered, person.numbers), (self._alike, person.likeness())

    def _rewrite(self, owner: bytes, left: _Owned) -> None:
        """Replaces everything that is known of `owner` with `left`, on disk and in memory."""
        batches = [Batch(owner, tuple(part)) for part in _parts(list(left.kept()))]
        with self._guarded():
            self._files.replace(owner, [BATCH.encode(each) for each in batches])
        left.written = left.live()
        before = self._owned.pop(owner, _Owned())
        self._index_bytes += left.index_bytes() - before.index_bytes()
        for record in before.entries.keys() - left.entries.keys():
            self._unlist(before.entries[record])
        if left.live():
            self._owned[owner] = left

    @contextmanager
    def _guarded(self) -> Iterator[None]:
        """After a failed write, the content of the disk is unknown until the vault is opened
        again."""
        if self._failed:
            raise OSError("an earlier write of the vault failed: restart the node")
        self._failed = True
        try:
            yield
        except NothingWritten:
            self._failed = False
            raise
        self._failed = False


def open_vault(directory: Path, passphrase: bytes, author: bytes, random: Random) -> Vault:
    """Opens the vault of the node in `directory`, or creates it.

    `passphrase` opens DIR/keys, `author` is the organisation's owner id. Raises `OperatorError`
    (E009, E010) for the key, `StoreDamaged` and `StoreTooNew` for the files.
    """
    folder = directory / GATEWAY_FOLDER
    is_new = not RealDisk().names(folder)
    key = open_vault_key(directory / "keys", passphrase, random, may_make=is_new)
    return Vault(folder, key, author, random)


def _without(known: _Owned, category: bytes | None, record: bytes | None) -> _Owned:
    if record is not None:
        entries = {name: each for name, each in known.entries.items() if name != record}
        return _Owned(dict(known.keys), entries)
    if category is not None:
        return _Owned(
            {name: key for name, key in known.keys.items() if name.category != category},
            {name: each for name, each in known.entries.items() if each.category != category},
        )
    return _Owned()


def _parts(kept: Sequence[Kept]) -> Iterator[list[Kept]]:
    """Splits the entries, in their order, into parts of up to `BATCH_BYTES_MAX`."""
    part: list[Kept] = []
    room = BATCH_BYTES_MAX
    for each in kept:
        size = _OVERHEAD_BYTES + _bytes_of(each)
        if part and size > room:
            yield part
            part, room = [], BATCH_BYTES_MAX
        part.append(each)
        room -= size
    if part:
        yield part


def _bytes_of(kept: Kept) -> int:
    match kept:
        case IndexKept(entry):
            return entry.size()
        case KeyKept():
            return 0


def _decoded(path: Path, plain: bytes) -> Batch:
    try:
        return BATCH.decode(plain)
    except InvalidMessage:
        raise _not_fitting(path) from None


def _not_fitting(path: Path) -> StoreDamaged:
    return StoreDamaged(
        "vault.damaged",
        f"{path} can be decrypted, but does not belong to this vault",
    )


def _full(what: str) -> Busy:
    return Busy("vault.full", f"the gateway's vault is full: at most {what}")
