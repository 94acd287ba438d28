"""The connections between patients and apps, with their codes and refresh tokens.

An app exchanges an OAuth authorization code, and later refresh tokens, for access tokens. A
connection has at most one valid secret: first its code, then its latest refresh token. Each secret
starts with the connection's random ID. Only someone who has seen a secret knows that ID, so an
invalid request with it, such as a reused token, suggests a leak and ends the connection (RFC 9700
§4.14).
"""

import hmac
import re
import secrets
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from gateway.core.chain import Chain
from gateway.core.changes import Changes
from gateway.core.operator_file import OperatorFile
from gateway.core.shared_state import SharedState
from gateway.database import Database, Primary, Rows
from gateway.signin.apps.registry import read_apps
from ledger import queries
from ledger.access.decision import APP_PURPOSE
from ledger.identity.links import person_of
from ledger.identity.proxies import covers, is_active
from ledger.ids import grantee_of, owner_of
from ledger.records.scopes import is_closed
from ledger.schema.consent import APPOINTMENT, CONSENT
from node.api.auth.apps import OFFLINE_SCOPE, Approval, PatientFinder
from node.operator.directory import APPS_FILE

SCHEMA: Final = Primary(
    "apps",
    (
        """CREATE TABLE app_connection (tag {bytes} PRIMARY KEY, consent {bytes} NOT NULL UNIQUE,
            owner {bytes} NOT NULL, sealed {bytes} NOT NULL)""",
        "CREATE INDEX app_connection_owner ON app_connection (owner)",
    ),
)
CODE_LIFE_MS: Final = 60_000
_KIND: Final = "app connections"
_ID_BYTES: Final = 16
_SECRET: Final = re.compile("[0-9a-f]{96}")


class Code(msgspec.Struct, frozen=True):
    """The conditions for using an OAuth authorization code. Before `expires_ms`, the app must
    present the same `redirect_uri`, and the secret whose hash is `challenge` (PKCE, RFC 7636)."""

    redirect_uri: str
    challenge: str
    expires_ms: int


class _Connection(msgspec.Struct, frozen=True):
    """A patient's connection to an app. `digest` is the hash of the one secret that the app may use
    next: first an authorization code, whose conditions are in `code`, and then a refresh token."""

    approval: Approval
    digest: bytes
    code: Code | None


_CONNECTION: Final = msgspec.msgpack.Decoder(_Connection)


class Connections:
    """Stores the connections between patients and apps, one for each consent. Synchronous methods
    block, and all raise `DatabaseProblem`. Replicas share each connection under its consent."""

    def __init__(
        self,
        database: Database,
        changes: Changes,
        chain: Chain,
        directory: Path,
        patient_id: PatientFinder,
        shared: SharedState,
    ) -> None:
        database.declare(SCHEMA)
        self._database = database
        self._keys = database.keys
        self._chain = chain
        self.patient_id = patient_id
        self._changes = changes
        self._shared = shared
        shared.register(_KIND, self)
        changes.on_loss.append(self._end_all)
        self.apps = OperatorFile(directory / APPS_FILE, read_apps)

    async def open(self, approval: Approval, redirect_uri: str, challenge: str) -> str | None:
        """Connects the app that a patient has approved, and returns its OAuth authorization code.
        `challenge` is the app's PKCE code challenge. Any earlier connection under the same consent
        ends. Returns None if the approval is no longer valid."""
        code = Code(redirect_uri, challenge, self._chain.clock.real_ms() + CODE_LIFE_MS)
        return await self._shared.change(partial(self._open, approval, code))

    def _open(self, approval: Approval, code: Code) -> str | None:
        # Checked inside the transaction, so that an erasure cannot miss the new row.
        with self._changes.counted() as rows:
            if not self._is_valid(approval):
                return None
            return self._renew(rows, secrets.token_bytes(_ID_BYTES), approval, code)

    async def redeem(self, form: Mapping[str, str]) -> tuple[bytes, Approval, str | None] | None:
        """Checks and uses up the authorization code or refresh token in an app's token request
        `form`.

        Returns the connection's ID, the patient's approval and the next refresh token, which is
        None unless the app may stay connected. Returns None if the request is denied.
        """
        is_code = form["grant_type"] == "authorization_code"
        secret = form.get("code" if is_code else "refresh_token", "")
        if not _SECRET.fullmatch(secret):
            return None
        connection = bytes.fromhex(secret)[:_ID_BYTES]
        # Anyone can send this request, so a guess must not take the database's write lock.
        await self._shared.catch_up()
        if not await self._chain.in_thread(partial(self._exists, connection)):
            return None
        return await self._shared.change(partial(self._redeem, form, secret, is_code=is_code))

    def _exists(self, connection: bytes) -> bool:
        with self._database.reading() as rows:
            return self._find(rows, connection) is not None

    def _redeem(
        self, form: Mapping[str, str], secret: str, *, is_code: bool
    ) -> tuple[bytes, Approval, str | None] | None:
        connection = bytes.fromhex(secret)[:_ID_BYTES]
        with self._changes.counted() as rows:
            found = self._find(rows, connection)
            if found is None:
                return None
            is_expected = is_code == (found.code is not None) and self._matches(found, form)
            if not (is_expected and hmac.compare_digest(found.digest, _digest(secret))):
                self.adopt(found.approval.consent, None)
                self._shared.note_change(_KIND, found.approval.consent)
                return None
            approval = found.approval
            if not self._is_valid(approval):
                return None
            following = self._renew(rows, connection, approval, None)
        return connection, approval, following if OFFLINE_SCOPE in approval.scopes else None

    def approval(self, connection: bytes) -> Approval | None:
        """Returns the patient's approval of the app with this connection ID, or None if the
        connection has ended or the approval is no longer valid."""
        with self._database.reading() as rows:
            found = self._find(rows, connection)
        return found.approval if found is not None and self._is_valid(found.approval) else None

    def has_origin(self, origin: str) -> bool:
        """Returns whether an app in `apps.toml` runs at the web origin `origin`."""
        return any(app.has_origin(origin) for app in self.apps.current().values())

    def forget(self, owner: bytes, category: bytes | None, record: bytes | None) -> None:
        """Handles an erasure by deleting the app connections of the IDs that are closed now that
        `owner` is erased. Does nothing if the erasure is limited to one `category` or `record`."""
        if category is None and record is None:
            with self._chain.snapshot() as state:
                closed = [
                    patient for patient in person_of(state, owner).ids if is_closed(state, patient)
                ]
            with self._database.writing() as rows:
                for patient in closed:
                    for consent in self._consents("owner = ?", self._tag(patient)):
                        self._shared.note_change(_KIND, consent)
                    rows.run("DELETE FROM app_connection WHERE owner = ?", (self._tag(patient),))

    def _end_all(self) -> None:
        """Ends every connection after a restore, so that a spent secret cannot be used again.
        Those that replicas share are kept, because the chain has their latest secret."""
        with self._database.writing() as rows:
            on_chain = filter(partial(self._shared.is_on_chain, _KIND), self.names())
            kept = {consent: self.get(consent) for consent in on_chain}
            rows.run("DELETE FROM app_connection")
            for consent, value in kept.items():
                self.adopt(consent, value)

    def _matches(self, found: _Connection, form: Mapping[str, str]) -> bool:
        client_id, code = grantee_of(found.approval.consent).hex(), found.code
        if code is None:
            # SMART lets an app omit its ID when it refreshes.
            return form.get("client_id", client_id) == client_id
        challenge = urlsafe_b64encode(_digest(form.get("code_verifier", "")), padded=False).decode()
        sent = form.get("client_id"), form.get("redirect_uri"), challenge
        is_fresh = self._chain.clock.real_ms() < code.expires_ms
        return is_fresh and sent == (client_id, code.redirect_uri, code.challenge)

    def _is_valid(self, approval: Approval) -> bool:
        """Returns whether a patient's approval of an app still holds: the app is in `apps.toml`
        and was not blocked since, the consent is active, and the patient or proxy who granted it
        has the same key and may still read the records that it covers."""
        consent, person, at_ms = approval.consent, approval.person, self._chain.next_block_ms()
        patient = owner_of(consent)
        with self._chain.snapshot() as state:
            entry, appointment = (
                CONSENT.get(state, consent),
                APPOINTMENT.get(state, patient, person),
            )
            if entry is None or entry.granted_by != person or not entry.is_active(at_ms):
                return False
            may_read = person == patient or (
                appointment is not None
                and is_active(appointment, at_ms)
                and all(
                    covers(appointment, power, entry.categories) for power in ("consent", "read")
                )
            )
            return (
                may_read
                and (entry.effect, entry.data_period) == ("permit", None)
                and APP_PURPOSE in entry.covered_purposes
                and approval.key in queries.sender_keys(state, person, at_ms)
                and not is_closed(state, patient)
                and queries.is_active(state, grantee_of(consent), approval.term)
                and grantee_of(consent) in self.apps.current()
            )

    def _find(self, rows: Rows, connection: bytes) -> _Connection | None:
        tag = self._tag(connection)
        row = rows.one("SELECT sealed FROM app_connection WHERE tag = ?", (tag,))
        if row is None:
            return None
        return self._database.decode("app_connection", _CONNECTION.decode, row[0], "app", tag)

    def _renew(self, rows: Rows, connection: bytes, approval: Approval, code: Code | None) -> str:
        """Stores an app's connection with a new secret, and returns the secret. It is an
        authorization code with the conditions in `code`, or a refresh token if `code` is None."""
        secret, tag = connection.hex() + secrets.token_hex(32), self._tag(connection)
        plain = msgspec.msgpack.encode(_Connection(approval, _digest(secret), code))
        self._insert(rows, approval.consent, tag, plain)
        self._shared.note_change(_KIND, approval.consent)
        return secret

    def _insert(self, rows: Rows, consent: bytes, tag: bytes, plain: bytes) -> None:
        rows.run("DELETE FROM app_connection WHERE consent = ?", (self._tag(consent),))
        sealed = self._keys.seal(plain, "app", tag)
        rows.run(
            "INSERT INTO app_connection (tag, consent, owner, sealed) VALUES (?, ?, ?, ?)",
            (tag, self._tag(consent), self._tag(owner_of(consent)), sealed),
        )

    def _rows(self, condition: str, *tags: bytes) -> list[tuple[bytes, bytes]]:
        """Returns the tag and the plaintext of each intact row that meets `condition`."""
        select = f"SELECT tag, sealed FROM app_connection WHERE {condition}"  # noqa: S608 - our own
        with self._database.reading() as rows:
            found = rows.all(select, tags)
        decode = partial(self._database.decode, "app_connection", bytes)
        return [(tag, plain) for tag, sealed in found if (plain := decode(sealed, "app", tag))]

    def _consents(self, condition: str, *tags: bytes) -> list[bytes]:
        found = self._rows(condition, *tags)
        return [_CONNECTION.decode(plain).approval.consent for _, plain in found]

    # The `Holder` interface.

    def names(self) -> list[bytes]:
        return self._consents("true")

    def get(self, name: bytes) -> bytes | None:
        found = self._rows("consent = ?", self._tag(name))
        return msgspec.msgpack.encode(found[0]) if found else None

    def adopt(self, name: bytes, value: bytes | None) -> None:
        with self._database.writing() as rows:
            if value is None:
                rows.run("DELETE FROM app_connection WHERE consent = ?", (self._tag(name),))
            else:
                tag, plain = msgspec.msgpack.decode(value, type=tuple[bytes, bytes])
                self._insert(rows, name, tag, plain)

    def _tag(self, value: bytes) -> bytes:
        return self._keys.tag("app", value)


def _digest(secret: str) -> bytes:
    return sha256(secret.encode(errors="replace")).digest()
