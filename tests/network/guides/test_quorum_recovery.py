"""Plays the runbook for a lost quorum on real processes."""

import json
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from testnet.ports import free_ports
from testnet.transcript import Command, Shell
from tests.network.transcript import RunbookShell, runbook
from tests.support.installation import init_text
from tests.support.waiting import until

pytestmark = [pytest.mark.network, pytest.mark.long]
SURVIVORS, GONE, NEW = (
    ("hospital-a", "hospital-b"),
    ("manufacturer", "wholesaler"),
    ("new-a", "new-b"),
)
A, B = SURVIVORS


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    made = RunbookShell(tmp_path, variables={"MEDLOCK_STORAGE_RESERVE_BYTES": "0"})
    yield made
    for org in (*SURVIVORS, *GONE, *NEW):
        made.run(f"medlock stop --dir {org}")


def medlock(shell: Shell, command: str) -> Any:
    """Runs a command that must succeed, and returns its JSON output."""
    printed = shell.run(f"medlock {command} --json 2> errors || cat errors")
    document = json.loads(printed)
    assert "error" not in document, printed
    return document


def play(shell: Shell, block: list[Command], *orgs: str) -> None:
    """Runs a block of the runbook for each of `orgs`, and confirms its questions."""
    confirmed = [
        replace(it, command=f"{it.command} --yes") if " quorum " in it.command else it
        for it in block
    ]
    for org in orgs:
        shell.variables["DIR"] = org
        shell.check(confirmed)


def start(shell: Shell, *orgs: str) -> None:
    for org in orgs:
        shell.run(f"medlock run --dir {org} >> {org}.log 2>&1 &")


def await_status(shell: Shell, org: str, text: str) -> None:
    until(lambda: text in shell.run(f"medlock status --dir {org}"), f"{org} to report {text}")


def known_heights(shell: Shell) -> set[int | None]:
    """Returns the heights that the survivors know of themselves and of each other."""
    return {
        each["height"]
        for org in SURVIVORS
        for each in medlock(shell, f"why-stalled --dir {org}")["validators"]
        if each["member"] in SURVIVORS
    }


def decide(shell: Shell, subject: str, voters: tuple[str, ...], options: str = "") -> None:
    proposal = medlock(shell, f"consortium {subject} --dir {A}")["proposal"]
    for org in voters:
        await_status(shell, org, " yes\n")
        until(
            lambda org=org: (
                "needed" in shell.run(f"medlock consortium proposal show {proposal} --dir {org}")
            ),
            f"{org} to see the proposal",
        )
        voted = medlock(shell, f"consortium proposal vote {proposal} for --dir {org} {options}")
    assert voted["status"] == "enacted"


@pytest.mark.guarantee("G9")
def test_two_of_four_recover_commit_and_admit_two_new_validators(shell: Shell) -> None:
    compare, create, countersign, install, finish = runbook("Recover from a lost quorum")
    ports, api = iter(free_ports(12)), {}

    def init(org: str, options: str = "") -> Any:
        port = next(ports)
        api[org] = f"https://localhost:{port}"
        listen = f"--api-listen 127.0.0.1:{port} --p2p-listen 127.0.0.1:{next(ports)}"
        return medlock(
            shell, f"init --org {org} --role hospital {init_text(org)} {listen} {options}"
        )

    founders = (*SURVIVORS, *GONE)
    for org in founders:
        init(org)
    cards = " ".join(f"{org}/card.json" for org in founders)
    fingerprint = medlock(shell, f"genesis create {cards} -o genesis.json")["fingerprint"]
    for org in founders:
        shutil.copy(shell.folder / "genesis.json", shell.folder / org)
    start(shell, *founders)
    for org in founders:
        medlock(shell, f"status --dir {org} --wait --timeout 90")
    decide(shell, "parameters propose term_blocks=500", founders[:3])
    refused = shell.run(f"{create[0].command.replace('$DIR', A)} --yes")
    assert "error[E084] this node can reach a quorum" in refused

    for org in GONE:
        medlock(shell, f"stop --dir {org}")
        shutil.rmtree(shell.folder / org)
    for org in SURVIVORS:
        await_status(shell, org, "only 2 validators")
    # A node learns its peer's height from a heartbeat, which can be seconds behind.
    until(lambda: len(known_heights(shell)) == 1, "the survivors to report the same height")
    play(shell, compare, A, B)
    play(shell, create, A)
    assert "has not signed" in shell.run(f"medlock quorum install statement.json --dir {A} --yes")
    # After a reboot, the signer does not vote, and can only create the same statement again.
    start(shell, A)
    await_status(shell, A, "votes.sealed")
    again = create[0].command.replace("$DIR", A).replace("statement.json", "again.json")
    until(lambda: "signed again.json" in shell.run(f"{again} --yes"), "the second signature")
    assert not shell.run("cmp statement.json again.json")
    play(shell, countersign, B)
    play(shell, install, A, B)
    play(shell, finish, A, B)

    validators = SURVIVORS
    for org in NEW:
        card = init(org, f"--genesis genesis.json --fingerprint {fingerprint}")["card_fingerprint"]
        decide(shell, f"organization admit {org}/card.json --fingerprint {card}", validators)
        if org == NEW[0]:
            start(shell, org)
            await_status(shell, org, "quorum.recovered")
            assert "Stopped the node" in shell.run(
                f"medlock quorum install statement.json --dir {org} --yes"
            )
        else:
            medlock(shell, f"quorum install checkpoint.json --dir {org} --yes")
        start(shell, org)
        medlock(shell, f"status --dir {org} --wait --timeout 90")
        decide(shell, f"validator admit {org}", validators, f"--ask {api[org]}")
        validators += (org,)

    # Without one survivor, a block needs the votes of both new validators.
    await_status(shell, NEW[1], ", ".join(validators))
    until(lambda: "quorum.at_risk" not in shell.run(f"medlock status --dir {A}"))
    medlock(shell, f"stop --dir {B}")
    await_status(shell, A, f"one more failure would stop the chain; not voting: {B}")
    decide(shell, "parameters propose term_blocks=600", (A, *NEW))
    inspected = medlock(shell, f"inspect --deep --dir {B}")
    assert inspected["checkpoint"]["height"] in inspected["chain"]["validator_changes"][1:]
    medlock(shell, f"chain export -o chain.bin --dir {NEW[1]}")
    verify = "chain verify chain.bin --genesis genesis.json"
    assert "get it from an operator of hospital-a or hospital-b" in shell.run(f"medlock {verify}")
    assert medlock(shell, f"{verify} --checkpoint checkpoint.json")["signers"] == [A, *NEW]
    assert "relies on the recovery statement" in (shell.folder / "errors").read_text("utf-8")
