"""A backup of what the chain cannot give back: names of staff, named queries and subscriptions.

It holds nothing about patients, so restoring it cannot undo an erasure. It is sealed under the
vault key, and fits either engine.
"""

from typing import Final

import msgspec

from gateway.database import Database, DatabaseProblem
from gateway.database.encrypted_map import EncryptedMap
from gateway.epcis.service.supply import QUERIES_NAMESPACE, SUBSCRIPTIONS_NAMESPACE
from gateway.records.staff_names import STAFF_NAMESPACE
from node.operator.errors import MalformedFile

BACKUP_BYTES_MAX: Final = 1 << 30
NAMESPACES: Final = (STAFF_NAMESPACE, QUERIES_NAMESPACE, SUBSCRIPTIONS_NAMESPACE)
_MAGIC: Final = b"medlock gateway backup 1\n"


def back_up(database: Database) -> tuple[bytes, dict[str, int]]:
    """The backup, from one snapshot, and how many values it has of each shelf."""
    maps = {namespace: EncryptedMap(database, namespace) for namespace in NAMESPACES}
    with database.reading():
        items = {namespace: each.items() for namespace, each in maps.items()}
    sealed = database.keys.seal(msgspec.msgpack.encode(items), _MAGIC)
    return _MAGIC + sealed, {namespace: len(each) for namespace, each in items.items()}


def restore_from(database: Database, backup: bytes) -> dict[str, int]:
    """Adds the values that the database lacks, all or none; returns how many of each shelf. Raises
    `OperatorError` (E018) for an unusable backup."""
    try:
        plain = database.keys.open(backup.removeprefix(_MAGIC), _MAGIC)
    except DatabaseProblem:
        raise MalformedFile(
            "the file is not a backup of this gateway by this release, or it was changed",
            why="a backup opens only with the keys/gateway.key under which it was made",
            fix="restore that key first, or use another backup",
        ) from None
    items = msgspec.msgpack.decode(plain, type=dict[str, list[tuple[bytes, bytes]]])
    maps = {namespace: EncryptedMap(database, namespace) for namespace in NAMESPACES}
    added = dict.fromkeys(NAMESPACES, 0)
    with database.writing():
        for namespace, stored in maps.items():
            for name, content in items[namespace]:
                if stored.get(name) is None:
                    stored.put(name, content)
                    added[namespace] += 1
    return added
