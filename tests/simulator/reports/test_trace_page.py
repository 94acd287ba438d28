"""The content, escaping and size limits of the HTML trace page."""

import io
import json
import re
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest

from simulator.command import TraceWriter
from simulator.reports import page
from simulator.reports.page import ARRIVED, COPY, DROPPED, LATE, NEVER, PageInfo, write_page
from simulator.run import Outcome
from simulator.runtime.trace import Event, EventKind
from simulator.simulation import Simulation

PAGE_INFO = PageInfo("a run", {"a": True, "b": True, "c": False})


class Reader(HTMLParser):
    """Parses a page into its elements, attributes and text."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self.texts: dict[str, str] = {}
        self._open: list[str] = []
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))
        if tag not in {"meta", "input", "br"}:
            self._open.append(dict(attrs).get("id") or tag)

    def handle_endtag(self, tag: str) -> None:
        self._open.pop()

    def handle_data(self, data: str) -> None:
        name = self._open[-1] if self._open else ""
        self.texts[name] = self.texts.get(name, "") + data

    @property
    def run(self) -> dict[str, Any]:
        document: dict[str, Any] = json.loads(self.texts["run"])
        return document


def read(events: list[Event], info: PageInfo = PAGE_INFO) -> Reader:
    file = io.StringIO()
    write_page(events, info, file)
    return Reader(file.getvalue())


def event(at_us: int, kind: EventKind, node: str, peer: str = "", **rest: Any) -> Event:
    return Event(at_us, kind, node, peer, **rest)


def prepare(at_us: int, kind: EventKind, node: str, peer: str) -> Event:
    return event(at_us, kind, node, peer, what="prepare", height=1, view=0, block="00ff00ff")


def test_page_is_self_contained() -> None:
    page_of_a_run = read([prepare(1, "send", "a", "b")])
    assert not [
        (tag, attributes)
        for tag, attributes in page_of_a_run.elements
        if tag in {"link", "img", "iframe", "object", "base"} or {"src", "href"} & set(attributes)
    ]
    policies = [each for _, each in page_of_a_run.elements if "http-equiv" in each]
    assert policies[0]["http-equiv"] == "Content-Security-Policy"
    assert (policies[0]["content"] or "").startswith("default-src 'none';")
    template = (Path(page.__file__).parent / "trace_page.html").read_text(encoding="utf-8")
    assert not re.findall(r"https?://|import\(|fetch\(|XMLHttpRequest|innerHTML", template)


def test_message_is_an_arrow_from_send_to_delivery() -> None:
    run = read([prepare(10, "send", "a", "b"), prepare(35, "deliver", "b", "a")]).run
    assert run["arrows"] == [[10, 35, 0, 1, "prepare", 1, 0, "00ff00ff", "", ARRIVED]]
    assert run["lanes"] == [["a", True], ["b", True], ["c", False]]


def test_shows_the_fate_of_each_message() -> None:
    run = read(
        [
            prepare(5, "deliver", "c", "b"),
            prepare(10, "send", "a", "b"),
            prepare(10, "drop", "a", "b"),
            prepare(20, "send", "a", "c"),
            prepare(25, "deliver", "c", "a"),
            prepare(30, "deliver", "c", "a"),
            prepare(40, "send", "b", "a"),
            event(45, "disconnect", "a", "b"),
            prepare(50, "send", "b", "a"),
            prepare(60, "deliver", "a", "b"),
        ]
    ).run
    fates = [(begun, ended, fate) for begun, ended, *_, fate in run["arrows"]]
    assert fates == [
        (5, 5, LATE),
        (10, 10, DROPPED),
        (20, 25, ARRIVED),
        (20, 30, COPY),
        (40, 40, NEVER),
        (50, 60, ARRIVED),
    ]


def test_spans_show_height_view_and_downtime() -> None:
    run = read(
        [
            event(0, "start", "a", height=0),
            event(10, "view", "a", height=1, view=2),
            event(20, "commit", "a", height=1, view=2),
            event(30, "pause", "a"),
            event(40, "resume", "a"),
            event(50, "crash", "a", note="torn"),
            event(70, "start", "a", height=1),
            event(90, "commit", "a", height=2),
        ],
        PageInfo("a run", {"a": True}),
    ).run
    assert run["bands"] == [
        [0, 10, 0, 1, 0],
        [10, 20, 0, 1, 2],
        [20, 50, 0, 2, 0],
        [70, 90, 0, 2, 0],
    ]
    assert run["absences"] == [[30, 40, 0, "paused"], [50, 70, 0, "down"]]


def test_partition_lasts_until_it_is_replaced_or_healed() -> None:
    run = read(
        [
            event(10, "partition", "", note="ab | c"),
            event(20, "partition", "", note="a | bc"),
            event(30, "heal", ""),
            event(40, "partition", "", note="a ↛ b"),
            event(50, "partition", "", note="b ↛ c"),
            event(60, "note", "", note="over"),
        ]
    ).run
    assert run["partitions"] == [
        [10, 20, "ab | c"],
        [20, 30, "a | bc"],
        [40, 50, "a ↛ b"],
        [50, 60, "a ↛ b, b ↛ c"],
    ]


EVIL = "</script><script>alert(1)</script><img src=x onerror=alert(2)>&amp;\u2028'\"@@data@@"


def test_escapes_all_text() -> None:
    info = PageInfo(
        EVIL, {EVIL: True}, violation=EVIL, reproduce=EVIL, commit=EVIL, last=[EVIL, EVIL]
    )
    seen = read([event(1, "note", EVIL, EVIL, what=EVIL, note=EVIL)], info)
    assert [tag for tag, _ in seen.elements].count("script") == 2
    assert "img" not in [tag for tag, _ in seen.elements]
    assert seen.texts["h1"] == seen.texts["verdict"] == EVIL
    assert seen.texts["last"] == f"{EVIL}\n{EVIL}"
    assert seen.run["lanes"] == [[EVIL, True]]
    assert seen.run["marks"][0][7] == EVIL


def test_long_run_is_truncated_with_a_notice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page, "EVENTS_MAX", 10)
    monkeypatch.setattr(page, "MARKS_MAX", 3)
    monkeypatch.setattr(page, "SPANS_MAX", 2)
    events = [prepare(at, "send", "a", "b") for at in range(30)]
    events += [event(30 + at, "commit", "a", height=at) for at in range(5)]
    seen = read(events)
    assert "messages among the first 25 are omitted" in str(seen.texts)
    assert "the first 2 marks are omitted" in str(seen.texts)
    assert "height and view spans are omitted" in str(seen.texts)
    assert seen.run["shownFrom"] == 25
    assert len(seen.run["arrows"]) == 5
    assert len(seen.run["marks"]) == 3
    assert len(seen.run["bands"]) == 2


def test_largest_page_stays_under_3_mb() -> None:
    note = "x" * 10_000
    messages = [prepare(at, "send", "a", "b") for at in range(page.EVENTS_MAX + 1)]
    seen = io.StringIO()
    write_page([*messages, event(99_999, "note", "a", note=note)], PAGE_INFO, seen)
    assert len(seen.getvalue()) < 3_000_000
    assert note not in seen.getvalue()


def test_renders_an_empty_run() -> None:
    assert read([]).run["end"] == 0


def test_renders_a_run_from_start_to_violation(tmp_path: Path) -> None:
    writer = TraceWriter()
    with Simulation(4, seed=3, keep_trace=True) as simulation:
        simulation.start()
        simulation.advance(1)
        submission = simulation.submit("a")
        simulation.until(lambda: submission.state == "acknowledged")
        simulation.partition({"a", "b"}, {"c", "d"})
        simulation.advance(1)
        simulation.crash("d", "torn")
        writer(simulation)
    file = tmp_path / "run.html"
    outcome = Outcome(3, 4, "S1", "S1 at a, height 1: two blocks", last=["1.0 commit a"])
    writer.write(file, outcome, "abc")
    seen = Reader(file.read_text(encoding="utf-8"))
    assert seen.texts["verdict"] == "S1 at a, height 1: two blocks"
    assert seen.run["found"] == "S1 at a, height 1: two blocks"
    assert {"start", "persist", "commit", "submit", "crash", "partition"} <= {
        mark[2] for mark in seen.run["marks"]
    }
    assert [span[2] for span in seen.run["partitions"]] == ["ab | cd"]
    votes = {arrow[4] for arrow in seen.run["arrows"]}
    assert {"pre-prepare", "prepare", "commit"} <= votes
