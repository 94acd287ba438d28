"""Search errors, in a form that maps directly to an OperationOutcome."""

import re
from typing import Final, Literal, TypeAlias

from chain.errors import InvalidMessage

Issue: TypeAlias = Literal["invalid", "value", "not-supported", "too-costly", "expired"]
"""Codes of FHIR R4's value set `issue-type`."""

_PLAIN_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z_.:\-]{0,99}\Z")
"""Matches parameter names that an error may quote. Digits could be part of a patient number."""


class SearchProblem(InvalidMessage):
    """An invalid search. The error location is `http.` followed by the name of the faulty search
    parameter (FHIR R4 §2.27.4). The message never quotes a search value."""

    def __init__(
        self, code: str, name: str, cause: str, issue: Issue = "value", fix: str = ""
    ) -> None:
        super().__init__(code, expression(name), cause)
        self.issue = issue
        self.fix = fix


def expression(name: str) -> str:
    """Returns the error location `http.<name>`, or `http.?` if `name` could be personal data."""
    return f"http.{name if _PLAIN_NAME.match(name) else '?'}"
