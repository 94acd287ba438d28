"""`medlock status` shows public information if it has no wallet that the node knows."""

import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from chain.text import fingerprint
from node.health.condition import Reason
from tests.cli.member_commands import CommandNode, StaffedConsortium, save_wallets, serve_node
from tests.cli.terminal import Outcome, Terminal, forget_settings
from tests.support.installation import init_options

OUT_OF_REACH = Reason("quorum.out_of_reach", "1 of 3 are connected", "medlock peers says who")
CLOCK = Reason("clock.differs", "the clock is behind", "set it")


@dataclass
class WatchedNode:
    """A node, and a terminal without any of its members' wallets."""

    terminal: Terminal
    node: CommandNode
    url: str
    reasons: tuple[Reason, ...] = ()

    def status(self, *options: object) -> Outcome:
        return self.terminal.run("status", *options)

    def stranger(self) -> Path:
        """Creates a non-member's directory that points at this node."""
        listen = ("--api-listen", self.url.removeprefix("http://"))
        self.terminal.run("init", "--org", "new", "--role", "clinic", *init_options("new"), *listen)
        return Path("new")


@pytest.fixture
def watched(
    staffed_consortium: StaffedConsortium,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> Iterator[WatchedNode]:
    monkeypatch.chdir(tmp_path)
    forget_settings(monkeypatch)
    with serve_node(staffed_consortium, tmp_path) as (node, url):
        made = WatchedNode(Terminal(capsys), node, url)
        monkeypatch.setattr(node, "reasons", lambda: made.reasons)
        yield made


def test_address_alone_shows_readiness(watched: WatchedNode) -> None:
    shown = watched.status("--api", watched.url, "--json")
    assert shown.code == 0
    assert shown.document == {
        "node": "hospital-a",
        "chain_id": "test-chain",
        "genesis_fingerprint": fingerprint(watched.node.genesis.hash),
        "ready": True,
        "reasons": [],
    }


def test_unready_node_lists_all_reasons_and_exits_with_1(watched: WatchedNode) -> None:
    watched.reasons = (OUT_OF_REACH, CLOCK)
    shown = watched.status("--api", watched.url)
    assert shown.code == 1
    assert ["ready", "no"] in [line.split() for line in shown.out.splitlines()]
    assert "quorum.out_of_reach: 1 of 3 are connected; medlock peers says who" in shown.out
    assert "clock.differs: the clock is behind; set it" in shown.out


def test_unknown_wallet_gets_the_public_status_of_an_unready_node(watched: WatchedNode) -> None:
    watched.reasons = (OUT_OF_REACH,)
    shown = watched.status("--dir", watched.stranger(), "--json")
    assert (shown.code, shown.document["reasons"][0]["code"]) == (1, "quorum.out_of_reach")


def test_unknown_wallet_is_an_error_at_a_ready_node(watched: WatchedNode) -> None:
    failure = watched.status("--dir", watched.stranger(), "--json")
    assert (failure.code, failure.error["number"]) == (5, "E030")
    assert "admitted" in failure.error["fix"]


def test_directory_without_wallets_gets_the_public_status(watched: WatchedNode) -> None:
    path = watched.stranger()
    (path / "keys" / "service.wallet").unlink()
    assert watched.status("--dir", path, "--json").document["ready"]


def test_full_status_includes_readiness(
    watched: WatchedNode, staffed_consortium: StaffedConsortium
) -> None:
    save_wallets(Path(), staffed_consortium)
    shown = watched.status("--api", watched.url, "--dir", ".", "--as", "regulator")
    assert shown.out.split()[:5] == ["ready", "yes", "reasons", "-", "warnings"]
    assert fingerprint(watched.node.genesis.hash) in shown.out


def test_tables_and_consumers_need_an_option(
    watched: WatchedNode, staffed_consortium: StaffedConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    save_wallets(Path(), staffed_consortium)
    status = watched.node.status()
    gateway = {"failures": {"count": 0, "first": []}, "consumers": {"index": 7}}
    monkeypatch.setattr(watched.node, "status", lambda: status | {"gateway": gateway})
    options = ("--api", watched.url, "--dir", ".", "--as", "hospital-a")
    for name in ("tables", "consumers"):
        assert name not in watched.status(*options).out
        assert name in watched.status(*options, "--all").out
        assert name in watched.status(*options, "--json").out


def test_wait_returns_when_ready_or_reports_the_reason(watched: WatchedNode) -> None:
    watched.reasons = (OUT_OF_REACH,)
    late = watched.status("--api", watched.url, "--wait", "--timeout", "0.2", "--json")
    assert (late.code, late.error["number"]) == (6, "E041")
    assert OUT_OF_REACH.cause in late.error["why"]
    recovery = threading.Timer(0.2, setattr, (watched, "reasons", ()))
    recovery.start()
    assert watched.status("--api", watched.url, "--wait", "--json").document["ready"]
    recovery.join()
