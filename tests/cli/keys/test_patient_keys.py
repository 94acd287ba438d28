"""Patients and proxies create and recover keys on their own machines."""

import json
import random
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from cli.keys.cosign import sign_draft
from client.cosigning import ADD_CARD, Draft
from client.errors import WalletError
from client.wallets.recovery_sheet import sheet_code, wallet_from_sheet
from client.wallets.wallet import card, new_wallet, save_wallet
from ledger.schema.recovery import PatientActivate
from node.operator.errors import OperatorError
from tests.cli.member_commands import FAST, PatientCommands
from tests.support.randomness import random_bytes

ROOT = Path(__file__).parents[3]
DESK = ("--as", "hospital-a-doctor")
OFFICER = ("--as", "hospital-a-auditor")


@pytest.fixture
def cli(patient_cli: PatientCommands) -> PatientCommands:
    return patient_cli


@pytest.fixture
def home(
    tmp_path_factory: pytest.TempPathFactory, cli: PatientCommands, monkeypatch: pytest.MonkeyPatch
) -> Path:
    """The home directory on a patient's machine."""
    monkeypatch.setenv("MEDLOCK_PASSPHRASE_FILE", str(cli.file("own passphrase", "own")))
    (cli.path / "own passphrase").chmod(0o600)
    return tmp_path_factory.mktemp("home")


def started(*arguments: object) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "cli", *map(str, arguments)]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def last_token(process: subprocess.Popen[str], of: str) -> str:
    assert process.stderr is not None
    return next(line for line in process.stderr if of in line).split()[-1]


def changes(cli: PatientCommands, *options: str) -> list[Any]:
    return list(cli.ok("identity", "list", *options)["changes"])


@pytest.mark.guarantee("G15", "P53", "P52")
@pytest.mark.slow
def test_patient_is_activated_from_two_terminals(cli: PatientCommands, home: Path) -> None:
    before = set(cli.path.rglob("*.wallet"))
    bundle = cli.file("new.json", json.dumps({"resourceType": "Patient", "id": "new"}))
    put = cli.ok("record", "put", bundle, "--no-demo-wallet", "--as", "hospital-a")
    patient = put["records"][0]["patient"]
    with started("patient", "activate", patient, *DESK) as desk:
        try:
            with started("wallet", "cosign", last_token(desk, "http"), home / "own.wallet") as own:
                assert desk.stdin is not None
                print(last_token(own, "fingerprint").lower(), file=desk.stdin, flush=True)
                print("y", file=own.stdin, flush=True)
                change = desk.communicate(timeout=60)[0].split()[-1]
                cli.fails("record", "list", "--as", home / "own.wallet")
                assert change in [each["id"] for each in changes(cli, *OFFICER)]
                cli.fails("identity", "approve", change, *DESK)
                cli.ok("identity", "approve", change, *OFFICER)
                assert "are valid from" in own.communicate(timeout=60)[0]
        finally:
            desk.kill()
    assert len(cli.ok("record", "list", "--as", home / "own.wallet")["records"]) == 1
    assert set(cli.path.rglob("*.wallet")) == before
    assert "patient.has_keys" in cli.fails("patient", "activate", patient, *DESK)["cause"]
    assert "until a second person" in cli.output("identity", "cancel", change, *OFFICER)
    assert "withdrawal requested" in cli.output("identity", "list", *OFFICER)
    cli.ok("record", "list", "--as", home / "own.wallet")
    assert cli.ok("identity", "cancel", change, *DESK)["status"] == "withdrawn"
    cli.fails("record", "list", "--as", home / "own.wallet")


@pytest.mark.guarantee("G15", "P54")
def test_recovery_is_proposed_approved_canceled_overruled_and_completed(
    cli: PatientCommands,
) -> None:
    phone = replace(
        new_wallet("patient", None, random_bytes), principal=bytes.fromhex(cli.pseudonym)
    )
    save_wallet(cli.path / "wallets" / "phone.wallet", phone, b"secret", random_bytes, FAST)
    old, about = ("--as", cli.patient), ("--patient", cli.pseudonym)
    with cli.cosigning("phone"):
        wrong = cli.fails("recovery", "open", cli.pseudonym, "--fingerprint", "AAAA", *DESK)
    assert wrong["number"] == "E050"
    assert [each["kind"] for each in changes(cli, *old)] == ["first_keys"]
    with cli.cosigning("phone") as option:
        change = cli.ok("recovery", "open", cli.pseudonym, *option, *DESK)["change"]
    for reader in (old, OFFICER, ("--org", "hospital-a", "--as", "regulator-auditor")):
        assert option[1] in cli.output("identity", "list", *reader)
    cli.ok("identity", "approve", change, *OFFICER)
    assert "identity.not_due" in cli.fails("identity", "complete", change, *DESK)["cause"]
    assert cli.fails("identity", "list", *about, "--as", "hospital-b-auditor")["number"] == "E034"
    cli.ok("identity", "cancel", change, *old)
    cli.ok("identity", "overrule", change, "--as", "hospital-b-auditor")
    cli.fails("record", "list", "--as", "phone")
    cli.ok("identity", "complete", change, *old)
    cli.fails("record", "list", *old)
    assert changes(cli, "--as", "phone")[-1]["status"] == "completed"


@pytest.mark.slow
def test_recovery_sheet_restores_a_working_wallet(cli: PatientCommands, home: Path) -> None:
    assert cli.fails("recovery", "sheet", *DESK)["number"] == "E070"
    with started("recovery", "restore", home / "again.wallet") as restoring:
        restoring.communicate(cli.output("recovery", "sheet", "--as", cli.patient), timeout=60)
    assert "Observation" in cli.output("record", "get", cli.record, "--as", home / "again.wallet")


def test_recovery_sheet_tolerates_case_and_lookalikes_but_detects_typos() -> None:
    wallet = new_wallet("proxy", None, random.Random(1).randbytes)
    code = sheet_code(wallet).replace(" ", "")
    assert wallet_from_sheet(code.replace("O", "0").replace("I", "1").lower()) == wallet
    mistyped = [code[:at] + "AB"[each == "A"] + code[at + 1 :] for at, each in enumerate(code)]
    for each in (*mistyped, "", "ä", code[:-8], code + "AAAA"):
        with pytest.raises(WalletError):
            wallet_from_sheet(each)


@pytest.mark.parametrize(
    ("has_own_key", "valid_until_ms", "error"),
    [(False, 0, "does not match the co-signing link"), (True, 2**47, "more than a day from now")],
)
async def test_draft_with_another_key_or_a_distant_expiry_is_not_signed(
    *, has_own_key: bool, valid_until_ms: int, error: str
) -> None:
    wallet, spy = (new_wallet("patient", None, random_bytes) for _ in range(2))
    keys = (wallet.signing_key.public, card(wallet if has_own_key else spy).encryption_key)
    action = PatientActivate(wallet.principal + bytes(16), bytes(16), *keys)
    remote = AsyncMock()
    remote.block_ms.return_value = 2**46
    remote.wait_for.return_value = Draft(bytes(16), valid_until_ms, action)
    opened = Mock(purpose="patient.activate", patient=wallet.principal)
    with pytest.raises(OperatorError, match=error):
        await sign_draft(remote, opened, wallet, confirm=False)
    remote.post.assert_awaited_once_with(ADD_CARD, card(wallet))
