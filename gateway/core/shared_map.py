"""An encrypted map whose entries the member's other replicas get too."""

from contextlib import AbstractContextManager

from gateway.core.shared_state import SharedState
from gateway.database import Database
from gateway.database.encrypted_map import EncryptedMap


class SharedMap(EncryptedMap):
    """Shares what is put or removed. Enclose a request's changes in `shared.changing`.

    `update` stays local, because it saves a subscription's progress, which replicas report instead.
    """

    def __init__(self, database: Database, namespace: str, shared: SharedState) -> None:
        super().__init__(database, namespace)
        self.shared = shared
        self._local = EncryptedMap(database, namespace)
        shared.register(namespace, self)

    def put(self, name: bytes, content: bytes) -> None:
        with self._database.writing():
            self._local.put(name, content)
            self.shared.note_change(self._namespace, name)

    def remove(self, name: bytes) -> None:
        with self._database.writing():
            self._local.remove(name)
            self.shared.note_change(self._namespace, name)

    def writing(self) -> AbstractContextManager[object]:
        """Encloses a read and a change that no other thread may come between."""
        return self._database.writing()

    def update(self, name: bytes, content: bytes) -> None:
        self._local.update(name, content)

    def names(self) -> list[bytes]:
        return [name for name, _ in self.items()]

    def adopt(self, name: bytes, value: bytes | None) -> None:
        if value is None:
            self._local.remove(name)
        else:
            self._local.put(name, value)
