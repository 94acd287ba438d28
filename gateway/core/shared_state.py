"""Keeps on the chain the gateway's data that cannot be derived from it, for a member with replicas.

The database stays the place where such data is read and changed. A change also marks its value as
*due*, in the same database transaction, and is acknowledged only once `gateway.store` has committed
it. If two replicas change one value, the chain decides, and the loser's request must be repeated.
"""

import hmac
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import batched, islice
from typing import Final, NamedTuple, Protocol

import msgspec
from nacl.exceptions import CryptoError
from nacl.secret import Aead

from chain.errors import Rejected
from client.builder import TransactionBuilder
from gateway.core.chain import Chain, NoQuorum
from gateway.core.contents import Contents
from gateway.core.locks import TimedSemaphore
from gateway.core.siblings import is_listing
from gateway.database import Database
from gateway.database.encrypted_map import EncryptedMap
from ledger.schema.consortium import STORED_VALUE, GatewayStore
from ledger.state import decoded
from node.backend import Busy
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing

VALUES_AT_ONCE: Final = 32
_IS_REPLAY: Final = ContextVar("replaying an erasure", default=False)
_KEY_BYTES: Final = 16
_CHANGED: Final = "gateway.store_changed"
_RESTORED: Final = "restored values"
_FOLLOWED_BLOCKS_MAX: Final = 64
"""After a longer gap, comparing all values costs less than asking each block."""


class Holder(Protocol):
    """The component that has one kind of value in the database. Its methods block."""

    def names(self) -> Collection[bytes]:
        """Returns the names of all its values."""

    def get(self, name: bytes) -> bytes | None:
        """Returns a value as the other replicas need it, or None if there is none."""

    def adopt(self, name: bytes, value: bytes | None) -> None:
        """Stores what another replica has put on the chain. None removes the value."""


class _Place(msgspec.Struct, frozen=True, array_like=True):
    """Where a value is in the database. `digest` is the attachment that the database's copy came
    from or went to, and is None while the chain has none."""

    kind: str
    name: bytes
    digest: bytes | None


class _Content(msgspec.Struct, frozen=True, array_like=True):
    kind: str
    name: bytes
    value: bytes


class _Sent(NamedTuple):
    """A change on its way to the chain. `change` tells it from later ones of the same value."""

    key: bytes
    change: bytes
    replaces: bytes | None
    place: _Place


class NotSharedError(Busy):
    """Raised if the chain has not taken a change, which therefore must not be acknowledged."""

    fix = "send the request again; if this persists, ask the operator to run medlock status"


def note_restored(database: Database, kind: str, name: bytes) -> None:
    """Notes that a value has come from a backup, so that the other replicas may have deleted it."""
    EncryptedMap(database, _RESTORED).put(msgspec.msgpack.encode((kind, name)), b"")


class SharedState:
    """The values that a member's gateways share. `secret` is the same on all of them. Without
    replicas, nothing is marked or sent. Synchronous methods block."""

    def __init__(self, chain: Chain, database: Database, secret: bytes) -> None:
        self._chain = chain
        self._siblings = chain.siblings
        self._database = database
        self._naming_key = hmac.digest(secret, b"names", "sha256")
        self._box = Aead(hmac.digest(secret, b"values", "sha256"))
        self._places = EncryptedMap(database, "shared places")
        self._due = EncryptedMap(database, "shared changes")
        self._restored = EncryptedMap(database, _RESTORED)
        self._may_have_restored = True
        self._holders: dict[str, Holder] = {}
        self._listeners: list[Callable[[], None]] = []
        self._turn = TimedSemaphore()
        self._height: int | None = None
        """The block up to which the database has all values, or None after a start."""
        self._has_due = True
        """False only if nothing is due, which spares asking the database."""

    def register(self, kind: str, holder: Holder) -> None:
        self._holders[kind] = holder

    def on_outside_change(self, listener: Callable[[], None]) -> None:
        """Calls `listener` in the event loop when values have changed unknown to their holder."""
        self._listeners.append(listener)

    def _tell_listeners(self) -> None:
        for listener in self._listeners:
            listener()

    def is_loaded(self) -> bool:
        """Returns whether the database has been compared with the chain since the start."""
        return self._height is not None and not self._may_have_restored

    def is_on_chain(self, kind: str, name: bytes) -> bool:
        return self._on_chain(self._key_of(kind, name)) is not None

    @contextmanager
    def replaying_erasure(self) -> Iterator[None]:
        """Encloses the deletions for an erasure that the member has already attested, in one
        thread. A new replica repeats those, but what the chain still has is newer than they are."""
        with _IS_REPLAY.set(True):
            yield

    def is_spared(self, kind: str, name: bytes) -> bool:
        """Returns whether the current erasure must leave a value alone."""
        return _IS_REPLAY.get() and self.is_on_chain(kind, name)

    # Changes.

    def note_change(self, kind: str, name: bytes) -> None:
        """Marks a value as due. Call it in the database transaction that changes the value."""
        if not self._siblings.has_stored_values():
            return
        key = self._key_of(kind, name)
        with self._database.writing():
            if self._places.get(key) is None:
                # Without replicas, only the values that the chain still has are kept current.
                if not self._siblings.listed() and self._on_chain(key) is None:
                    return
                self._keep(key, _Place(kind, name, None))
            self._due.put(key, self._chain.random(_KEY_BYTES))
            self._has_due = True

    @asynccontextmanager
    async def changing(self) -> AsyncIterator[None]:
        """Encloses changes that a request will acknowledge, and then commits them. Raises `Busy` or
        `NoQuorum`, after which a change may or may not take effect."""
        if not self._siblings.has_stored_values():
            yield
            if self._siblings.has_stored_values():  # The first replica was listed meanwhile.
                await self.flush()
            return
        if not self._chain.can_commit():
            raise NoQuorum(submitted=False)
        async with self._turn:
            await self._catch_up()
            yield
            try:
                await self._send_due()
            except BaseException:
                self._tell_listeners()  # The database has a change that its caller takes as failed.
                raise

    async def change[T](self, work: Callable[[], T]) -> T:
        """Runs the blocking `work` within `changing`."""
        async with self.changing():
            return await self._chain.in_thread(work)

    async def flush(self) -> None:
        """Brings the database and the chain up to date with each other. Raises like `changing`."""
        if self._has_due and self._siblings.has_stored_values():
            async with self._turn:
                await self._catch_up()
                await self._send_due()
        else:
            await self.catch_up()

    async def flush_if_possible(self) -> None:
        """Works like `flush`, for a request that must go on without a quorum. Its change is then
        committed later."""
        if self._siblings.has_stored_values() and self._chain.can_commit():
            await self.flush()

    async def withdraw_unneeded(self) -> None:
        """Takes all values off the chain once the member has no replicas. The database keeps them.
        Raises the errors of `Chain.send`."""
        while self._siblings.has_stored_values() and not self._siblings.others():
            async with self._turn:
                await self._catch_up()
                removals = await self._chain.in_thread(self._release_some)
                try:
                    if removals:
                        await self._chain.commit_actions(*removals)
                except BaseException:
                    self._height = None  # The next comparison finds those that are left.
                    raise

    def _release_some(self) -> list[GatewayStore]:
        """Forgets that some values are on the chain, so that their removal from there leaves the
        database alone. Returns the actions that remove them."""
        removals = []
        with self._database.writing():
            stored = STORED_VALUE.scan(self._chain.state, self._chain.owner)
            for key, entry in islice(stored, VALUES_AT_ONCE):
                if not is_listing(key):
                    self._places.remove(key)
                    self._due.remove(key)
                    removals.append(GatewayStore(key, entry.value, None))
        return removals

    async def publish_all(self) -> None:
        """Commits the values that the chain lacks, such as those from before the first replica."""
        for kind, holder in self._holders.items():
            names = await self._chain.in_thread(partial(self._names_of, holder))
            for part in batched(names, VALUES_AT_ONCE, strict=False):
                await self.change(partial(self._note_unpublished, kind, part))

    def _names_of(self, holder: Holder) -> Collection[bytes]:
        with self._database.writing():  # Waits for a change that began without replicas.
            return holder.names()

    def _note_unpublished(self, kind: str, names: Sequence[bytes]) -> None:
        with self._database.writing():
            for name in names:
                if not self.is_on_chain(kind, name):
                    self.note_change(kind, name)

    async def _send_due(self) -> None:
        while self._has_due:
            builder = self._chain.builder()
            sent = await self._chain.in_thread(partial(self._compose, builder))
            try:
                if builder.size:
                    await self._chain.commit(builder)
            except Rejected as rejection:
                if rejection.code == _CHANGED:
                    await self._catch_up()
                if rejection.code != _CHANGED or any(map(self._is_overruled, sent)):
                    cause = "the ledger has rejected a change that this member's replicas share"
                    raise NotSharedError(rejection.code, cause) from None
            else:
                await self._chain.in_thread(partial(self._settle, sent))

    def _is_overruled(self, sent: _Sent) -> bool:
        """Returns whether another replica has changed the value otherwise. Both may remove it."""
        return self._on_chain(sent.key) not in {sent.replaces, sent.place.digest}

    def _compose(self, builder: TransactionBuilder) -> list[_Sent]:
        """Adds the actions for some of the due values."""
        sent = []
        # With the write lock, no change is half done, and none is marked unnoticed.
        with self._database.writing():
            due = self._due.items()
            self._has_due = bool(due)
            for key, change in due[:VALUES_AT_ONCE]:
                place = self._place_of(key)
                if place is None:  # Its row is damaged.
                    self._due.remove(key)
                    continue
                digest = self._attach(builder, key, place)
                if digest != place.digest:
                    builder.add(GatewayStore(key, place.digest, digest))
                new = _Place(place.kind, place.name, digest)
                sent.append(_Sent(key, change, place.digest, new))
        return sent

    def _attach(self, builder: TransactionBuilder, key: bytes, place: _Place) -> bytes | None:
        value = self._holders[place.kind].get(place.name)
        if value is None:
            return None
        plain = msgspec.msgpack.encode(_Content(place.kind, place.name, value))
        sealed = self._box.encrypt(plain, key, self._chain.random(Aead.NONCE_SIZE))
        return builder.attach(bytes(sealed))

    def _settle(self, sent: Sequence[_Sent]) -> None:
        if not sent:
            return
        with self._database.writing():
            for key, change, _, place in sent:
                is_latest = self._due.get(key) == change
                if is_latest:
                    self._due.remove(key)
                if is_latest and place.digest is None:
                    self._places.remove(key)
                else:
                    self._keep(key, place)

    # Following the chain.

    async def catch_up(self) -> None:
        """Stores the values that other replicas have committed up to the tip. Raises `Busy`."""
        has_values = self._height is not None or self._siblings.has_stored_values()
        if has_values and (self._height != self._chain.tip().height or self._may_have_restored):
            async with self._turn:
                await self._catch_up()

    async def _catch_up(self) -> None:
        chain = self._chain
        if self._may_have_restored and chain.freshness() == "current":
            await self.settle_restored()
        height = chain.tip().height
        if height == self._height:
            return
        keys = self._written_since(height)
        if keys is None or keys:
            changed = await chain.in_thread(partial(self._changed_among, keys))
            for part in batched(changed.items(), VALUES_AT_ONCE, strict=False):
                contents = await chain.obtain([digest for _, digest in part if digest])
                await chain.in_thread(partial(self._adopt, part, contents))
                self._tell_listeners()
        self._height = height

    async def settle_restored(self) -> None:
        """Deletes the values from a backup that the other replicas no longer have. Without other
        replicas, it keeps them for good. The node must have all blocks."""
        if await self._chain.in_thread(self._drop_deleted):
            self._tell_listeners()
        self._may_have_restored = False

    def _drop_deleted(self) -> bool:
        with self._database.writing():
            restored = self._restored.items()
            for named, _ in restored:
                kind, name = msgspec.msgpack.decode(named, type=tuple[str, bytes])
                if self._siblings.others() and not self.is_on_chain(kind, name):
                    self._holders[kind].adopt(name, None)
                self._restored.remove(named)
        return bool(restored)

    def _written_since(self, height: int) -> set[bytes] | None:
        """Returns the member's keys that the new blocks have written, or None if unknown."""
        if self._height is None or height - self._height > _FOLLOWED_BLOCKS_MAX:
            return None
        prefix, keys = STORED_VALUE.prefix_for(self._chain.owner), set[bytes]()
        for new in range(self._height + 1, height + 1):
            written = self._chain.written_keys(new)
            if written is None:
                return None
            keys.update(key.removeprefix(prefix) for key in written if key.startswith(prefix))
        return keys

    def _changed_among(self, keys: Collection[bytes] | None) -> dict[bytes, bytes | None]:
        """Returns the attachment of each of `keys` (None: all) that differs from the database."""
        with self._database.reading():
            if keys is None:
                stored = STORED_VALUE.scan(self._chain.state, self._chain.owner)
                keys = {key for key, _ in stored} | {key for key, _ in self._places.items()}
            changed = {}
            for key in keys:
                digest, place = self._on_chain(key), self._place_of(key)
                if digest != (place and place.digest) and not is_listing(key):
                    changed[key] = digest
        return changed

    def _adopt(self, changed: Sequence[tuple[bytes, bytes | None]], contents: Contents) -> None:
        for key, digest in changed:
            if digest is None:
                self._adopt_removal(key)
                continue
            try:
                plain = self._box.decrypt(contents.raw(digest), key)
            except AttachmentErased, AttachmentMissing, AttachmentDamaged:
                # If a later block has replaced it, a request may already depend on the new value.
                cause = "this node has yet to get a value that the replicas share"
                raise Busy("gateway.behind", cause) from None
            except CryptoError:
                if not self._siblings.others():
                    continue  # This node is from an older backup, and no other has the key.
                cause = "a value that the replicas share was encrypted with another gateway.key"
                raise Busy("replica.keys_outdated", cause) from None
            content = msgspec.msgpack.decode(plain, type=_Content)
            with self._database.writing():
                self._due.remove(key)
                self._keep(key, _Place(content.kind, content.name, digest))
                self._holders[content.kind].adopt(content.name, content.value)

    def _adopt_removal(self, key: bytes) -> None:
        with self._database.writing():
            place = self._place_of(key)
            if place is not None:
                self._holders[place.kind].adopt(place.name, None)
            self._due.remove(key)
            self._places.remove(key)

    def _key_of(self, kind: str, name: bytes) -> bytes:
        named = msgspec.msgpack.encode((kind, name))
        return hmac.digest(self._naming_key, named, "sha256")[:_KEY_BYTES]

    def _on_chain(self, key: bytes) -> bytes | None:
        entry = STORED_VALUE.get(decoded(self._chain.state), self._chain.owner, key)
        return None if entry is None else entry.value

    def _place_of(self, key: bytes) -> _Place | None:
        raw = self._places.get(key)
        return None if raw is None else msgspec.msgpack.decode(raw, type=_Place)

    def _keep(self, key: bytes, place: _Place) -> None:
        self._places.put(key, msgspec.msgpack.encode(place))
