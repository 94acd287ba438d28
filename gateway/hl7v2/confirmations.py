"""The patients' details that staff have confirmed for an HL7 v2 sender, as keyed hashes."""

from typing import Final

from gateway.core.chain import Chain
from gateway.core.shared_state import SharedState
from gateway.database import Database
from gateway.fhir.demographics import DETAILS, Demographics
from ledger.records.scopes import scope_of

_KIND: Final = "confirmed details"
_INSERT: Final = "INSERT INTO hl7_confirmed (owner, details) VALUES (?, ?) ON CONFLICT DO NOTHING"


class Confirmations:
    """Keeps the table `hl7_confirmed`, and shares each row under its two hashes. Methods block."""

    def __init__(self, chain: Chain, database: Database, shared: SharedState) -> None:
        self._chain = chain
        self._database = database
        self._tag = database.keys.tag
        self._shared = shared
        shared.register(_KIND, self)

    def confirm(self, sender: str, patient: bytes, details: Demographics) -> None:
        """Remembers that staff have confirmed `details`, from `sender`, to describe `patient`."""
        name = self._name(sender, patient, details)
        # Read the state inside the transaction, so that any erasure not seen here runs afterward.
        with self._database.writing() as rows, self._chain.snapshot() as state:
            if not scope_of(state, patient).erased:
                rows.run(_INSERT, _row(name))
                self._shared.note_change(_KIND, name)

    def is_confirmed(self, sender: str, patient: bytes, details: Demographics) -> bool:
        return self.get(self._name(sender, patient, details)) is not None

    def forget(self, owner: bytes) -> None:
        select = "SELECT owner, details FROM hl7_confirmed WHERE owner = ?"
        with self._database.writing() as rows:
            for name in map(b"".join, rows.all(select, (self._tag("hl7v2", owner),))):
                if not self._shared.is_spared(_KIND, name):
                    self.adopt(name, None)
                    self._shared.note_change(_KIND, name)

    def _name(self, sender: str, patient: bytes, details: Demographics) -> bytes:
        stated = ascii([details.values(detail) for detail in DETAILS])
        return self._tag("hl7v2", patient) + self._tag("confirmed", sender, patient, stated)

    # The `Holder` interface.

    def names(self) -> list[bytes]:
        with self._database.reading() as rows:
            return [b"".join(row) for row in rows.all("SELECT owner, details FROM hl7_confirmed")]

    def get(self, name: bytes) -> bytes | None:
        with self._database.reading() as rows:
            select = "SELECT 1 FROM hl7_confirmed WHERE owner = ? AND details = ?"
            return None if rows.one(select, _row(name)) is None else b""

    def adopt(self, name: bytes, value: bytes | None) -> None:
        with self._database.writing() as rows:
            delete = "DELETE FROM hl7_confirmed WHERE owner = ? AND details = ?"
            rows.run(delete if value is None else _INSERT, _row(name))


def _row(name: bytes) -> tuple[bytes, bytes]:
    half = len(name) // 2
    return name[:half], name[half:]
