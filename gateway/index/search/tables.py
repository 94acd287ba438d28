"""The tables of the search index, and the rows that a resource has in them.

A row `id` is a version's timestamp plus 20 bits of a keyed hash of its record id, so rows sort by
time. The permission group (`grp`) is repeated across tables so that permission checks need no join.
Codes, identifiers, references and parameter names are stored as keyed hashes.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from decimal import Decimal
from functools import lru_cache, partial
from typing import Final, NamedTuple, TypeAlias

from gateway.core.index_status import FIRST_LIVE
from gateway.database import Derived
from gateway.fhir.identity import RECORD_BYTES
from gateway.fhir.search.entry import Entry, Reference, Token
from gateway.fhir.search.extract import REMEMBERED_MAX
from gateway.fhir.search.parameters import RECALLED, USED_IDENTIFIER, parameters_of
from gateway.fhir.search.references import RECORD_HEX, URN_UUID
from gateway.fhir.search.text import TEXT_CHARACTERS_MAX, fold, name_endings
from gateway.index.search.overlaps import BASES, FAMILIES, without_repeats
from ledger.ids import OWNER_BYTES, SUFFIX_BYTES

SUFFIX: Final = f"substr(record, {RECORD_BYTES - SUFFIX_BYTES + 1})"
CURSOR: Final = "records"
CURSORS: Final = (CURSOR, FIRST_LIVE)
SCHEMA: Final = Derived(
    "search",
    15,  # Increment this whenever the rules that extract search values from resources change.
    (
        # `has` is one digit per search parameter of the type. It is NULL if the record is not
        # searchable: deleted, amended since it was indexed, or not a FHIR resource.
        (
            "CREATE TABLE resource (id {id}, record {bytes} NOT NULL, fhir_id {text}, type {text},"
            " category {bytes}, author {bytes}, public bigint, version bigint, has {text},"
            " grp bigint, moved bigint, stamp bigint, size bigint, created bigint)"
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
        # `param` is a family of search parameters, and `bits` says which have this reference.
        (
            "CREATE TABLE refers (id bigint, param bigint, key bigint, bits bigint, grp bigint,"
            " PRIMARY KEY (param, key, id) {include:bits, grp}) {clustered}"
        ),
        "CREATE INDEX refers_id ON refers (id, param, key, bits)",
        # `merged` marks the names that a Patient has only because of a merge or join.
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
            " system bigint, code bigint, unit bigint, grp bigint,"
            " PRIMARY KEY (id, param, place)) {clustered}"
        ),
        # Nearly all values are single numbers, which need only one of these indexes.
        "CREATE INDEX numbers_low ON numbers (param, low, high, id, grp)",
        "CREATE INDEX numbers_high ON numbers (param, high, low, id, grp) WHERE low <> high",
        # Earlier versions and deletions. Current versions are in `resource`.
        (
            "CREATE TABLE history (record {bytes}, version bigint, type {text}, id bigint,"
            " deleted bigint, PRIMARY KEY (record, version)) {clustered}"
        ),
        "CREATE INDEX history_type ON history (type, id, deleted)",
        "CREATE INDEX history_id ON history (id)",
        # `low` and `high` are the bounds of the owner's record ids.
        (
            "CREATE TABLE stamped_group (low {bytes}, high {bytes}, category {bytes},"
            " author {bytes}, stamp bigint, PRIMARY KEY (low, category, author)) {clustered}"
        ),
        "CREATE INDEX stamped_group_stamp ON stamped_group (stamp)",
        # The organization's own records that could not be decrypted for indexing.
        "CREATE TABLE undecrypted (record {bytes} PRIMARY KEY)",
        (
            "CREATE TABLE former_goods (record {bytes}, version bigint, entry {bytes},"
            " PRIMARY KEY (record, version))"
        ),
    ),
    cursors=CURSORS,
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
            "undecrypted": ("record",),
            "former_goods": ("record", "entry"),
            "stamped_group": ("low", "high", "category"),
        }.items()
        for column in columns
    ),
)
LISTS: Final = ("terms", "refers", "names", "texts", "dates", "numbers")
"""The search index tables that can be looked up by value."""
DETAILS: Final = ("entries", "displays")
"""The search index tables that are looked up only by a resource's row id."""

_OWN_BITS: Final = (1 << 47) - 1
"""The bits of a reference's hash that do not depend on the owner alone."""
_LEDGER_ID: Final = re.compile(r"([0-9a-f]{32})(?:[0-9a-f]{32})?")
"""Matches an owner's ID in hex, or that of one of their records."""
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


class Link(NamedTuple):
    """Identifies the rows of one reference search parameter in the table `refers`."""

    param: int
    bit: int

    def seek(self, alias: str) -> str:
        """Returns the SQL condition for these rows, in a query that finds them by `key`."""
        return f"{alias}.param = {self.param} AND ({alias}.bits & {self.bit}) <> 0"

    def check(self, alias: str) -> str:
        """Returns the same condition as `seek`, in a form for which no index can be used."""
        return f"{alias}.param + 0 = {self.param} AND ({alias}.bits & {self.bit}) <> 0"


class Keys:
    """Computes the keyed hashes that the search index stores in place of plaintext values."""

    def __init__(self, keyed: Hash) -> None:
        self._hash = keyed

    def place(self, record: bytes, updated_ms: int) -> int:
        """Returns the preferred row id for the version of `record` written at `updated_ms`. Another
        record may already have that id."""
        return first_id(updated_ms) | self._hash("place", record) >> (63 - TIME_SHIFT)

    def size(self, record: bytes, version: int, size: int) -> int:
        """Returns the hash of a version's exact length, which could reveal a test result."""
        return self._hash("size", record, str(version), str(size))

    def type(self, resource_type: str) -> int:
        """Returns the index hash under which all resources of a type are listed."""
        return self._hash("type", resource_type)

    def parameter(self, resource_type: str, name: str) -> int:
        """Returns the hash that identifies a search parameter in the index's `param` column."""
        return self._hash("parameter", resource_type, name)

    def cut(self, resource_type: str, name: str) -> int:
        """Returns the index hash that lists the resources with unindexed values for `name`."""
        return self._hash("cut", resource_type, name)

    def link(self, resource_type: str, name: str) -> Link:
        """Returns where the index stores the values of the reference search parameter `name`."""
        family = FAMILIES.get((resource_type, name), [name])
        return Link(self.parameter(resource_type, family[0]), 1 << family.index(name))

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
        return self._near(name, self._hash("literal", resource_type, name))

    def target(self, fhir_id: str) -> int:
        """Returns the index hash for finding the resources that refer to the record `fhir_id`,
        regardless of which element has the reference."""
        return self._near(fhir_id, self._hash("target", fhir_id))

    def compartment(self, owner: bytes) -> int:
        """Returns the index hash that stands for any reference to the patient `owner`."""
        return self._near(owner.hex(), self._hash("compartment", owner))

    def fhir_id(self, name: str) -> int:
        """Returns the index hash of a resource's FHIR id (`name`), if that is not its record id."""
        return self._hash("id", name)

    def chosen(self, resource_type: str, own_id: str, owner: bytes, author: bytes) -> int:
        """Returns the index hash of `own_id`, the client-assigned id that `author` gave to a
        resource of `owner`. `resource_type` is `""` if that id is a UUID."""
        return self._near(owner.hex(), self._hash("chosen", resource_type, own_id, owner, author))

    def _near(self, name: str, key: int) -> int:
        """Returns `key`, the hash of `name`, with leading bits that depend only on the owner whose
        ID `name` starts with. One patient's write then changes a few pages, however large the index
        is. Other names keep their whole hash, because millions of URLs can start alike."""
        ledger_id = _LEDGER_ID.fullmatch(name)
        if ledger_id is None:
            return key
        owner_bits = self._hash("near", ledger_id[1]) & ~_OWN_BITS
        return owner_bits | key & _OWN_BITS


class Origin(NamedTuple):
    """Whose resource is being indexed, which determines what its ids and references mean."""

    owner: bytes
    author: bytes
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


class RowBuilder:
    """Builds the index rows of one batch, hashing a value only once if it repeats. It holds
    plaintext, so it must not outlive the batch."""

    def __init__(self, keyed: Hash) -> None:
        # Caching methods would form a cycle, which keeps the plaintext until a garbage collection.
        remember = lru_cache(REMEMBERED_MAX)
        self._keys = keys = Keys(remember(keyed))
        self._codes = remember(partial(_codes, keys))
        self._texts = remember(partial(_texts, keys))
        self._refers = remember(partial(_refers, keys))

    def rows(
        self, record: bytes, fhir_id: str | None, entry: Entry, origin: Origin
    ) -> dict[str, AbstractSet[Values]]:
        """Returns a resource's rows by table name, without their row id and permission group."""
        keys = self._keys
        return {
            "terms": self.terms(entry),
            "refers": self._refers(entry.type, tuple(entry.references.items()), origin),
            "names": {(key, entry.type, 0) for key in _names(keys, record, fhir_id, entry, origin)},
            "texts": {
                row
                for named_texts in entry.strings.items()
                for row in self._texts(entry.type, *named_texts)
            },
            "dates": {
                (keys.parameter(entry.type, name), *span)
                for name, dates in entry.dates.items()
                for span in dates
            },
            # Folded text has no line breaks, so a match cannot span two texts.
            "displays": {
                (keys.parameter(entry.type, name), "\n".join(map(storable, texts)))
                for name, texts in without_repeats(entry.type, entry.texts).items()
            },
            "numbers": set(_numbers(keys, entry)),
        }

    def terms(self, entry: Entry) -> set[Values]:
        """Returns a resource's rows for the table of hashed search values (`terms`). Updates and
        deletes also use this to find the rows, because that table has no index on the row id."""
        keys = self._keys
        terms: set[Values] = {(keys.type(entry.type), 0)}
        for name, tokens in (without_repeats(entry.type, entry.tokens) | entry.identifiers).items():
            is_for_recalls = name.startswith((RECALLED, USED_IDENTIFIER))
            resource_type = "" if is_for_recalls else entry.type
            terms |= self._codes(resource_type, name, tokens)
            if (entry.type, name) in BASES:
                # A search by code system would otherwise have to skip most rows as duplicates.
                repeated = entry.tokens.get(BASES[entry.type, name], ())
                terms -= self._codes(entry.type, name, repeated)
        for name, strings in entry.strings.items():
            terms |= {(keys.value(entry.type, name, text), 0) for text in strings}
        terms |= {(keys.cut(entry.type, name), 0) for name in entry.cut}
        return terms | {(keys.target(target), 0) for target in entry.targets}


def _codes(
    keys: Keys, resource_type: str, name: str, tokens: tuple[Token, ...]
) -> AbstractSet[Values]:
    codes = {(keys.value(resource_type, name, code), keys.word(system)) for system, code in tokens}
    return codes | {
        (keys.any_code(resource_type, name, system), 0) for system, _ in tokens if system
    }


def is_name(resource_type: str, parameter: str) -> bool:
    """Returns whether a search parameter is for a person's name. A search can match such a name
    starting at any of its words."""
    is_person = resource_type in {"Patient", "Practitioner", "RelatedPerson"}
    return is_person and parameter in {"name", "family", "given"}


def _texts(
    keys: Keys, resource_type: str, name: str, strings: tuple[str, ...]
) -> AbstractSet[Values]:
    parameter, param = parameters_of(resource_type).get(name), keys.parameter(resource_type, name)
    is_uri = parameter is not None and parameter.kind == "uri"
    texts = list(strings if is_uri else map(fold, strings))
    if is_name(resource_type, name):
        texts += [LATER_WORD + ending for text in strings for ending in name_endings(text)]
    return {(param, storable(text)) for text in texts}


def _numbers(keys: Keys, entry: Entry) -> Iterator[Values]:
    for name, quantities in without_repeats(entry.type, entry.quantities).items():
        param = keys.parameter(entry.type, name)
        for place, (low, high, *words) in enumerate(quantities):
            bounds = {bound: sortable(Decimal(bound)) for bound in {low, high} - {""}}
            yield (
                param,
                place,
                bounds[low] if low else _BELOW_ALL_NUMBERS,
                bounds[high] if high else _ABOVE_ALL_NUMBERS,
                *map(keys.word, words),
            )


def _names(
    keys: Keys, record: bytes, fhir_id: str | None, entry: Entry, origin: Origin
) -> Iterator[int]:
    """Yields a hash for each way in which other resources can refer to a resource."""
    owner, author, *_ = origin
    yield keys.literal(entry.type, fhir_id or record.hex())
    if fhir_id:
        yield keys.fhir_id(fhir_id)
    # Only a hospital's Patient matches the pseudonym; a self-reported one does not.
    if entry.type == "Patient" and owner != author:
        yield keys.literal(entry.type, owner.hex())
        yield keys.compartment(owner)
    if entry.own_id and not _is_assigned(entry.own_id, origin):
        yield keys.chosen(entry.type, entry.own_id, owner, author)
        yield keys.chosen("", entry.own_id, owner, author)


def _refers(
    keys: Keys,
    resource_type: str,
    references: tuple[tuple[str, tuple[Reference, ...]], ...],
    origin: Origin,
) -> AbstractSet[Values]:
    """Returns the index rows for a resource's `references`, given as (search parameter, values)."""
    subjects = _compartment_parameters(resource_type)
    bits: defaultdict[tuple[int, int], int] = defaultdict(int)
    for name, values in references:
        param, bit = keys.link(resource_type, name)
        for reference in values:
            for key in _meanings(keys, reference, origin, is_subject=name in subjects):
                bits[param, key] |= bit
    if not origin.public:
        for name in subjects:
            param, bit = keys.link(resource_type, name)
            bits[param, keys.compartment(origin.owner)] |= bit
    return {(*row, its_bits) for row, its_bits in bits.items()}


def _meanings(
    keys: Keys, reference: Reference, origin: Origin, *, is_subject: bool
) -> Iterator[int]:
    """Yields a hash for each possible target of `reference`.

    A reference by client-assigned id can point only to a resource by the same author, so no other
    member can hijack it by reusing the id. A `urn:uuid:` reference can also point to a resource
    written by this gateway's organization.
    """
    resource_type, name = reference
    owner, author, organization, _ = origin
    yield keys.literal(resource_type, name)
    if resource_type == "Patient" and not is_subject and RECORD_HEX.match(name):
        # Merges and joins link pseudonyms, so this also counts as a reference to one.
        yield keys.literal(resource_type, name[: 2 * OWNER_BYTES])
    if (resource_type or name.startswith(URN_UUID)) and not _is_assigned(name, origin):
        own_id = name.removeprefix(URN_UUID)
        yield keys.chosen(resource_type, own_id, owner, author)
        yield keys.chosen(resource_type, own_id, author, author)
        if not resource_type:
            yield keys.chosen("", own_id, owner, organization)


def _is_assigned(name: str, origin: Origin) -> bool:
    """Returns whether `name`, an id that a resource has or refers to, is a ledger id rather than a
    client-assigned one. It is if it starts with the ID of the resource's owner or author."""
    return name.startswith((origin.owner.hex(), origin.author.hex()))


@lru_cache(maxsize=256)
def _compartment_parameters(resource_type: str) -> tuple[str, ...]:
    return tuple(
        name for name, parameter in parameters_of(resource_type).items() if parameter.compartment
    )
