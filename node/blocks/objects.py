"""Moves large committed attachments to the object store, and deletes the objects of erased ones.

Only this module's threads wait for the object store, so votes and commits never do. One thread
makes all changes, so an upload cannot overtake the deletion of the same object.

The object store can be slow, down or restored separately from the node:
- A vote needs the local file, so an attachment moves only after its commit. Attachments in packs
  never move, because an erasure would have to rewrite the packs.
- Each upload is one request, because no deletion reaches the parts of an interrupted upload.
- An upload replaces a placeholder with `If-Match`. An erasure deletes the placeholder, so an upload
  that the node has given up on cannot complete afterward.
- The index may be older than an upload, so attestations wait for a comparison with the bucket.
- The chain names the store before the first upload (`storage.declare`), because any file of the
  node can be restored from an earlier day.
- Objects that no block names are reported but not deleted. After a fork or a loss of blocks, they
  may be the only copy of a record.
"""

import asyncio
import heapq
import random
import re
import threading
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from hashlib import sha256
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Final

from chain.ownership import untagged
from client.files import write_atomically
from client.outgoing import failure_cause, tls_context
from ledger.schema.consortium import OBJECT_STORE
from ledger.state import decoded
from node.backend import Busy
from node.health.warnings import NodeWarning
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import OBJECT_ERRORS, InvalidSetting, ObjectsLeftBehind
from node.operator.keys import read_secret
from node.operator.proxy import outgoing_proxy
from node.workers import ThreadWorkers, Workers
from storage.attachments import AttachmentStore
from storage.errors import (
    AttachmentDamaged,
    AttachmentErased,
    AttachmentMissing,
    ObjectStoreProblem,
)
from storage.packs import CHUNK_BYTES
from storage.protocols import Store

if TYPE_CHECKING:
    from storage.objects import ObjectStore

READERS: Final = 8
ROUND_S: Final = 0.5
LISTED_PER_S: Final = 2_000
"""Each round of uploads first lists all attachments that are waiting to be moved to the object
store. To limit that cost, the pause between rounds grows by one second per this many listed."""
CHECK_ROUNDS: Final = 60
"""How often an idle node checks the object store, in rounds of `ROUND_S` seconds."""
RETRIED_MAX: Final = 128
"""The maximum number of awaited attachments that one periodic check looks for in the object
store."""
ERASURE_ROUNDS: Final = 40
"""How many rounds of `ROUND_S` seconds to wait for the object store to confirm an erasure."""
RECONCILE_ROUNDS: Final = 172_800
"""How often all objects are compared with the attachment store, to detect that either store was
restored from a backup: once a day, counted in half-second rounds."""
FRESH_ROUNDS: Final = 600
"""Attesting an erasure requires a recent comparison of all objects with the attachment store. This
is the comparison's maximum age: five minutes, counted in half-second rounds."""
RETRY_ROUNDS: Final = 14_400
"""Attesting an erasure requires a recent comparison of all objects with the attachment store. If
attesting times out while it waits for one, it may not be retried for an hour. The comparison
therefore counts as recent for this many half-second rounds (two hours) after such a timeout."""
GUEST_S: Final = 0.2
"""How long one of the node's general worker threads waits for its turn to read from the object
store before the read fails as busy."""
LOCAL: Final = "local"
"""The value to pass to `medlock node declare-storage` if a node has no object store."""
_THREADS: Final = "medlock-objects"


class ObjectMover:
    """Keeps a node's object store in step with its attachment store."""

    def __init__(self, attachments: AttachmentStore, objects: ObjectStore, claimed: Path) -> None:
        """`claimed` is the path of a marker file that shows that this node has begun to use the
        object store. The marker survives the loss of the attachment store."""
        self._attachments = attachments
        self._objects = objects
        self._claimed = claimed
        attachments.read_object = self._read
        self._readers, self._thread = ThreadWorkers(READERS, _THREADS), ThreadWorkers(1, _THREADS)
        self._guest = threading.Lock()
        self.url = objects.url
        self.unnamed: bytes | None = None
        """An object that no known block names, if there is any."""
        self.backlog = 0
        """The number of attachments on the local disk that are waiting to be moved."""
        self._problem: ObjectStoreProblem | None = None
        self._is_reconciled = self._is_closed = self._may_move = False
        self._rounds = self._fresh_until = 0
        self._requested_ms = self._compared_ms = 0
        """The block times of the last request for a comparison, and of the last fulfilled one."""
        self._retried_up_to = b""

    def readers_for(self, hashes: Iterable[bytes]) -> Workers | None:
        """Returns the worker threads reserved for the object store if any of these attachments is
        stored there, and otherwise None."""
        return self._readers if any(map(self._attachments.is_moved, hashes)) else None

    def _read(self, digest: bytes, start: int, size: int) -> bytes:
        """Reads a byte range of an attachment from the object store. Only one of the node's general
        worker threads may do so at a time, so that a slow object store cannot tie up all of them.
        This class's own threads are exempt."""
        if threading.current_thread().name.startswith(_THREADS):
            return self._objects.read(digest, start, size)
        if not self._guest.acquire(timeout=GUEST_S):
            raise ObjectStoreProblem("objects.failing", "the object store is busy")
        try:
            return self._objects.read(digest, start, size)
        finally:
            self._guest.release()

    def check(self) -> None:
        """Checks that the object store is usable. On first use, marks the configured S3 prefix as
        this node's. Blocking. Raises `ObjectStoreProblem`."""
        is_first = not self._claimed.exists()
        self._objects.check(may_claim=is_first)
        url = f"{self._objects.url}\n".encode()
        if is_first or self._claimed.read_bytes() != url:
            write_atomically(self._claimed, url)

    async def run(self, is_declared: Callable[[], bool]) -> None:
        """Moves and deletes objects until canceled. Attachments are moved only while `is_declared`
        returns True, meaning that the member has declared this object store on the chain."""
        while True:
            await self._thread.run(lambda: self.work(may_move=is_declared()))
            await asyncio.sleep(ROUND_S + self.backlog / LISTED_PER_S)

    def work(self, *, may_move: bool = True) -> None:
        """Deletes the objects of erased attachments and, if `may_move`, moves large attachments to
        the object store. Blocking. A failure becomes a node warning instead of an exception."""
        waiting = self._attachments.movable()
        self.backlog, self._may_move = len(waiting), may_move
        self._rounds += 1
        is_periodic = self._rounds % CHECK_ROUNDS == 0
        if self._rounds % RECONCILE_ROUNDS == 0:
            self._is_reconciled = False
        must_compare = not self._is_reconciled or self._compared_ms < self._requested_ms
        is_due = self._problem or not self._objects.is_usable or is_periodic
        try:
            if waiting or is_due or must_compare:
                self.check()
            self._delete_erased()
            if must_compare:
                self._reconcile()
            if is_periodic:
                self._retry_awaited()
                self._check_unnamed()
            random.shuffle(waiting)  # An upload that always fails must not hold up the others.
            movable = waiting if may_move else []
            for digest in self._until_closed(movable):
                self._move(digest)
                self.backlog -= 1
                self._delete_erased()
        except ObjectStoreProblem as problem:
            self._problem = problem
        except AttachmentMissing, AttachmentErased, AttachmentDamaged:
            return  # The attachment store has just dropped it, so the next round skips it.
        else:
            self._problem = None

    def request_comparison(self, erased_ms: int, tip_ms: int) -> None:
        """Requests a comparison of all objects with the attachment store, because restoring the
        object store from a backup can bring erased objects back.

        The comparison must begin after `erased_ms`, the block time at which an erasure ended.
        Because a comparison can take minutes, the same one is used for every other erasure that
        ended by `tip_ms`, the latest block time.
        """
        if self._rounds > self._fresh_until:
            self._is_reconciled = False
        if erased_ms > self._requested_ms:
            self._requested_ms = max(erased_ms, tip_ms)

    async def finish_erasures(self, erased: Collection[bytes], erased_ms: int = 0) -> None:
        """Returns once the object store has no copy of any erased attachment. Raises `Busy` if that
        cannot be confirmed now.

        Restoring the object store from a backup can bring deleted objects back. So this checks that
        the attachment hashes in `erased` have no objects, and waits for a scan of all objects that
        began after `erased_ms`, the block time at which the erasure ended.
        """
        try:
            for _ in range(ERASURE_ROUNDS):
                if await self._readers.run(lambda: self._is_clean(erased, erased_ms)):
                    return
                await asyncio.sleep(ROUND_S)
        except ObjectStoreProblem as problem:
            raise Busy(problem.code, problem.cause) from None
        if erased_ms:
            self._fresh_until = self._rounds + RETRY_ROUNDS
        raise Busy("objects.failing", "the object store may still have erased attachments")

    def _is_clean(self, erased: Collection[bytes], erased_ms: int) -> bool:
        self._objects.check()
        self._check_unnamed()
        if self._attachments.erased_objects():
            return False
        probes = (self._objects.read(digest, 0, 1) for digest in self._until_closed(erased))
        if self._compared_ms < erased_ms or not self._is_reconciled:
            return False
        if is_restored := any(probes):
            self._is_reconciled = False
        return not is_restored

    def warnings(self) -> Iterator[NodeWarning]:
        """Yields a warning if the latest attempt to use the object store failed, or if attachments
        cannot be moved because the member has not declared the object store on the chain."""
        if (problem := self._problem) is not None:
            cause = f"{problem.cause}, so documents stay on the local disk and erasures wait"
            yield NodeWarning("objects.failing", cause, fix_for(problem))
        elif self.backlog and not self._may_move:
            cause = "the chain does not name this object store, so documents stay on the local disk"
            yield NodeWarning("objects.failing", cause, _declaring(self.url))

    def close(self) -> None:
        """Stops moving and deleting objects, waits for the threads and closes the object store
        client."""
        self._is_closed = True
        self._thread.close()
        self._readers.close()
        self._objects.close()

    def _delete_erased(self) -> None:
        if hashes := self._attachments.erased_objects():
            self.check()  # With versioning, a deletion would succeed and keep the content.
            for digest in self._until_closed(hashes):
                self._objects.delete(digest)
            self._attachments.mark_objects_deleted(hashes)

    def _check_unnamed(self) -> None:
        """Rechecks `self.unnamed`, the hash of an object that no block referred to. If that object
        has since been committed or deleted, schedules a new scan of the object store to look for
        other unreferenced objects."""
        if (digest := self.unnamed) is not None and (
            self._attachments.committed([digest]) or not any(self._objects.listing(digest))
        ):
            self._is_reconciled = False

    def _move(self, digest: bytes) -> None:
        attachments = self._attachments
        if not attachments.is_movable(digest):
            return
        size = attachments.size(digest)
        self._objects.write(digest, size, self._until_closed(attachments.stream(digest)))
        if not self._is_intact(digest, size):
            raise ObjectStoreProblem("objects.failing", "the object store corrupted an upload")
        attachments.mark_moved(digest, size)

    def _reconcile(self) -> None:
        """Compares the objects with the list of attachments moved to the object store, because
        either may have been restored from a backup. Deletes the objects of erased attachments and
        corrects the list. Sets `self.unnamed` to the hash of an object that no block refers to, if
        any."""
        attachments, unnamed, requested_ms = self._attachments, None, self._requested_ms
        indexed = ((digest, -1) for digest in attachments.moved())
        merged = self._until_closed(heapq.merge(indexed, self._objects.listing()))
        for digest, group in groupby(merged, key=lambda listed: listed[0]):
            *_, (_, size) = group
            if size < 0:
                with suppress(AttachmentDamaged, AttachmentErased):
                    attachments.read_range(digest, 0, 1)  # Marks a missing object as awaited.
            elif attachments.erased(digest):
                self._objects.delete(digest)
            elif attachments.is_awaited(digest) and self._is_intact(digest, size):
                attachments.mark_moved(digest, size)
            elif not (unnamed or attachments.is_moved(digest) or attachments.committed([digest])):
                unnamed = digest
        self._fresh_until = max(self._fresh_until, self._rounds + FRESH_ROUNDS)
        self.unnamed, self._compared_ms, self._is_reconciled = unnamed, requested_ms, True

    def _retry_awaited(self) -> None:
        """Looks for awaited attachments in the object store, in case their objects were only
        temporarily corrupt or missing. Peers may be unable to supply them, because a fault at a
        shared storage provider affects the peers' copies too."""
        hashes = self._attachments.awaited(self._retried_up_to, RETRIED_MAX)
        self._retried_up_to = hashes[-1] if len(hashes) == RETRIED_MAX else b""
        for digest in self._until_closed(hashes):
            for _, size in self._objects.listing(digest):
                if self._is_intact(digest, size):
                    self._attachments.mark_moved(digest, size)

    def _is_intact(self, digest: bytes, size: int) -> bool:
        running = sha256()
        for start in self._until_closed(range(0, size, CHUNK_BYTES)):
            chunk = self._objects.read(digest, start, min(CHUNK_BYTES, size - start))
            if len(chunk) < min(CHUNK_BYTES, size - start):
                return False
            running.update(chunk)
        return untagged(running.digest()) == untagged(digest)

    def _until_closed[T](self, items: Iterable[T]) -> Iterator[T]:
        for item in items:
            if self._is_closed:
                raise ObjectStoreProblem("objects.failing", "the node is stopping")
            yield item


def fingerprint(url: str) -> bytes:
    """Returns the SHA-256 hash of an object store's `url`, which identifies it on the chain."""
    return sha256(url.encode()).digest()


def declared_store(store: Store, member: str) -> bytes | None:
    """Returns the hash of the URL of the object store that `member` has declared on the chain, or
    None if it has declared none."""
    entry = OBJECT_STORE.get(decoded(store.state), member)
    return None if entry is None else entry.objects


def unreached_content(
    store: Store, member: str, attachments: AttachmentStore, mover: ObjectMover | None
) -> Iterator[NodeWarning]:
    """Yields a warning for each place where this member may have content that erasures cannot
    delete, such as objects that no block refers to.

    On a node that is behind, a warning can be spurious, because later blocks may refer to the
    content.
    """

    def warning(cause: str, fix: str) -> NodeWarning:
        return NodeWarning("erasure.withheld", f"{cause}, so this member attests no erasures", fix)

    url = mover and mover.url
    if declared_store(store, member) not in {None, url and fingerprint(url)}:
        cause = "this member has declared an object store that storage.objects does not name"
        yield warning(cause, f"restore that setting; or {_declaring(url or LOCAL)}")
    if store.header(attachments.position.height) is None:
        fix = (
            "stop the node and move DIR/attachments away; keep that copy until the node has "
            "fetched all content, and you have recovered the records that you need"
        )
        yield warning("attachments/ has the content of blocks that the chain lacks", fix)
    if mover and mover.unnamed:
        fix = (
            "medlock inspect --deep lists them as unnamed_objects; recover any that you need, "
            "then delete them"
        )
        yield warning("the object store has documents that no block refers to", fix)


def _declaring(location: str) -> str:
    return (
        "once this node or its peers have the documents, delete its objects from any other store "
        f"that it has used, and run medlock node declare-storage {location}"
    )


def connect(directory: Directory, config: NodeConfig, member: str) -> ObjectStore | None:
    """Returns a client for the configured object store without contacting it, or None if there is
    no such store. Raises `OperatorError` if the settings are invalid."""
    url, path = config.storage_objects, config.storage_objects_credentials_file
    if url is None or path is None:
        if directory.objects_path.exists():
            raise ObjectsLeftBehind(
                f"storage.objects is not set, but {directory.objects_path} shows that this node "
                "has used an object store"
            )
        return None
    try:
        from storage.objects import ObjectStore, Route  # noqa: PLC0415 - may fail
    except ImportError:
        cause = "storage.objects is set, but the S3 client is not installed"
        raise InvalidSetting(cause, fix="install Medlock with its extra [s3]") from None
    setting = "storage.objects_credentials_file"
    credentials = re.fullmatch(rb"([!-9;-~]+):([!-~]+)", read_secret(path, setting))
    if credentials is None:
        raise InvalidSetting(
            f"{setting}: {path} is malformed", fix="write one line, ACCESS_KEY:SECRET_KEY"
        )
    owner = f"{member} of the network {directory.genesis().hash.hex()}"
    proxy = outgoing_proxy(config)
    proxy_url = proxy.url if proxy.serves(url) else None
    route = Route(tls_context(), failure_cause, proxy_url, proxy.credentials)
    try:
        return ObjectStore(url, credentials[1].decode(), credentials[2].decode(), owner, route)
    except ValueError:
        raise InvalidSetting(f"the S3 client rejects the host name in {url}") from None


@contextmanager
def open_mover(
    directory: Directory, config: NodeConfig, member: str, attachments: AttachmentStore
) -> Iterator[ObjectMover | None]:
    """Yields an `ObjectMover` for the configured object store, or None if there is none. Raises
    `OperatorError` for a problem that retrying cannot solve, such as denied access. An unreachable
    object store is not an error, because the node can vote without it."""
    objects = connect(directory, config, member)
    if objects is None:
        check_none_moved(attachments)
        yield None
        return
    with closing(ObjectMover(attachments, objects, directory.objects_path)) as mover:
        try:
            mover.check()
            objects.check_conditions()
        except ObjectStoreProblem as problem:
            if problem.code in OBJECT_ERRORS:
                raise OBJECT_ERRORS[problem.code](f"{objects.url}: {problem.cause}") from None
        yield mover


def check_none_moved(attachments: AttachmentStore) -> None:
    """Raises `OperatorError` if a node without an object store has attachments in one."""
    if any(attachments.moved()) or attachments.erased_objects():
        raise ObjectsLeftBehind(
            "storage.objects is not set, but some attachments were moved to an object store"
        )


def fix_for(problem: ObjectStoreProblem) -> str:
    """Returns what an operator should do about a problem with the object store."""
    error = OBJECT_ERRORS.get(problem.code)
    if error is not None:
        return error.fix
    return "check that the object store is running, is not overloaded and has free space"
