"""Rules for every exception class, including those that are added later."""

import re
import tomllib
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import get_args

import pytest

from chain.errors import InvalidMessage, Kind, MedlockError
from cli.error_mapping import explain
from client.capture.failures import CaptureFailed
from gateway.core.chain import NoQuorum
from gateway.epcis.problem import EpcisException
from gateway.fhir.outcome import FhirProblem, IssueType
from gateway.hl7v2 import message
from gateway.hl7v2.traffic import OUTCOMES
from gateway.http.epcis import errors as epcis_errors
from gateway.repository.errors import to_problem
from node.api.server import problems
from node.operator.errors import ERRORS

ROOT = Path(__file__).parents[1]
INTERNAL = {
    "Defects, which are reported as unexpected errors": (
        "ExecutionFailed InvalidRouteError StatementError"
    ),
    "Conditions that only the node and its peers handle": (
        "CopiesRemainError InvalidBlock LineRejectedError Refused"
    ),
    "Conditions whose meaning depends on the caller, which raises its own error": (
        "AnotherPerson AttachmentDamaged AttachmentErased AttachmentMismatch AttachmentMissing "
        "LocalLogBroken LocalLogFull MergePending ProviderError ProxyFailed QuotaExceeded"
    ),
    "Conditions of the supply view, which it or its host handles": (
        "TooCostlyError TooLongError UnusableViewError ViewError"
    ),
    "Outcomes of simulations and demos, which their commands report": (
        "InvalidInput NothingToShrink NotReached PowerCut Stuck UnexpectedOutputError Violation"
    ),
}
"""The public exception classes that never reach a user as they are, by reason."""
KIND_BY_INSTANCE = (
    CaptureFailed,
    InvalidMessage,
    NoQuorum,
    FhirProblem,
    problems.Problem,
    message.Rejected,
)

_TEXT = r"(?:[\w.]+\.(?:cause|detail|diagnostics)|(?:error|problem)\.message|String\(error\))"
SEARCH = re.compile(
    rf"\bin {_TEXT}\b|{_TEXT} [=!]=|\.(?:search|match|fullmatch|findall|sub|test|exec)\(.*{_TEXT}"
    rf"|{_TEXT}\??\.(?:starts[wW]ith|ends[wW]ith|includes|indexOf|find|match|split|partition)\("
)


@cache
def sources() -> dict[Path, str]:
    packages = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["mypy"]["packages"]
    paths = (path for package in packages for path in (ROOT / package).rglob("*"))
    return {
        path.relative_to(ROOT): path.read_text("utf-8")
        for path in paths
        if path.suffix in {".py", ".js"} and {"vendor", "node_modules"}.isdisjoint(path.parts)
    }


@cache
def exception_classes() -> list[type[BaseException]]:
    classes = [
        getattr(import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__")), name)
        for path, source in sources().items()
        for name in re.findall(r"^class ([A-Z]\w*)\(", source, re.MULTILINE)
    ]
    return [each for each in classes if issubclass(each, BaseException)]


def test_every_exception_is_a_medlock_error_or_listed_as_internal() -> None:
    others = [each.__name__ for each in exception_classes() if not issubclass(each, MedlockError)]
    assert sorted(others) == sorted(" ".join(INTERNAL.values()).split())


def test_every_error_has_a_kind_and_no_code_without_a_dot() -> None:
    for each in exception_classes():
        if issubclass(each, MedlockError) and not each.__subclasses__():
            assert hasattr(each, "kind") or issubclass(each, KIND_BY_INSTANCE), each
            if hasattr(each, "code"):
                assert re.fullmatch(r"[a-z0-9_]+(\.[a-z0-9_]+)+", each.code), each
    assert len({each.code for each in ERRORS.values()}) == len(ERRORS)


@pytest.mark.parametrize("kind", Kind)
def test_a_new_error_needs_only_a_kind(kind: Kind) -> None:
    error = type("New", (MedlockError,), {"kind": kind})("new.code", "cause", "fix", "body")
    fhir, epcis, command = to_problem(error), epcis_errors.of(error), explain(error)
    for each in (problems.of(error), fhir, epcis):
        assert (each.status, each.code, each.fix) == (kind.status, "new.code", "fix")
    assert fhir.issues[0].code == kind.issue_type in get_args(IssueType)
    assert epcis.exception == kind.exception in get_args(EpcisException)
    assert kind.acknowledgment in OUTCOMES.keys() - {"AA"}
    assert (command.code, command.field, command.exit_code) == ("new.code", "body", kind.exit_code)


def test_no_code_searches_the_text_of_an_error() -> None:
    found = [
        f"{path}: {line.strip()}"
        for path, source in sources().items()
        for line in source.splitlines()
        if re.search("cause|detail|diagnostics|message|String", line) and SEARCH.search(line)
    ]
    assert found == []
