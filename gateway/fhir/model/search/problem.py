"""What is wrong with a search, in a form that maps directly to an OperationOutcome."""

import re
from typing import Final, Literal, TypeAlias

from chain.errors import InvalidMessage

Issue: TypeAlias = Literal["invalid", "value", "not-supported", "too-costly", "expired"]
"""Codes of FHIR R4's value set `issue-type`."""

_PLAIN_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z_.:\-]{0,99}\Z")
"""Names of parameters have no digits, unlike record numbers, which must not be repeated."""


class SearchProblem(InvalidMessage):
    """An error of the client. `field` is the expression, "http." and the parameter's name (FHIR R4
    §2.27.4, OperationOutcome.issue.expression); `code` is stable; `cause` never repeats a value."""

    def __init__(self, code: str, name: str, cause: str, issue: Issue = "value") -> None:
        super().__init__(code, expression(name), cause)
        self.issue = issue


def expression(name: str) -> str:
    """The expression for parameter `name`; unusual names, which may be personal data, are not
    repeated."""
    return f"http.{name if _PLAIN_NAME.match(name) else '?'}"
