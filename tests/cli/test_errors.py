"""The error classes, how exceptions map to them, and how they are printed."""

import errno
import subprocess
import sys
from pathlib import Path

import pytest

from chain.errors import InvalidMessage, Rejected
from cli.error_mapping import explain
from cli.output import print_error
from client.errors import ApiError, ClientError, NotARecipient, Tampered, WalletError
from client.verifier import NotVerified
from node.operator.errors import ERRORS, DirectoryInUse, Exit, GenesisMismatch
from storage.errors import StoreBusy, StoreDamaged, StoreExists, StoreMissing


def test_every_error_has_a_cause_reason_and_fix() -> None:
    for number, entry in ERRORS.items():
        error = entry()
        assert number[0] == "E"
        assert number[1:].isdigit()
        assert error.cause
        assert error.why
        assert error.fix
        assert error.exit_code == entry.kind.exit_code
        assert error.exit_code in {
            Exit.CHECK_FAILED,
            Exit.USAGE,
            Exit.CONFIG,
            Exit.UNREACHABLE,
            Exit.DENIED,
            Exit.NO_QUORUM,
            Exit.INTEGRITY,
        }


def test_error_prints_code_reason_and_fix(capsys: pytest.CaptureFixture[str]) -> None:
    error = DirectoryInUse("data directory is in use by process 4121", fix="stop it")
    assert print_error(error, as_json=False) == 3
    assert capsys.readouterr().err == (
        "error[E014] data directory is in use by process 4121\n"
        "  why: LevelDB allows one process per directory\n"
        "  fix: stop it\n"
    )


def test_unreadable_passphrase_is_not_reported_as_wrong() -> None:
    for code in ("passphrase.none", "passphrase.unreadable", "passphrase.empty"):
        assert "wrong" not in explain(WalletError(code, "x")).why
    assert "wrong" in explain(WalletError("wallet.does_not_open", "x")).why


@pytest.mark.parametrize(
    ("raised", "number", "exit_code"),
    [
        (ApiError("api.unreachable", "x"), "E020", 4),
        (ApiError("api.connection_lost", "x"), "E020", 4),
        (ApiError("api.timeout", "x"), "E043", 6),
        (ApiError("api.url", "x"), "E070", 2),
        (ApiError("auth.no", "x", status=401), "E030", 5),
        (ApiError("auth.no", "x", status=403), "E030", 5),
        (ApiError("record.unknown", "x", status=404), "E034", 1),
        (ApiError("codec.malformed", "x", status=400), "E035", 1),
        (ApiError("mempool.full", "x", status=503), "E023", 4),
        (ApiError("http.too_many", "x", status=429), "E023", 4),
        (ApiError("transaction.slow", "x", status=504), "E040", 6),
        (ApiError("api.strange", "x", status=500), "E022", 4),
        (WalletError("wallet.does_not_open", "x"), "E031", 5),
        (NotARecipient("key.not_sealed_to_us", "x"), "E032", 5),
        (Tampered("attachment.other_bytes", "x"), "E050", 7),
        (NotVerified("receipt.wrong_path", "x"), "E050", 7),
        (ClientError("client.other", "x"), "E035", 1),
        (StoreDamaged("store.damaged", "x"), "E051", 7),
        (StoreMissing("store.missing", "x"), "E051", 7),
        (StoreDamaged("store.other_genesis", "x"), "E017", 3),
        (StoreExists("votes.exist", "x"), "E008", 3),
        (StoreBusy("store.busy", "x"), "E014", 3),
        (InvalidMessage("bundle.no_entries", "entry", "x"), "E018", 1),
        (Rejected("record.version", "actions[0].version"), "E033", 1),
        (FileNotFoundError(errno.ENOENT, "No such file", "somewhere"), "E016", 3),
        (ExceptionGroup("tasks", [StoreBusy("store.busy", "x")]), "E014", 3),
        (GenesisMismatch(), "E007", 3),
        (RuntimeError("personal data"), "E099", 1),
    ],
)
def test_exceptions_map_to_error_codes_and_exit_codes(
    raised: Exception, number: str, exit_code: int
) -> None:
    error = explain(raised)
    assert (error.number, int(error.exit_code)) == (number, exit_code)


def test_unexpected_exception_hides_its_message() -> None:
    error = explain(KeyError("Marisol Quillfeather"))
    assert "Quillfeather" not in f"{error.cause}{error.why}{error.fix}"
    assert "KeyError" in error.cause


@pytest.mark.slow
def test_exit_code_survives_unwritable_output(tmp_path: Path) -> None:
    command = [sys.executable, "-P", "-m", "cli", "run", "--dir", str(tmp_path)]
    with Path("/dev/full").open("wb") as full:
        for environment in ({}, {"PYTHONUNBUFFERED": "1"}):
            ended = subprocess.run(
                command, stderr=full, stdout=full, check=False, timeout=60, env=environment
            )
            assert ended.returncode == Exit.CONFIG, environment


def test_a_library_that_cannot_be_loaded_is_named(tmp_path: Path) -> None:
    (tmp_path / "plyvel.so").touch()
    command = [sys.executable, "-m", "cli", "inspect"]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ended.stderr.startswith("error[E077]")
    assert "plyvel.so" in ended.stderr
