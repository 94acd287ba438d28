"""Remembers the users for whom the organization's services say that they read.

The access log has only a keyed hash of a user's name, which other members cannot test guesses on.
"""

import hmac
from typing import Final

from gateway.core.shared_state import SharedState
from gateway.database import Database
from gateway.database.encrypted_map import EncryptedMap, namespaces
from ledger.ids import OWNER_BYTES

USER_IDS_KEY: Final = b"user ids"
USERS_MAX: Final = 100_000
"""How many different users one service can name."""
_KIND: Final = "named users"
_NAMESPACE_START: Final = "users of "


class NamedUsers:
    """Users' names by service and user ID. `key` makes the IDs. All methods block."""

    def __init__(self, database: Database, key: bytes, shared: SharedState) -> None:
        self._database = database
        self._key = key
        self._shared = shared
        shared.register(_KIND, self)

    def register(self, service: bytes, name: str) -> bytes | None:
        """Returns the ID of the user `name` of `service`, or None if it has named too many."""
        raw, names = name.encode(), self._names(service)
        user = hmac.digest(self._key, service + raw, "sha256")[:OWNER_BYTES]
        if names.get(user) is None:
            if len(names) >= USERS_MAX:
                return None
            with self._database.writing():
                names.put(user, raw)
                self._shared.note_change(_KIND, service + user)
        return user

    def name_of(self, service: bytes, user: bytes) -> str | None:
        raw = self._names(service).get(user)
        return None if raw is None else raw.decode()

    def _names(self, service: bytes) -> EncryptedMap:
        return EncryptedMap(self._database, _NAMESPACE_START + service.hex())

    # The `Holder` interface. A value's name is the service's ID, followed by the user's.

    def names(self) -> list[bytes]:
        services = [
            bytes.fromhex(namespace.removeprefix(_NAMESPACE_START))
            for namespace in namespaces(self._database)
            if namespace.startswith(_NAMESPACE_START)
        ]
        return [service + user for service in services for user, _ in self._names(service).items()]

    def get(self, name: bytes) -> bytes | None:
        return self._names(name[:OWNER_BYTES]).get(name[OWNER_BYTES:])

    def adopt(self, name: bytes, value: bytes | None) -> None:
        if value is not None:  # No name is ever removed.
            self._names(name[:OWNER_BYTES]).put(name[OWNER_BYTES:], value)
