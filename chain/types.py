"""Field types for stored and transmitted data, with their limits and their JSON representation."""

from typing import Annotated, Final, Literal

from msgspec import Meta

HEX: Final = {"form": "hex"}
"""Annotates bytes that are hex in JSON: identifiers and hashes. Other bytes are base64url."""

Height = Annotated[int, Meta(ge=0, le=2**63 - 1)]

Hash = Annotated[bytes, Meta(min_length=32, max_length=32, extra=HEX)]
"""A SHA-256 digest."""

TransactionId = Hash
BlockHash = Hash

PrincipalId = Annotated[bytes, Meta(min_length=16, max_length=16, extra=HEX)]
"""16 random bytes that identify a person, device or service. The chain stores no names."""

RecordId = Annotated[bytes, Meta(min_length=32, max_length=32, extra=HEX)]
"""The 16-byte ID of the record's owner, followed by 16 random bytes."""

CategoryId = Annotated[bytes, Meta(min_length=16, max_length=16, extra=HEX)]
Nonce = Annotated[bytes, Meta(min_length=16, max_length=16, extra=HEX)]

PUBLIC_KEY_BYTES: Final = 1 + 32
SIGNATURE_BYTES: Final = 1 + 64
PublicKey = Annotated[
    bytes, Meta(min_length=PUBLIC_KEY_BYTES, max_length=PUBLIC_KEY_BYTES, extra=HEX)
]
"""A public signing key: one byte with the number of its suite, then the key (ADR 0062)."""
Signature = Annotated[bytes, Meta(min_length=SIGNATURE_BYTES, max_length=SIGNATURE_BYTES)]
"""One byte with the number of the signing key's suite, then the signature."""

MEMBER_ID_PATTERN: Final = "[a-z][a-z0-9-]{0,31}"
MemberId = Annotated[str, Meta(pattern=rf"^{MEMBER_ID_PATTERN}\Z")]
"""The ID of a member organization. It is ASCII, so validation needs no Unicode tables."""

ChainId = Annotated[str, Meta(pattern=r"^[a-z][a-z0-9-]{0,47}\Z")]
Unsigned = Annotated[int, Meta(ge=0, le=2**63 - 1)]
MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS
MILLISECONDS_MAX: Final = 253_402_300_799_999
Milliseconds = Annotated[int, Meta(ge=0, le=MILLISECONDS_MAX)]
"""Milliseconds since 1970-01-01 UTC, up to the end of the year 9999; ISO 8601 and most programming
languages cannot display later times. Store a sum of durations as `Unsigned` instead: it could
exceed this limit, and its entry could then not be decoded."""

Role = Literal[
    "hospital",
    "clinic",
    "pharmacy",
    "manufacturer",
    "wholesaler",
    "carrier",
    "regulator",
    "payer",
    "laboratory",
    "research",
]
PrincipalKind = Literal[
    "administrator", "clinician", "patient", "proxy", "device", "service", "auditor", "app"
]
RulesVersion = Annotated[int, Meta(ge=1, le=2**32 - 1)]
VersionName = Annotated[str, Meta(pattern=r"^[0-9][0-9A-Za-z.+-]{0,31}\Z")]
"""A Medlock software version, such as 1.4.0."""
