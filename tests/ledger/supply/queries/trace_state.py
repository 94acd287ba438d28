"""A hand-built state for trace tests."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from chain.codec import Codec
from ledger.schema.goods import (
    CONTAINER,
    EVENT,
    HISTORY_PAGE,
    ITEM,
    LOT,
    RECENT_EVENTS_MAX,
    ContainerEntry,
    EventContent,
    EventEntry,
    History,
    ItemEntry,
    LotEntry,
    PageEntry,
    SupplyCapture,
)
from ledger.schema.supply_fields import ItemGroup
from ledger.supply.queries.trace import Trace, trace

CONTENT = EventContent(bytes(16), 0, bytes(32), bytes(32))


@dataclass
class TraceState:
    """A state that is built event by event, with the action of each."""

    state: dict[bytes, bytes] = field(default_factory=dict)
    actions: dict[int, SupplyCapture] = field(default_factory=dict)
    histories: dict[str, list[int]] = field(default_factory=dict)
    reads: int = 0
    lookups: int = 0

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return self.state.get(key)

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        raise AssertionError("a trace never scans")

    def action_at(self, transaction: bytes, index: int) -> SupplyCapture | None:
        self.lookups += 1
        return self.actions.get(int.from_bytes(transaction, "big"))

    def add_event(
        self,
        step: str,
        *things: str,
        kind: str = "object",
        action: str | None = "OBSERVE",
        parent: str | None = None,
        items: tuple[str, ...] | None = None,
        outputs: tuple[str, ...] = (),
        **more: Any,
    ) -> int:
        """Adds an event that touches `things`, and returns its number."""
        number = len(self.actions) + 1
        named = things if items is None else items
        entry: dict[str, Any] = {
            "transaction": number.to_bytes(32, "big"),
            "action_index": 0,
            "organization": "manufacturer",
            "recorded_ms": number,
            "event": number.to_bytes(32, "big"),
            "kind": kind,
            "action": action,
            "step": step,
            "disposition": None,
            "conditions": (),
            "binding": True,
            "event_time_ms": number,
            "parent": parent,
            "receiver": None,
            "shipment": None,
            "min_mc": None,
            "max_mc": None,
            "tag": None,
            "declares_error": False,
            "error": None,
            "facts": bytes(32),
            "before": None,
            "content": CONTENT,
        }
        self._put(EVENT.key(number), EVENT, EventEntry(**{**entry, **more}))
        self.actions[number] = SupplyCapture(
            number.to_bytes(32, "big"), None, kind, action, step, None, (), True, number,  # type: ignore[arg-type]
            (ItemGroup("", named),) if named else (), (), parent,
            (ItemGroup("", outputs),) if outputs else (), (), None, None, None, (), (), None,
            CONTENT,
        )  # fmt: skip
        for each in things:
            self._touch(each, number)
        return number

    def pack(self, parent: str, *children: str) -> int:
        return self.add_event(
            "packing", *children, parent, kind="aggregation", action="ADD", parent=parent,
            items=children,
        )  # fmt: skip

    def unpack(self, parent: str, *children: str) -> int:
        return self.add_event(
            "unpacking", *children, parent, kind="aggregation", action="DELETE", parent=parent,
            items=children,
        )  # fmt: skip

    def empty(self, parent: str) -> int:
        self._put(
            CONTAINER.key(parent), CONTAINER, ContainerEntry(1, 0, 0, 0, (), (), 0, (), None, (), 0)
        )
        return self.add_event(
            "unpacking", parent, kind="aggregation", action="DELETE", parent=parent, items=()
        )

    def transform(self, inputs: tuple[str, ...], outputs: tuple[str, ...]) -> int:
        return self.add_event(
            "transforming", *inputs, *outputs, kind="transformation", action=None,
            items=inputs, outputs=outputs,
        )  # fmt: skip

    def trace(self, item: str, after: int = 0) -> Trace:
        found = trace(self, item, self.action_at, after)
        assert found is not None
        return found

    def _put(self, key: bytes, codec: Codec[Any], entry: Any) -> None:
        self.state[key] = codec.encode(entry)

    def _touch(self, item: str, number: int) -> None:
        numbers = self.histories.setdefault(item, [])
        numbers.append(number)
        pages, at_hand = divmod(len(numbers), RECENT_EVENTS_MAX)
        if not at_hand:
            pages, at_hand = pages - 1, RECENT_EVENTS_MAX
        for page in range(pages):
            events = numbers[page * RECENT_EVENTS_MAX : (page + 1) * RECENT_EVENTS_MAX]
            self._put(HISTORY_PAGE.key(item, page), HISTORY_PAGE, PageEntry(tuple(events)))
        history = History(tuple(numbers[-at_hand:]), pages)
        if "/10/" in item:
            entry = LotEntry("09521141101018", None, None, 0, None, 0, (), history)
            self._put(LOT.key(item), LOT, entry)
        else:
            pack = ItemEntry("", "manufacturer", None, None, "active", 0, 0, False, history)
            self._put(ITEM.key(item), ITEM, pack)
