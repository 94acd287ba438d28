"""An answer to an access request replaces the asker's permissions for the requested purposes."""

import asyncio
import os
from typing import Any

import pytest

import medlock
from ledger.schema.fields import Effect
from tests.cli.member_commands import PatientCommands

pytestmark = pytest.mark.slow
TREAT, PAYMENT = ("--purpose", "TREAT"), ("--purpose", "HPAYMT")


@pytest.fixture
def cli(patient_cli: PatientCommands) -> PatientCommands:
    return patient_cli


def ask(cli: PatientCommands, *options: str) -> str:
    asked = cli.ok("access", "request", "--patient", cli.pseudonym, *options, "--as", "hospital-b")
    return str(asked["request"])


def answer(cli: PatientCommands, request: str, *options: str) -> Any:
    return cli.ok("access", "decide", request, *options, "--as", cli.patient)


def consents(cli: PatientCommands) -> list[Any]:
    return list(cli.ok("consent", "list", "--as", cli.patient)["consents"])


def may_read(cli: PatientCommands, who: str = "hospital-b") -> bool:
    return cli.run("record", "get", cli.record, "--as", who).code == 0


def test_a_denial_ends_the_askers_reading(cli: PatientCommands) -> None:
    permission = cli.permit()
    assert may_read(cli)
    denied = answer(cli, ask(cli), "--deny")
    assert not may_read(cli)
    assert denied["revoked"] == [permission]


@pytest.mark.parametrize(
    ("given", "asked", "kept"),
    [
        pytest.param(TREAT, TREAT, [], id="the same purpose"),
        pytest.param((), TREAT, [], id="any purpose, asked for treatment"),
        pytest.param((), PAYMENT, [["TREAT"]], id="any purpose, asked for another"),
        pytest.param(TREAT + PAYMENT, TREAT, [["HPAYMT"]], id="one of two purposes"),
        pytest.param(PAYMENT, TREAT, [["HPAYMT"]], id="another purpose"),
        pytest.param((), ("--purpose", "HRESCH"), [[]], id="research was never covered"),
    ],
)
def test_other_purposes_keep_their_terms(
    cli: PatientCommands, given: tuple[str, ...], asked: tuple[str, ...], kept: list[list[str]]
) -> None:
    cli.permit(*given, "--category", "general", "--days", "5")
    (before,) = consents(cli)
    answer(cli, ask(cli, *asked), "--deny")
    after = consents(cli)
    assert [consent["purposes"] for consent in after] == kept
    for consent in after:
        assert consent["categories"] == before["categories"]
        assert consent["valid_until_ms"] == before["valid_until_ms"]


def test_the_askers_staff_are_covered_but_no_other_member_or_denial(cli: PatientCommands) -> None:
    def grant(*arguments: str) -> str:
        return str(cli.ok("consent", "grant", *arguments, "--as", cli.patient)["consent"])

    grant(cli.id_of("hospital-b-doctor"))
    untouched = {grant("hospital-a"), grant("hospital-b", "--deny", *PAYMENT)}
    answer(cli, ask(cli), "--deny")
    assert {consent["id"] for consent in consents(cli)} == untouched


def test_a_narrower_permission_replaces_a_wider_one(cli: PatientCommands) -> None:
    cli.permit()
    granted = answer(cli, ask(cli), "--permit", "--category", "general", "--standing")
    assert [consent["id"] for consent in consents(cli)] == [granted["consent"]]
    assert may_read(cli)


@pytest.mark.parametrize(("effect", "purposes"), [("deny", []), ("permit", [["TREAT"]])])
def test_python_answers_as_the_command_does(
    cli: PatientCommands, effect: Effect, purposes: list[list[str]]
) -> None:
    cli.permit()
    request = bytes.fromhex(ask(cli))
    wallet = medlock.load_wallet(cli.path / "wallets" / f"{cli.patient}.wallet", b"secret")

    async def decide() -> None:
        url, genesis = os.environ["MEDLOCK_API"], cli.command_node.genesis
        async with medlock.connect(url, wallet, genesis) as client:
            await client.decide_request(request, effect)

    asyncio.run(decide())
    assert [consent["purposes"] for consent in consents(cli)] == purposes
    assert may_read(cli) == (effect == "permit")
