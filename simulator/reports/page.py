"""Renders a run as a self-contained HTML timeline, with one lane per node and messages as arrows.

The data is embedded in `trace_page.html` as escaped JSON. Long runs are truncated to their end. A
trace does not link deliveries to sends, so each send is matched with the next delivery of the same
message between the same nodes, and any further delivery is a copy.
"""

import json
import re
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from html import escape
from importlib.resources import files
from typing import Any, Final, TextIO

from simulator.runtime.trace import Event

EVENTS_MAX: Final = 20_000
"""The page draws messages only for this many of the run's latest events."""
MARKS_MAX: Final = 10_000
"""The maximum number of events other than messages, such as new blocks and crashes, shown on the
timeline."""
SPANS_MAX: Final = 5_000
"""The maximum number of bars of each kind (views, node downtime and partitions) shown on the
timeline."""
NOTE_CHARS_MAX: Final = 300

ARRIVED, DROPPED, NEVER, COPY, LATE = range(5)
"""What happened to a message. `NEVER`: its connection or the run ended first. `COPY`: it is a
duplicate. `LATE`: it was sent before the first displayed event."""
_TRAVELS: Final = frozenset({"send", "deliver", "drop"})
_PLACEHOLDER: Final = re.compile(r"@@([a-z]+)@@")
_MessageKey = tuple[str, int, int, str]


@dataclass(frozen=True, slots=True)
class PageInfo:
    """The title, machine names and run details that the timeline page shows besides the events."""

    title: str
    lanes: Mapping[str, bool]
    """Maps each machine to whether it is honest, in the order in which they are displayed."""
    violation: str = ""
    reproduce: str = ""
    commit: str = ""
    trace_hash: str = ""
    last: Sequence[str] = ()


@dataclass(slots=True)
class _Picture:
    """The shapes to draw on the HTML timeline, as compact rows for its JavaScript."""

    lanes: dict[str, int]
    arrows: list[list[Any]] = field(default_factory=list)
    """One row per message: [time sent, time arrived, source, target, type, height, view, block,
    note, delivery outcome]."""
    marks: list[list[Any]] = field(default_factory=list)
    """One row per trace event other than a message: its time, its machine's index (-1 for none),
    and its fields `kind`, `peer`, `height`, `view`, `block` and `note`."""
    bands: list[list[int]] = field(default_factory=list)
    """One row per period in a view: [start, end, machine index, height, view]."""
    absences: list[list[Any]] = field(default_factory=list)
    """One row per period of downtime: [start, end, machine index, "down" or "paused"]."""
    partitions: list[list[Any]] = field(default_factory=list)
    """One row per network partition: [start, end, label]."""


def write_page(events: Sequence[Event], page_info: PageInfo, file: TextIO) -> None:
    """Writes an HTML timeline of one run's `events`, which must be in time order, to `file`."""
    end_us = events[-1].at_us if events else 0
    shown = events[-EVENTS_MAX:]
    picture = _Picture({name: index for index, name in enumerate(page_info.lanes)})
    _draw_messages(shown, picture)
    still = [event for event in events if event.kind not in _TRAVELS]
    picture.marks += [_mark(event, picture) for event in still[-MARKS_MAX:]]
    _draw_bands(events, end_us, picture)
    _draw_absences(events, end_us, picture)
    _draw_partitions(events, end_us, picture)
    cut = len(events) - len(shown)
    document = {
        "lanes": [[name, honest] for name, honest in page_info.lanes.items()],
        "end": end_us,
        "shownFrom": shown[0].at_us if cut else 0,
        "found": page_info.violation,
        "arrows": picture.arrows,
        "marks": picture.marks,
        "bands": picture.bands[-SPANS_MAX:],
        "absences": picture.absences[-SPANS_MAX:],
        "partitions": picture.partitions[-SPANS_MAX:],
    }
    texts = {
        "title": page_info.title,
        "found": page_info.violation or "No invariant was violated.",
        "verdict": "broken" if page_info.violation else "held",
        "reproduce": page_info.reproduce,
        "commit": page_info.commit,
        "hash": page_info.trace_hash,
        "extent": _extent(len(events), cut, max(0, len(still) - MARKS_MAX), end_us, picture),
        "last": "\n".join(page_info.last) or "Shown only for failed runs.",
    }
    filled = {name: escape(_short(text, name)) for name, text in texts.items()}
    filled["data"] = _json(document)
    template = files(__package__).joinpath("trace_page.html").read_text(encoding="utf-8")
    file.write(_PLACEHOLDER.sub(lambda match: filled[match.group(1)], template))


def _extent(total: int, cut: int, marks_cut: int, end_us: int, picture: _Picture) -> str:
    text = f"{total:,} events in {end_us / 1e6:.3f} virtual seconds"
    if cut:
        text += f"; messages among the first {cut:,} are omitted (--trace FILE.jsonl writes all)"
    if marks_cut:
        text += f"; the first {marks_cut:,} marks are omitted"
    for name, spans in (("height and view", picture.bands), ("partition", picture.partitions)):
        if len(spans) > SPANS_MAX:
            text += f"; the first {len(spans) - SPANS_MAX:,} {name} spans are omitted"
    return text


def _short(text: str, name: str) -> str:
    return text if name == "last" else text[: 4 * NOTE_CHARS_MAX]


def _json(document: object) -> str:
    """Returns JSON that is safe to embed in a script element."""
    text = json.dumps(document, ensure_ascii=True, separators=(",", ":"))
    for character in "<>&":
        text = text.replace(character, f"\\u{ord(character):04x}")
    return text


def _draw_messages(events: Sequence[Event], picture: _Picture) -> None:
    in_flight: dict[tuple[str, str], dict[_MessageKey, deque[int]]] = {}
    sent: dict[tuple[str, str, _MessageKey], int] = {}
    for event in events:
        node, peer = event.node, event.peer
        key = (event.what, event.height, event.view, event.block)
        match event.kind:
            case "send":
                waiting = in_flight.setdefault((node, peer), {}).setdefault(key, deque())
                waiting.append(len(picture.arrows))
                sent[node, peer, key] = event.at_us
                _add_arrow(picture, event, node, peer, event.at_us, NEVER)
            case "drop":
                waiting = in_flight.get((node, peer), {}).get(key, deque())
                if waiting:
                    picture.arrows[waiting.pop()][-1] = DROPPED
                else:
                    _add_arrow(picture, event, node, peer, event.at_us, DROPPED)
            case "deliver":
                waiting = in_flight.get((peer, node), {}).get(key, deque())
                if waiting:
                    arrow = picture.arrows[waiting.popleft()]
                    arrow[1], arrow[-1] = event.at_us, ARRIVED
                else:
                    begun_us = sent.get((peer, node, key))
                    fate = LATE if begun_us is None else COPY
                    begun_us = event.at_us if begun_us is None else begun_us
                    _add_arrow(picture, event, peer, node, begun_us, fate)
            case "disconnect":
                in_flight.pop((node, peer), None)
                in_flight.pop((peer, node), None)


def _add_arrow(
    picture: _Picture, event: Event, source: str, target: str, begun_us: int, fate: int
) -> None:
    picture.arrows.append(
        [
            begun_us,
            event.at_us,
            picture.lanes.get(source, -1),
            picture.lanes.get(target, -1),
            event.what,
            event.height,
            event.view,
            event.block,
            event.note[:NOTE_CHARS_MAX],
            fate,
        ]
    )


def _mark(event: Event, picture: _Picture) -> list[Any]:
    return [
        event.at_us,
        picture.lanes.get(event.node, -1),
        event.kind,
        event.peer,
        event.height,
        event.view,
        event.block,
        event.note[:NOTE_CHARS_MAX],
    ]


def _draw_bands(events: Sequence[Event], end_us: int, picture: _Picture) -> None:
    """Adds the bars to the timeline `picture` that show each node's height and view over time."""
    at: dict[str, tuple[int, int, int]] = {}

    def close(node: str, at_us: int) -> None:
        if node in at:
            since_us, height, view = at.pop(node)
            if since_us < at_us:
                lane = picture.lanes.get(node, -1)
                picture.bands.append([since_us, at_us, lane, height, view])

    for event in events:
        node, place = event.node, None
        match event.kind:
            case "start" | "commit":
                place = (event.height + 1, 0)
            case "view" | "persist":
                place = (event.height, event.view)
            case "crash" | "stop":
                close(node, event.at_us)
        if place is not None and place > at.get(node, (0, -1, -1))[1:]:
            close(node, event.at_us)
            at[node] = (event.at_us, *place)
    for node in list(at):
        close(node, end_us)
    picture.bands.sort()


def _draw_absences(events: Sequence[Event], end_us: int, picture: _Picture) -> None:
    since: dict[str, tuple[int, str]] = dict.fromkeys(picture.lanes, (0, "down"))

    def close(node: str, at_us: int) -> None:
        since_us, state = since.pop(node, (at_us, ""))
        if since_us < at_us:
            picture.absences.append([since_us, at_us, picture.lanes.get(node, -1), state])

    for event in events:
        if event.kind in {"start", "resume"}:
            close(event.node, event.at_us)
        elif event.kind in {"crash", "stop", "pause"}:
            close(event.node, event.at_us)
            since[event.node] = (event.at_us, "paused" if event.kind == "pause" else "down")
    for node in list(since):
        close(node, end_us)
    picture.absences.sort()


def _draw_partitions(events: Sequence[Event], end_us: int, picture: _Picture) -> None:
    """Adds the periods in which the network was partitioned to the timeline `picture`, each with a
    label that names the cut links."""
    begun_us, label = 0, ""
    for event in events:
        if event.kind not in {"partition", "heal"}:
            continue
        if label and begun_us < event.at_us:
            picture.partitions.append([begun_us, event.at_us, label[:NOTE_CHARS_MAX]])
        adds = event.kind == "partition" and "↛" in event.note and label
        begun_us = event.at_us
        label = f"{label}, {event.note}" if adds else event.note if event.kind != "heal" else ""
    if label:
        picture.partitions.append([begun_us, end_us, label[:NOTE_CHARS_MAX]])
