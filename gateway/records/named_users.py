"""Remembers the users for whom the organization's services say that they read.

The access log has only a keyed hash of a user's name, which other members cannot test guesses on.
"""

import hmac
from typing import Final

from gateway.database import Database
from gateway.database.encrypted_map import EncryptedMap
from ledger.ids import OWNER_BYTES

USER_IDS_KEY: Final = b"user ids"
USERS_MAX: Final = 100_000
"""How many different users one service can name."""


class NamedUsers:
    """Users' names by service and user ID. `key` makes the IDs. All methods block."""

    def __init__(self, database: Database, key: bytes) -> None:
        self._database = database
        self._key = key

    def register(self, service: bytes, name: str) -> bytes | None:
        """Returns the ID of the user `name` of `service`, or None if it has named too many."""
        raw, names = name.encode(), self._names(service)
        user = hmac.digest(self._key, service + raw, "sha256")[:OWNER_BYTES]
        if names.get(user) is None:
            if len(names) >= USERS_MAX:
                return None
            names.put(user, raw)
        return user

    def name_of(self, service: bytes, user: bytes) -> str | None:
        raw = self._names(service).get(user)
        return None if raw is None else raw.decode()

    def _names(self, service: bytes) -> EncryptedMap:
        return EncryptedMap(self._database, f"users of {service.hex()}")
