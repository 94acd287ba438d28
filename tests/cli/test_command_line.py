"""Behavior that all commands share: help, usage errors and JSON output."""

import os
import subprocess
import sys
from pathlib import Path

import click
import pytest

from cli.main import ALL_COMMANDS, cli
from testnet.creation import Settings, make_testnet
from tests.cli.command_tree import COMMANDS
from tests.cli.help_cost import check_help
from tests.cli.terminal import Terminal

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_has_help_and_takes_json(medlock: Terminal, name: str) -> None:
    shown = medlock.run(*name.split(), "--help")
    assert shown.code == 0
    assert "--json" in shown.out
    assert COMMANDS[name].help


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_reports_usage_errors_as_json(medlock: Terminal, name: str) -> None:
    outcome = medlock.run(*name.split(), "--json", "--no-such-option")
    # For `simulate`, exit code 2 means that a coverage goal was not reached.
    assert (outcome.code, outcome.out) == (4 if name == "simulate" else 2, "")
    assert outcome.error["number"] == ("E080" if name == "simulate" else "E070")
    assert outcome.error["exit_code"] == outcome.code
    assert outcome.error["fix"]


def test_the_names_that_tools_call_are_there() -> None:
    wanted = """
        init run stop status doctor peers why-stalled inspect votes.accept-loss
        genesis.create config.show config.validate
        testnet.up testnet.ps testnet.logs testnet.kill testnet.pause testnet.resume
        testnet.restart testnet.partition testnet.latency testnet.heal testnet.demo testnet.down
        testnet.wait
        bench
        wallet.new wallet.show wallet.export record.put record.get record.list record.history
        consent.grant consent.revoke consent.list consent.explain
        access.request access.log access.dispute emergency.open emergency.close emergency.review
        careplan.show careplan.respond erasure.request erasure.status
        receipt.get receipt.verify chain.export chain.verify
    """
    assert set(wanted.split()) <= {name.replace(" ", ".") for name in COMMANDS}


def test_summaries_are_the_first_line_of_each_commands_help() -> None:
    for name, (_, summary) in ALL_COMMANDS.items():
        command = cli.get_command(click.Context(cli), name)
        assert command is not None
        assert command.name == name
        assert summary.endswith(".")
        assert (command.help or "").split("\n")[0] == summary


def test_help_imports_no_heavy_packages(tmp_path: Path) -> None:
    code = (
        "import sys\nfrom cli.main import main\n"
        "try:\n    main(['--help'])\n"
        "except SystemExit:\n    pass\n"
        "heavy = {'aiohttp', 'cryptography', 'nacl', 'msgspec', 'plyvel', 'rich'}\n"
        "print('heavy:', sorted(heavy & set(sys.modules)))\n"
    )
    shown = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, cwd=ROOT
    )
    assert shown.stdout.endswith("heavy: []\n")


@pytest.mark.parametrize(
    ("typed", "unknown", "fix"),
    [
        ("statsu", "statsu", "did you mean `medlock status`?"),
        ("hold", "hold", "did you mean `medlock legal-hold`?"),
        ("hold list --as x", "hold", "did you mean `medlock legal-hold list`?"),
        ("proposal list", "proposal", "did you mean `medlock consortium proposal list`?"),
        ("propsal list", "propsal", "did you mean `medlock consortium proposal list`?"),
        ("token --as x", "token", "did you mean `medlock wallet token`?"),
        ("reload", "reload", "did you mean `medlock node reload`?"),
        ("node rotate-cert", "node rotate-cert", "did you mean `medlock node rotate-certificate`?"),
        ("consent grnat", "consent grnat", "did you mean `medlock consent grant`?"),
        ("verify", "verify", "did you mean `medlock backup verify` or `medlock receipt verify` or"),
        ("proxy zzz", "proxy zzz", "run `medlock proxy --help` for a list"),
    ],
)
def test_an_unknown_command_suggests_the_right_one(
    medlock: Terminal, typed: str, unknown: str, fix: str
) -> None:
    outcome = medlock.run(*typed.split())
    assert outcome.code == 2
    assert outcome.err.startswith(f"error[E070] unknown command: medlock {unknown}\n")
    assert "  why: the name is misspelled" in outcome.err
    assert f"  fix: {fix}" in outcome.err


def test_no_arguments_shows_the_help(medlock: Terminal) -> None:
    outcome = medlock.run()
    assert outcome.code == 2
    assert "why-stalled" in outcome.err


def test_usage_error_points_to_the_commands_help(medlock: Terminal) -> None:
    failure = medlock.run("receipt", "get", "zz", "-o", "x", "--api", "http://127.0.0.1:1")
    assert failure.code == 2
    assert "fix: medlock receipt get --help" in failure.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "code"),
    [("run --dir .", 3), ("receipt verify README.md --genesis README.md", 3), ("simulate", 4)],
)
def test_commands_do_not_run_with_assertions_disabled(command: str, code: int) -> None:
    outcome = subprocess.run(
        [sys.executable, "-O", "-m", "cli", *command.split()],
        capture_output=True,
        text=True,
        check=False,
        cwd=ROOT,
    )
    assert outcome.returncode == code
    assert outcome.stderr.startswith("error[E015]")


def test_node_and_wallet_must_be_specified(medlock: Terminal) -> None:
    for arguments in (
        ("status",),
        ("status", "--node", "hospital-a"),
        ("record", "list", "--api", "http://127.0.0.1:1"),
        ("record", "list", "--api", "http://127.0.0.1:1", "--as", "nobody"),
        ("peers", "--api", "http://127.0.0.1:1"),
    ):
        outcome = medlock.run(*arguments, "--json")
        assert (outcome.code, bool(outcome.error["fix"])) == (2, True), arguments


def test_pause_rejects_a_stopped_node(medlock: Terminal, tmp_path: Path) -> None:
    make_testnet(tmp_path / "net", Settings(1))
    failure = medlock.run("testnet", "pause", "hospital-a", "--dir", tmp_path / "net", "--json")
    assert (failure.code, failure.error["number"]) == (4, "E021")
    assert failure.error["fix"].startswith("start it with medlock testnet restart hospital-a")


@pytest.mark.parametrize(
    "arguments",
    [
        ("record", "get", "abc", "--as", "x"),
        ("receipt", "get", "zz", "-o", "f", "--as", "x"),
        ("testnet", "up", "-n", "14"),
        ("testnet", "up", "-n", "0"),
        ("testnet", "up", "--latency", "soon"),
        ("bench", "--startup", "--grow-to", "20000"),
        ("bench", "--bulk", "--startup"),
        ("bench", "--bulk", "--database", "postgresql://"),
        ("bench", "--bulk", "--bundle", os.devnull),
        ("testnet", "up", "--set", "nothing"),
        ("status", "--api", "http://127.0.0.1:1", "--timeout", "nan"),
        ("status", "--api", "http://127.0.0.1:1", "--timeout", "0"),
        ("status", "--api", "http://127.0.0.1:1", "--timeout", "-1"),
        ("testnet", "ps"),
        ("testnet", "kill", "hospital-a"),
    ],
    ids=" ".join,
)
def test_bad_arguments_are_usage_errors_and_change_nothing(
    medlock: Terminal, tmp_path: Path, arguments: tuple[str, ...]
) -> None:
    assert medlock.run(*arguments, "--json").code == 2
    assert not list(tmp_path.iterdir())


def test_help_is_fast() -> None:
    check_help(Path(sys.executable), ROOT, dict(os.environ))


@pytest.mark.parametrize(
    "command",
    [
        "legal-hold lift zz",
        "consent grant hospital-b --until tomorrow",
        "consent grant hospital-b --until 2030-01-01 --days 3",
        f"access decide {'00' * 32}",
        "supply verify (01)123",
        "consortium parameters propose term_blocks=many",
    ],
)
def test_usage_errors_come_before_the_passphrase_prompt(medlock: Terminal, command: str) -> None:
    """With valid arguments, the command would fail with E031 because no passphrase is available."""
    Path("locked.wallet").touch()
    connection = ("--api", "http://127.0.0.1:1", "--as", "locked.wallet", "--json")
    assert medlock.run("proxy", "list", *connection).error["number"] == "E031"
    assert medlock.run(*command.split(), *connection).error["number"] == "E070"


def test_status_imports_neither_the_rules_nor_the_barcode_library() -> None:
    code = "import sys, cli.node.status; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert "cli.node.status" in loaded
    assert not {"biip", "ledger.rules"} & set(loaded)
