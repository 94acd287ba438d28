"""Remembers accepted messages, so that repeated and late ones change nothing.

A message that confirms what is stored makes no version, so only this module has its time. Without
these tables, the intake still has the times in the resources.
"""

from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from gateway.database import Database, Schema
from gateway.fhir.model.names import Resource
from gateway.hl7v2.resources import Conversion, Converted, Moment, is_older, stamped
from ledger.ids import owner_of
from ledger.schema.policies import DAY_MS

KEPT_MS: Final = 30 * DAY_MS
_FOREVER_MS: Final = 1 << 62
SCHEMA: Final = Schema(
    "hl7v2",
    1,
    (
        "CREATE TABLE hl7_message (message {bytes} PRIMARY KEY, accepted_ms bigint NOT NULL)",
        "CREATE INDEX hl7_message_accepted ON hl7_message (accepted_ms)",
        # The messages about each record's latest event. Only their hashes tell them apart.
        """CREATE TABLE hl7_event (record {bytes}, message {bytes}, owner {bytes} NOT NULL,
            times {text} NOT NULL, PRIMARY KEY (record, message)) {clustered}""",
        "CREATE INDEX hl7_event_message ON hl7_event (message)",
        "CREATE INDEX hl7_event_owner ON hl7_event (owner)",
    ),
)


class MessageHistory:
    """The keyed hashes of accepted messages, and the time of the latest event of each record.
    Methods block, and raise `DatabaseProblem`."""

    def __init__(self, database: Database) -> None:
        database.declare(SCHEMA)
        self._database = database
        self._tag = database.keys.tag

    def has(self, message: bytes, now_ms: int) -> bool:
        """Returns whether the message with the hash `message` is known to have been accepted."""
        with self._database.reading() as rows:
            found = rows.one(
                "SELECT 1 FROM hl7_message WHERE message = ? AND accepted_ms > ?"
                " UNION ALL SELECT 1 FROM hl7_event WHERE message = ?",
                (message, now_ms - KEPT_MS, message),
            )
        return found is not None

    def with_latest_time(
        self, record: bytes, stored: Resource, converted: Converted, now_ms: int
    ) -> Resource:
        """Returns `stored`, the content of `record`, with the time of its latest known event.

        A time that is over a day in the future does not count, unless that of `converted` is too.
        Otherwise, one mistyped year would make every later message late.
        """
        at = datetime.fromtimestamp((now_ms + DAY_MS) // 1_000, UTC)
        tomorrow = replace(converted, event_time=Moment(at, at), changes={})
        is_plausible = converted.event_time.earliest <= at
        if is_plausible and is_older(tomorrow, stored):
            stored = stamped(converted, stored)
        with self._database.reading() as rows:
            select = "SELECT times FROM hl7_event WHERE record = ?"
            found = rows.one(select, (self._tag("hl7v2", record),))
        if found is None:
            return stored
        event, sent = (Moment(it, it) for it in map(datetime.fromisoformat, found[0].split()))
        if is_plausible and event.earliest > at:
            return stored
        latest = replace(converted, event_time=event, message_time=sent, changes={})
        return stored if is_older(latest, stored) else stamped(latest, stored)

    def add(
        self, message: bytes, now_ms: int, events: Mapping[bytes, Converted], conversion: Conversion
    ) -> None:
        """Records an accepted message, which is the latest about the records in `events`.

        The hash of a message that is dated over a day in the future never expires, because its time
        cannot show that it is old.
        """
        parts = (*conversion.resources, *(each.patient for each in conversion.persons))
        dated = max(it.earliest for each in parts for it in (each.event_time, each.message_time))
        is_ahead = dated.timestamp() * 1_000 > now_ms + DAY_MS
        with self._database.writing() as rows:
            rows.run("DELETE FROM hl7_message WHERE accepted_ms <= ?", (now_ms - KEPT_MS,))
            insert = "INSERT INTO hl7_message VALUES (?, ?) ON CONFLICT DO NOTHING"
            rows.run(insert, (message, _FOREVER_MS if is_ahead else now_ms))
            for record, each in events.items():
                moments = (each.event_time, each.message_time)
                times = " ".join(it.earliest.isoformat() for it in moments)
                tag, owner = (self._tag("hl7v2", it) for it in (record, owner_of(record)))
                rows.run("DELETE FROM hl7_event WHERE record = ? AND times <> ?", (tag, times))
                insert = "INSERT INTO hl7_event VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING"
                rows.run(insert, (tag, message, owner, times))

    def forget(self, owner: bytes, _category: bytes | None, record: bytes | None) -> None:
        """Deletes the events of an erased `record`, or else all those of `owner`."""
        scope = "record = ?" if record else "owner = ?"
        with self._database.writing() as rows:
            delete = f"DELETE FROM hl7_event WHERE {scope}"  # noqa: S608 - our own text
            rows.run(delete, (self._tag("hl7v2", record or owner),))
