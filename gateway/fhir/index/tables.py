"""The tables of the search index, and the rows that a resource has in them.

A row `id` is a version's timestamp plus 20 bits of a keyed hash of its record id, so rows sort by
time. The permission group (`grp`) is repeated across tables so that permission checks need no join.
Codes, identifiers, references and parameter names are stored as keyed hashes.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from decimal import Decimal
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

from gateway.database import Schema
from gateway.fhir.model.identity import RECORD_BYTES
from gateway.fhir.model.search.entry import Entry
from gateway.fhir.model.search.parameters import parameters_of
from gateway.fhir.model.search.references import RECORD_HEX, URN_UUID
from gateway.fhir.model.search.text import TEXT_CHARACTERS_MAX, fold, name_endings
from ledger.ids import OWNER_BYTES

SUFFIX_BYTES: Final = 12
"""The length of a record id's suffix, a keyed hash of the resource's client-assigned id."""
SUFFIX: Final = f"substr(record, {RECORD_BYTES - SUFFIX_BYTES + 1})"
SCHEMA: Final = Schema(
    "search",
    3,
    (
        # `has` is one digit per search parameter of the type. It is NULL if the record is not
        # searchable: deleted, amended since it was indexed, or not a FHIR resource.
        (
            "CREATE TABLE resource (id {id}, record {bytes} NOT NULL, fhir_id {text}, type {text},"
            " category {bytes}, author {bytes}, public bigint, version bigint, has {text},"
            " grp bigint, moved bigint, stamp bigint)"
        ),
        "CREATE INDEX resource_stamp ON resource (stamp)",
        "CREATE UNIQUE INDEX resource_record ON resource (record)",
        "CREATE INDEX resource_type ON resource (type, record)",
        f"CREATE INDEX resource_suffix ON resource ({SUFFIX})",
        "CREATE TABLE entries (id {id}, entry {bytes})",
        (
            "CREATE TABLE terms (id bigint, key bigint, system bigint, grp bigint,"
            " PRIMARY KEY (key, id, system) {include:grp}) {clustered}"
        ),
        (
            "CREATE TABLE refers (id bigint, param bigint, key bigint, grp bigint,"
            " PRIMARY KEY (param, key, id) {include:grp}) {clustered}"
        ),
        "CREATE INDEX refers_id ON refers (id, param, key)",
        # `merged` marks the names that a Patient has only because of a merge.
        (
            "CREATE TABLE names (id bigint, key bigint, type {text}, merged bigint, grp bigint,"
            " PRIMARY KEY (key, id) {include:grp}) {clustered}"
        ),
        "CREATE INDEX names_id ON names (id, key)",
        (
            "CREATE TABLE texts (id bigint, param bigint, value {text}, grp bigint,"
            " PRIMARY KEY (id, param, value)) {clustered}"
        ),
        "CREATE INDEX texts_value ON texts (param, value, id, grp)",
        (
            "CREATE TABLE dates (id bigint, param bigint, low bigint, high bigint, grp bigint,"
            " PRIMARY KEY (id, param, low, high)) {clustered}"
        ),
        "CREATE INDEX dates_low ON dates (param, low, high, id, grp)",
        "CREATE INDEX dates_high ON dates (param, high, low, id, grp)",
        (
            "CREATE TABLE displays (id bigint, param bigint, value {text},"
            " PRIMARY KEY (id, param)) {clustered}"
        ),
        (
            "CREATE TABLE numbers (id bigint, param bigint, place bigint, low {text}, high {text},"
            " system bigint, code bigint, unit bigint, PRIMARY KEY (id, param, place)) {clustered}"
        ),
        # Earlier versions and deletions. Current versions are in `resource`.
        (
            "CREATE TABLE history (record {bytes}, version bigint, type {text}, id bigint,"
            " deleted bigint, PRIMARY KEY (record, version)) {clustered}"
        ),
        "CREATE INDEX history_type ON history (type, id, deleted)",
        # `low` and `high` are the bounds of the owner's record ids.
        (
            "CREATE TABLE stamped_group (low {bytes}, high {bytes}, category {bytes},"
            " author {bytes}, stamp bigint, PRIMARY KEY (low, category, author)) {clustered}"
        ),
        "CREATE INDEX stamped_group_stamp ON stamped_group (stamp)",
        "CREATE TABLE index_edition (edition {text})",
    ),
    # The planner's samples would retain values where an erasure cannot reach them.
    postgresql=tuple(
        f"ALTER TABLE {table} ALTER {column} SET STATISTICS 0"
        for table, columns in {
            "resource": ("record",),
            "entries": ("entry",),
            "texts": ("value",),
            "displays": ("value",),
            "dates": ("low", "high"),
            "numbers": ("low", "high"),
            "history": ("record",),
            "stamped_group": ("low", "high", "category"),
        }.items()
        for column in columns
    ),
)
LISTS: Final = ("terms", "refers", "names", "texts", "dates")
"""The search index tables that can be looked up by value."""
DETAILS: Final = ("entries", "displays", "numbers")
"""The search index tables that are looked up only by a resource's row id."""

TIME_SHIFT: Final = 20
TIME_MS_MAX: Final = (1 << 43) - 2
LAST_CHARACTER: Final = "\U0010ffff"
"""A character that sorts after every character in stored text."""
LATER_WORD: Final = " "
"""The prefix of an indexed name that omits leading words, such as "Berg" for "van der Berg".
Sorting ignores such values."""
_UNSTORABLE: Final = re.compile(f"[\0\ud800-\udfff{LAST_CHARACTER}]")
_BELOW_ALL_NUMBERS: Final = ""
_ABOVE_ALL_NUMBERS: Final = "3"
_COMPLEMENT: Final = str.maketrans("0123456789", "9876543210")

Hash: TypeAlias = Callable[..., int]
"""A function that returns a 63-bit keyed hash of strings and bytes."""
Values: TypeAlias = tuple[int | str | bytes | None, ...]


class Keys:
    """Computes the keyed hashes that the search index stores in place of plaintext values."""

    def __init__(self, keyed: Hash) -> None:
        self._hash = keyed

    def place(self, record: bytes, updated_ms: int) -> int:
        """Returns the preferred row id for the version of `record` written at `updated_ms`. Another
        record may already have that id."""
        return first_id(updated_ms) | self._hash("place", record) >> (63 - TIME_SHIFT)

    def type(self, resource_type: str) -> int:
        """Returns the index hash under which all resources of a type are listed."""
        return self._hash("type", resource_type)

    def parameter(self, resource_type: str, name: str) -> int:
        """Returns the hash that identifies a search parameter in the index's `param` column."""
        return self._hash("parameter", resource_type, name)

    def value(self, resource_type: str, name: str, value: str) -> int:
        """Returns the index hash for one code or exact string of the search parameter `name`."""
        return self._hash("value", resource_type, name, value)

    def any_code(self, resource_type: str, name: str, system: str) -> int:
        """Returns the index hash that stands for any code from `system` in the parameter `name`."""
        return self._hash("system", resource_type, name, system)

    def word(self, text: str) -> int:
        """Returns the index hash of a code system or unit, or 0 if `text` is empty."""
        return self._hash("word", text) if text else 0

    def literal(self, resource_type: str, name: str) -> int:
        """Returns the index hash of the reference `resource_type/name`. The type is empty for a
        URI."""
        return self._hash("literal", resource_type, name)

    def target(self, fhir_id: str) -> int:
        """Returns the index hash for finding the resources that refer to the record `fhir_id`,
        regardless of which element has the reference."""
        return self._hash("target", fhir_id)

    def compartment(self, owner: bytes) -> int:
        """Returns the index hash that stands for any reference to the patient `owner`."""
        return self._hash("compartment", owner)

    def fhir_id(self, name: str) -> int:
        """Returns the index hash of a resource's FHIR id (`name`), if that is not its record id."""
        return self._hash("id", name)

    def chosen(self, resource_type: str, own_id: str, owner: bytes, author: bytes) -> int:
        """Returns the index hash of `own_id`, the client-assigned id that `author` gave to a
        resource of `owner`. `resource_type` is `""` if that id is a UUID."""
        return self._hash("chosen", resource_type, own_id, owner, author)


class Indexed(NamedTuple):
    """A resource to index: its record id, author and extracted search values."""

    record: bytes
    author: bytes
    fhir_id: str | None
    entry: Entry
    organization: bytes
    """The owner ID of the organization whose gateway keeps this search index."""
    public: bool


def first_id(at_ms: int) -> int:
    """Returns the lowest row id for a time in Unix ms, clamping it to the supported range."""
    return min(max(at_ms, 0), TIME_MS_MAX) << TIME_SHIFT


def records_of(owner: bytes) -> tuple[bytes, bytes]:
    """Returns the lowest and highest possible record ids of an owner, for use with `BETWEEN`."""
    return owner, owner + b"\xff" * 64


def storable(text: str) -> str:
    """Returns `text` truncated to fit an index, with characters the database rejects replaced."""
    return _UNSTORABLE.sub("\ufffd", text[:TEXT_CHARACTERS_MAX])


def sortable(number: Decimal) -> str:
    """Encodes `number` as sign, exponent and digits, so that the text sorts numerically."""
    if not number:
        return "1"
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0")
    size = f"{number.adjusted() + 50_000:05}{digits}"
    return f"2{size}" if number > 0 else f"0{size.translate(_COMPLEMENT)}~"


@lru_cache(maxsize=256)
def places(resource_type: str) -> Mapping[str, int]:
    """Numbers the search parameters of a resource type alphabetically, from 1. The number is the
    parameter's position in the `has` column, a string with one digit per parameter that says
    whether a resource has a value for it."""
    return {name: place for place, name in enumerate(sorted(parameters_of(resource_type)), 1)}


def has(entry: Entry) -> str:
    """Returns a string with one digit for each search parameter of a resource's type: `1` if the
    resource's search values (`entry`) include that parameter, and otherwise `0`."""
    present = entry.present()
    return "".join(["1" if name in present else "0" for name in places(entry.type)])


def rows_of(keys: Keys, resource: Indexed) -> dict[str, set[Values]]:
    """Returns a resource's index rows by table name, without their row id and permission group."""
    entry = resource.entry
    return {
        "terms": terms_of(keys, entry),
        "refers": set(_refers(keys, resource)),
        "names": {(key, entry.type, 0) for key in _names(keys, resource)},
        "texts": set(_texts(keys, entry)),
        "dates": {
            (keys.parameter(entry.type, name), *each)
            for name, dates in entry.dates.items()
            for each in dates
        },
        # Folded text has no line breaks, so a match cannot span two texts.
        "displays": {
            (keys.parameter(entry.type, name), "\n".join(map(storable, texts)))
            for name, texts in entry.texts.items()
        },
        "numbers": set(_numbers(keys, entry)),
    }


def terms_of(keys: Keys, entry: Entry) -> set[Values]:
    """Returns a resource's rows for the table of hashed search values (`terms`). Updates and
    deletes also use this to find the rows, because that table has no index on the row id."""
    terms: set[Values] = {(keys.type(entry.type), 0)}
    for name, tokens in (*entry.tokens.items(), *entry.identifiers.items()):
        for system, code in tokens:
            terms.add((keys.value(entry.type, name, code), keys.word(system)))
            if system:
                terms.add((keys.any_code(entry.type, name, system), 0))
    for name, strings in entry.strings.items():
        terms.update((keys.value(entry.type, name, each), 0) for each in strings)
    terms.update((keys.target(each), 0) for each in entry.targets)
    return terms


def is_name(resource_type: str, parameter: str) -> bool:
    """Returns whether a search parameter is for a person's name. A search can match such a name
    starting at any of its words."""
    is_person = resource_type in {"Patient", "Practitioner", "RelatedPerson"}
    return is_person and parameter in {"name", "family", "given"}


def _texts(keys: Keys, entry: Entry) -> Iterator[Values]:
    for name, strings in entry.strings.items():
        parameter, param = parameters_of(entry.type).get(name), keys.parameter(entry.type, name)
        is_uri = parameter is not None and parameter.kind == "uri"
        for each in strings:
            yield param, storable(each if is_uri else fold(each))
            if is_name(entry.type, name):
                yield from ((param, storable(LATER_WORD + it)) for it in name_endings(each))


def _numbers(keys: Keys, entry: Entry) -> Iterator[Values]:
    for name, quantities in entry.quantities.items():
        param = keys.parameter(entry.type, name)
        for place, (low, high, *words) in enumerate(quantities):
            yield (
                param,
                place,
                sortable(Decimal(low)) if low else _BELOW_ALL_NUMBERS,
                sortable(Decimal(high)) if high else _ABOVE_ALL_NUMBERS,
                *map(keys.word, words),
            )


def _names(keys: Keys, resource: Indexed) -> Iterator[int]:
    """Yields a hash for each way in which other resources can refer to `resource`."""
    record, author, fhir_id, entry, *_ = resource
    owner = record[:OWNER_BYTES]
    yield keys.literal(entry.type, fhir_id or record.hex())
    if fhir_id:
        yield keys.fhir_id(fhir_id)
    # Only a hospital's Patient matches the pseudonym; a self-reported one does not.
    if entry.type == "Patient" and owner != author:
        yield keys.literal(entry.type, owner.hex())
        yield keys.compartment(owner)
    if entry.own_id and not _is_assigned(entry.own_id, resource):
        yield keys.chosen(entry.type, entry.own_id, owner, author)
        yield keys.chosen("", entry.own_id, owner, author)


def _refers(keys: Keys, resource: Indexed) -> Iterator[Values]:
    """Yields an index row for each possible target of each reference in `resource`.

    A reference by client-assigned id can point only to a resource by the same author, so no other
    member can hijack it by reusing the id. A `urn:uuid:` reference can also point to a resource
    written by this gateway's organization.
    """
    record, author, _, entry, organization, public = resource
    owner = record[:OWNER_BYTES]
    for parameter, references in entry.references.items():
        param = keys.parameter(entry.type, parameter)
        for resource_type, name in references:
            yield param, keys.literal(resource_type, name)
            is_subject = parameter in _compartment_parameters(entry.type)
            if resource_type == "Patient" and RECORD_HEX.match(name) and not is_subject:
                # Merges and joins link pseudonyms, so this also counts as a reference to one.
                yield param, keys.literal(resource_type, name[: 2 * OWNER_BYTES])
            if (resource_type or name.startswith(URN_UUID)) and not _is_assigned(name, resource):
                own_id = name.removeprefix(URN_UUID)
                yield param, keys.chosen(resource_type, own_id, owner, author)
                yield param, keys.chosen(resource_type, own_id, author, author)
                if not resource_type:
                    yield param, keys.chosen("", own_id, owner, organization)
    if not public:
        for parameter in _compartment_parameters(entry.type):
            yield keys.parameter(entry.type, parameter), keys.compartment(owner)


def _is_assigned(name: str, resource: Indexed) -> bool:
    """Returns whether `name`, an id that `resource` has or refers to, is a ledger id rather than a
    client-assigned one. It is if it starts with the ID of the owner or author of `resource`."""
    return name.startswith((resource.record[:OWNER_BYTES].hex(), resource.author.hex()))


@lru_cache(maxsize=256)
def _compartment_parameters(resource_type: str) -> tuple[str, ...]:
    return tuple(name for name, each in parameters_of(resource_type).items() if each.compartment)
