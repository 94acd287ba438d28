"""Backs up the gateway data that is not on the chain: staff names, queries and subscriptions.

A backup contains no patient data, so restoring it cannot undo an erasure. It is encrypted with the
vault key and can be restored to either SQLite or PostgreSQL.
"""

from typing import Final

import msgspec

from gateway.database import Database, DatabaseProblem
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.keys import Keys
from gateway.epcis.service.supply import QUERIES_NAMESPACE, SUBSCRIPTIONS_NAMESPACE
from gateway.records.staff_names import STAFF_NAMESPACE
from node.operator.errors import MalformedFile

BACKUP_BYTES_MAX: Final = 1 << 30
NAMESPACES: Final = (STAFF_NAMESPACE, QUERIES_NAMESPACE, SUBSCRIPTIONS_NAMESPACE)
_MAGIC: Final = b"medlock gateway backup 1\n"


def back_up(database: Database) -> tuple[bytes, dict[str, int]]:
    """Returns an encrypted backup of the gateway, and its number of entries of each kind."""
    maps = {namespace: EncryptedMap(database, namespace) for namespace in NAMESPACES}
    with database.reading():
        items = {namespace: each.items() for namespace, each in maps.items()}
    sealed = database.keys.seal(msgspec.msgpack.encode(items), _MAGIC)
    return _MAGIC + sealed, {namespace: len(each) for namespace, each in items.items()}


def restore_from(database: Database, backup: bytes, keys: Keys | None = None) -> dict[str, int]:
    """Atomically adds the backup's entries that the database lacks, and returns how many it added
    of each kind. `keys` decrypt the backup, and default to those of the database. Raises
    `OperatorError` (E018) if the backup cannot be decrypted."""
    try:
        plain = (keys or database.keys).open(backup.removeprefix(_MAGIC), _MAGIC)
    except DatabaseProblem:
        raise MalformedFile(
            "the file is corrupt, or is not a backup made by this gateway and software version",
            why="a backup can only be decrypted with the keys/gateway.key that it was made with",
            fix=(
                "use a backup made since the last medlock gateway rotate-key; restore an earlier "
                "key file only if it was not stolen"
            ),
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
