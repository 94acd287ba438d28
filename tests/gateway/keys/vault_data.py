"""Sample keys and patients for tests of the vault."""

from random import Random

from client.crypto.category import CategoryKey, CategoryName, new_category_key
from gateway.fhir.demographics import Demographics
from gateway.keys.vault import Vault
from gateway.patients import persons

OURS = b"our organization"
OTHERS = b"another hospital"
ANNA = b"anna............"
BERT = b"bert............"
GENERAL = b"general........."
IMAGING = b"imaging........."
TABLES = ("category_key", "person", "person_term")


def key_of(
    owner: bytes = ANNA, category: bytes = GENERAL, epoch: int = 0, author: bytes = OURS
) -> CategoryKey:
    rng = Random(f"{owner!r}{category!r}{epoch}{author!r}").randbytes
    return new_category_key(CategoryName(owner, category, author, epoch), rng)


def store_patient(
    vault: Vault,
    number: str,
    owner: bytes = ANNA,
    version: int = 1,
    author: bytes = OURS,
    category: bytes = GENERAL,
) -> bytes:
    """Stores a Patient with the identifier `number` and returns its record ID."""
    person = Demographics((number,), (), ("ames-canary",), "1970-01-01", "female")
    persons.Persons(vault.database, OURS).store(owner + category, version, category, author, person)
    return owner + category


def all_rows(vault: Vault) -> list[tuple]:
    vault.database.declare(persons.SCHEMA)
    with vault.database.reading() as rows:
        return [row for table in TABLES for row in rows.all(f"SELECT * FROM {table}")]
