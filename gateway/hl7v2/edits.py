"""Keeps an HL7 v2 message from undoing what staff have changed through the FHIR API."""

from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple

from chain import exact_json
from client.bundle import objects_at
from gateway.fhir.current import is_current
from gateway.fhir.names import Resource, coding
from gateway.hl7v2.history import without_future_time
from gateway.hl7v2.message import Problem, Rejected
from gateway.hl7v2.resources import Converted, apply, is_same_but_for_times, stamped
from gateway.records.decrypting import Opened
from gateway.repository.context import Context
from gateway.repository.resources import with_drug_description

VERSION_TAG: Final = "urn:medlock:hl7v2-version"
"""The system of the `meta.tag` in which the intake stores the number of each version that it
writes. If the tag is missing or has another number, the version came from a FHIR update."""
EDITS_MAX: Final = 16
"""The maximum number of earlier versions of a resource that are examined to tell whether a message
would only undo updates that were made through the FHIR API."""


class Stored(NamedTuple):
    """One version of a record that a message concerns."""

    record: bytes
    version: int
    resource: Resource
    timestamp_ms: int

    @classmethod
    def of(cls, opened: Opened) -> Stored:
        resource = exact_json.parse(opened.content)
        assert isinstance(resource, dict), "an indexed record must be a resource"
        # The description may come from another member. An invalid one would fail the update.
        resource = with_drug_description(resource, [])
        return cls(opened.record, opened.entry.version, resource, opened.entry.timestamp_ms)

    @property
    def is_edit(self) -> bool:
        """Whether this version is an update that did not come from an HL7 v2 message."""
        tags = [tag for _, tag in objects_at(self.resource, ("meta.tag",))]
        return self.version > 1 and coding(VERSION_TAG, str(self.version)) not in tags


class Edits:
    """The FHIR updates of the `stored` resources since a message last wrote them."""

    def __init__(self, context: Context, stored: Mapping[str, Stored]) -> None:
        self._context, self._stored = context, stored
        self._replaced: defaultdict[str, list[tuple[Resource, int]]] = defaultdict(list)
        """The content that each update replaced, and when."""
        self._unexamined_ms: dict[str, int] = {}
        """The time of the newest update that `_replaced` has no room for."""

    async def read(self) -> None:
        for name, current in self._stored.items():
            after = current
            while after.is_edit:
                if len(self._replaced[name]) == EDITS_MAX:
                    self._unexamined_ms[name] = after.timestamp_ms
                    break
                (opened,) = await self._context.read_stored([(after.record, after.version - 1)])
                if not isinstance(opened, Opened):
                    break
                before = await self._context.in_thread(partial(Stored.of, opened))
                self._replaced[name].append((before.resource, after.timestamp_ms))
                after = before

    def overrule(self, sent: Converted, references: Mapping[str, str]) -> bool:
        """Returns whether `sent` would only bring back content that a later update has replaced.
        This happens if the message was delayed, or if its sender generated it again with different
        bytes. Raises `Rejected` if too many updates have followed the event to tell."""
        name = sent.placeholder
        if name not in self._replaced:
            return False
        event_ms = sent.event_time.earliest.timestamp() * 1_000
        now_ms = self._context.store.chain.clock.wall_ms()
        current = self._stored[name].resource
        # Every ADT message repeats these lists, so its time says nothing about their entries.
        is_listed = sent.type in ("AllergyIntolerance", "Condition")
        is_timeless = sent.fact.is_implied or (is_listed and not is_current(current, now_ms))
        for replaced, edited_ms in self._replaced[name]:
            is_same_event = stamped(sent, replaced) == replaced
            if is_timeless or is_same_event or event_ms <= edited_ms:
                writes = apply(sent, without_future_time(replaced, sent, now_ms), references)
                if all(is_same_but_for_times(after, replaced) for after in writes.values()):
                    return True
        is_unexamined = name in self._unexamined_ms and event_ms <= self._unexamined_ms[name]
        if is_unexamined and apply(sent, without_future_time(current, sent, now_ms), references):
            text = (
                f"the message may undo one of more than {EDITS_MAX} later FHIR updates of the "
                f"{sent.type}; if it is still correct, send it with a current event time"
            )
            raise Rejected(Problem("hl7v2.too_many_edits", text))
        return False
