"""`medlock doctor`: lists everything that keeps a node from starting or from being safe."""

import asyncio
import os
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, Literal

import click

from chain.errors import MedlockError
from cli.arguments import node_directory
from cli.connection import own_address, timeout_option
from cli.error_mapping import explain
from cli.node.checks import examine
from cli.node.examination import Examination
from cli.node.status import fetch_status
from cli.output import json_option, print_document
from client.wallets.passphrase import forbid_core_dumps
from node.operator.directory import Directory
from node.operator.errors import Exit, OperatorError
from node.operator.keys import SERVICE_WALLET

_NEED_A_NODE: Final = ("readiness", "the clock against peers", "custodians")
_NEED_A_WALLET: Final = ("the node's other warnings, which need a service wallet that it knows",)


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem with its fix. An `error` means that the node cannot start, or cannot use a file."""

    level: Literal["error", "warning"]
    code: str
    cause: str
    fix: str


@click.command()
@node_directory
@timeout_option
@json_option
def doctor(path: Path, timeout_s: float) -> int:
    """Checks the settings and every file that they name, the keys, ports, disk, database, announced
    address and backups. A running node also reports its readiness, clock and warnings.

    Exits with code 0 if there is nothing to fix, 1 if there are only warnings, and 3 if the node
    cannot start.
    """
    forbid_core_dumps()
    directory = Directory(path)
    try:
        config = directory.load_config({}, os.environ).config
    except OperatorError as error:
        return _report([_error(error)], ("everything else",))
    found = examine(directory, config)
    findings = list(map(_error, found.errors))
    for warning in found.all_warnings():
        findings.append(Finding("warning", warning.code, warning.cause, warning.fix))
    if config.development:
        cause = "development is true, so the node accepts injected faults and gives fewer warnings"
        fix = "create production nodes with medlock init"
        findings.append(Finding("warning", "config.development", cause, fix))
    skipped: tuple[str, ...] = _NEED_A_NODE
    try:
        if found.is_running:
            status = _status(found, timeout_s)
            findings += _reported(status, known={finding.code for finding in findings})
            skipped = () if "warnings" in status else _NEED_A_WALLET
    except MedlockError as error:
        problem = error if isinstance(error, OperatorError) else explain(error)
        if all(finding.code != problem.code for finding in findings):
            findings.append(Finding("warning", problem.code, problem.cause, problem.fix))
    return _report(findings, (*found.skipped, *skipped))


def _error(error: OperatorError) -> Finding:
    return Finding("error", error.code, error.cause, error.fix)


def _status(found: Examination, timeout_s: float) -> dict[str, Any]:
    directory, wallet = found.directory, None
    if (directory.keys_path / SERVICE_WALLET).exists():
        wallet = directory.load_wallet(found.config)
    return asyncio.run(fetch_status(own_address(directory, found.config, timeout_s), wallet))


def _reported(status: dict[str, Any], known: set[str]) -> Iterator[Finding]:
    """Yields the problems in a node's `status`, except those whose codes are already `known`."""
    for problem in (*status["reasons"], *status.get("warnings", ())):
        if problem["code"] not in known:
            yield Finding("warning", problem["code"], problem["cause"], problem["fix"])


def _report(findings: list[Finding], skipped: tuple[str, ...]) -> Exit:
    lines = []
    for finding in findings:
        lines.append(f"{finding.level} {finding.code}: {finding.cause}")
        lines.append(f"  fix: {finding.fix}")
    if skipped:
        lines.append(f"not checked: {'; '.join(skipped)}")
    lines.append(f"{len(findings)} problem(s) found" if findings else "no problems found")
    document = {"ok": not findings, "findings": list(map(asdict, findings)), "skipped": skipped}
    print_document(document, "\n".join(lines))
    if any(finding.level == "error" for finding in findings):
        return Exit.CONFIG
    return Exit.CHECK_FAILED if findings else Exit.OK
