"""The interface through which the token endpoint asks the gateway to sign in patients' apps."""

from collections.abc import Mapping
from typing import Final, Protocol

import msgspec

AUTHORIZE_PATH: Final = "/auth/authorize"
APP_GRANT_TYPES: Final = ("authorization_code", "refresh_token")
OFFLINE_SCOPE: Final = "offline_access"
CONTEXT_SCOPES: Final = ("launch/patient", OFFLINE_SCOPE)
"""The scopes that an app can get besides those for resource types."""


class IssuedToken(msgspec.Struct, frozen=True, omit_defaults=True):
    """An access token (RFC 6749 §5.1). A patient's app also gets the ID of its `patient` and, with
    the scope `offline_access`, a `refresh_token`."""

    access_token: str
    token_type: str
    expires_in: int
    scope: str
    patient: str | None = None
    refresh_token: str | None = None


class Approval(msgspec.Struct, frozen=True):
    """A person's approval for an app to read a patient's records. `consent` is the ID of the
    consent that permits this, `person` the patient or proxy who granted it, and `key` the key with
    which that person was signed in. `term` is the app's term at that time."""

    consent: bytes
    person: bytes
    key: bytes
    scopes: tuple[str, ...]
    term: int


class PatientFinder(Protocol):
    """Returns the FHIR ID of the patient for the app that has `consent`. If `may_open` is true, it
    can read the patient's records for the app, and so wait for other hospitals."""

    async def __call__(self, consent: bytes, *, may_open: bool) -> bytes: ...


class AppConnections(Protocol):
    """The token endpoint's interface to the connections that patients have approved between their
    apps and their records. The gateway's `Connections` implements and documents the
    methods."""

    patient_id: PatientFinder

    async def redeem(
        self, form: Mapping[str, str]
    ) -> tuple[bytes, Approval, str | None] | None: ...
    def approval(self, connection: bytes) -> Approval | None: ...
    def has_origin(self, origin: str) -> bool: ...
