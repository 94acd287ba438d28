"""Remembers the settings from which staff IDs are derived, so that they do not change by accident.

With new IDs, everyone would be a stranger to the ledger, and no block or denial would apply.
"""

import logging
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from client.files import write_atomically
from gateway.signin.oidc.provider import OidcSettings
from node.operator.errors import FileUnusable, InvalidSetting

_LOG: Final = logging.getLogger("medlock.gateway")
FILE: Final = "staff-ids.json"


class _Source(msgspec.Struct, frozen=True):
    issuer: str
    subject_claim: str
    client_id: str


class IdSource:
    """The file in a node's `directory` that has those settings once staff have IDs. Until then,
    they can change freely. Methods block."""

    def __init__(self, directory: Path, settings: OidcSettings) -> None:
        self._path = directory / FILE
        self._source = _Source(settings.issuer, settings.subject_claim, settings.client_id)
        self._content = msgspec.json.encode(self._source)

    def check(self, *, has_staff: bool) -> None:
        """Raises `OperatorError` if the settings could give staff new IDs. `has_staff` says whether
        the chain has staff who signed in through a provider."""
        recorded = self._read()
        if recorded is None:
            if not has_staff:
                return
            # Staff who got their IDs before there was a file got them from the default claim.
            recorded = replace(self._source, subject_claim="sub")
        if recorded.subject_claim == "oid":
            # Unlike `sub`, this claim is the same for all clients.
            recorded = replace(recorded, client_id=self._source.client_id)
        for name, before in asdict(recorded).items():
            if getattr(self._source, name) != before:
                raise InvalidSetting(
                    f"oidc.{name} has changed since staff first signed in",
                    why="staff IDs depend on it, and blocks, denials and consents name the old IDs",
                    fix=(
                        f'set it back to "{before}"; or, if the IDs stay the same or you accept '
                        f"new ones (see docs/reference/sign-in.md), {self._confirmation()}"
                    ),
                )

    def record(self) -> None:
        """Saves the settings, unless they are saved. A failure must not keep staff from their work,
        so it is logged and left for the next call."""
        if self._path.exists():
            return
        try:
            write_atomically(self._path, self._content)
        except OSError as error:
            _LOG.error("cannot write %s, which protects staff IDs: %s", self._path, error.strerror)

    def _read(self) -> _Source | None:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=_Source)
        except FileNotFoundError:
            return None
        except OSError, msgspec.DecodeError, UnicodeDecodeError:
            raise FileUnusable(
                f"{self._path} is unreadable or damaged",
                why="it has the [oidc] settings on which staff IDs depend",
                fix=f"check that [oidc] in node.toml is unchanged, and {self._confirmation()}",
            ) from None

    def _confirmation(self) -> str:
        return f"write {self._content.decode()} to {self._path}"
