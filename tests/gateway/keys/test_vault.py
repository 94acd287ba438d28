"""Tests that keys and demographics are stored durably, deleted permanently and kept unreadable."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from client.crypto.category import CategoryKey
from gateway.database import Database
from gateway.keys.vault import VAULT_KEY, Vault, open_vault, open_vault_key
from gateway.patients.persons import Persons
from ledger.ids import emergency_summary, owner_of
from node.operator.errors import OperatorError
from node.operator.keys import new_organization, save_organization
from tests.gateway.keys.vault_data import (
    ANNA,
    BERT,
    GENERAL,
    IMAGING,
    OTHERS,
    OURS,
    all_rows,
    key_of,
    store_patient,
)
from tests.support.databases import KEY, new_database
from tests.support.randomness import random_bytes
from tests.support.vaults import stored_key


@pytest.fixture
def vault(database: Database) -> Vault:
    return Vault(database, OURS)


def persons(vault: Vault) -> Persons:
    return Persons(vault.database, OURS)


def current_key(vault: Vault) -> CategoryKey | None:
    return vault.current_key(ANNA, persons(vault).categories)


def numbered(vault: Vault, number: str) -> list[bytes]:
    """Returns the pseudonyms of the patients with the identifier `number`."""
    return [owner_of(record) for record, _ in persons(vault).patients_with_number(number)]


def test_data_survives_a_restart(engine: str, tmp_path: Path) -> None:
    with closing(Vault(new_database(engine, tmp_path), OURS)) as vault:
        vault.store_write_keys(key_of(), key_of(epoch=1), key_of(BERT))
        store_patient(vault, "a|1")
    with closing(Vault(new_database(engine, tmp_path), OURS)) as again:
        assert stored_key(again, key_of(epoch=1).name) == key_of(epoch=1)
        assert stored_key(again, key_of(epoch=2).name) is None
        assert stored_key(again, key_of(author=OTHERS).name) is None
        assert numbered(again, "a|1") == [ANNA]


def test_current_key_is_the_newest_of_the_first_category(vault: Vault) -> None:
    vault.store_write_keys(key_of(category=emergency_summary(ANNA)), key_of(author=OTHERS, epoch=9))
    assert current_key(vault) is None
    vault.store_write_keys(key_of(epoch=1), key_of(), key_of(category=IMAGING, epoch=5))
    assert current_key(vault) == key_of(epoch=1)


def test_recovered_key_does_not_set_the_general_category(vault: Vault) -> None:
    vault.store_recovered_keys(key_of(category=IMAGING))
    assert current_key(vault) is None
    vault.store_write_keys(key_of())
    assert current_key(vault) == key_of()
    vault.store_write_keys(key_of(category=IMAGING))
    vault.store_recovered_keys(key_of(category=IMAGING))
    vault.forget(ANNA, category=GENERAL)
    assert current_key(vault) == key_of(category=IMAGING)


def test_rebuilt_vault_infers_the_general_category_from_patient_records(vault: Vault) -> None:
    vault.store_recovered_keys(key_of(category=IMAGING), key_of())
    store_patient(vault, "a|1", category=emergency_summary(ANNA))
    store_patient(vault, "a|1", category=IMAGING, author=OTHERS)
    store_patient(vault, "a|1")
    assert current_key(vault) == key_of()


def test_identifier_follows_the_latest_patient_version(vault: Vault) -> None:
    store_patient(vault, "a|1")
    anna = store_patient(vault, "a|3", version=2)
    assert (persons(vault).shared_numbers(), persons(vault).similar_patients()) == ((), ())
    bert = store_patient(vault, "a|3", BERT, version=2)
    store_patient(vault, "a|2", BERT)
    store_patient(vault, "a|3", OTHERS, author=OTHERS)
    assert (numbered(vault, "a|1"), numbered(vault, "a|2")) == ([], [])
    assert numbered(vault, "a|3") == [ANNA, BERT], "Patient records by other authors are ignored"
    assert persons(vault).shared_numbers() == ("a|3",)
    assert [{it.record for it in each} for each in persons(vault).similar_patients()] == [
        {anna, bert}
    ]
    persons(vault).store(anna, 3, GENERAL, OURS, None)
    assert numbered(vault, "a|3") == [BERT]


def test_tampered_rows_cannot_reassign_an_identifier(vault: Vault) -> None:
    store_patient(vault, "a|1")
    store_patient(vault, "a|2", BERT)
    with vault.database.writing() as rows:
        rows.run("UPDATE person_term SET term = ?", (persons(vault)._term("a|1"),))
        rows.run("UPDATE person SET owner = ?", (persons(vault)._tag(ANNA),))
    assert numbered(vault, "a|1") == [ANNA]
    assert len(persons(vault).patients_of(ANNA)) == 1


def test_concurrent_writes_lose_nothing(vault: Vault) -> None:
    keys = [key_of(epoch=epoch) for epoch in range(12)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(vault.store_write_keys, keys))
    assert [stored_key(vault, key.name) for key in keys] == keys


def test_forget_deletes_only_its_scope(vault: Vault) -> None:
    vault.store_write_keys(key_of(BERT))
    store_patient(vault, "a|2", BERT)
    of_bert = all_rows(vault)
    vault.store_write_keys(key_of())
    store_patient(vault, "a|1")
    general = all_rows(vault)
    vault.store_recovered_keys(key_of(category=IMAGING))
    keys = all_rows(vault)
    persons(vault).forget(ANNA, record=store_patient(vault, "a|1", category=IMAGING))
    assert all_rows(vault) == keys
    vault.forget(ANNA, category=IMAGING)
    assert all_rows(vault) == general
    for _ in range(2):
        vault.forget(ANNA)
        persons(vault).forget(ANNA)
        assert all_rows(vault) == of_bert


def test_rows_contain_no_plaintext(vault: Vault) -> None:
    vault.store_write_keys(key_of())
    record = store_patient(vault, "canary number")
    stored = b"".join(each for row in all_rows(vault) for each in row if not isinstance(each, int))
    for secret in (b"canary", b"1970-", ANNA, GENERAL, key_of().secret, KEY, OURS):
        assert secret not in stored
    assert "canary" not in repr(persons(vault).entry(record))


def test_files_contain_no_plaintext(tmp_path: Path) -> None:
    with closing(new_database("sqlite", tmp_path)) as database:
        for step in (lambda: Vault(database, OURS).store_write_keys(key_of()), database.purge):
            step()
            for path in tmp_path.iterdir():
                assert b"category_key" not in path.read_bytes()
                assert b"SQLite" not in path.read_bytes()
                assert path.stat().st_mode & 0o077 == 0


def test_rejects_files_in_the_obsolete_format(tmp_path: Path) -> None:
    (tmp_path / "gateway").mkdir()
    (tmp_path / "gateway" / "00.vault").touch()
    with pytest.raises(OperatorError, match="E029"):
        open_vault(tmp_path, b"", OURS, random_bytes)


# The vault key.


@pytest.mark.guarantee("P2")
def test_vault_key_is_encrypted_with_the_node_passphrase(tmp_path: Path) -> None:
    rng = Random(1).randbytes
    keys = tmp_path / "keys"
    keys.mkdir()
    made = new_organization("hospital-a", "Hospital A", "hospital", rng, with_node=False)
    save_organization(keys, made, None, rng)
    passphrase = (keys / "passphrase").read_bytes().strip()
    vault = open_vault(tmp_path, passphrase, OURS, rng)
    vault.store_write_keys(key_of())
    vault.close()
    key = open_vault_key(keys, passphrase, rng, create=False)
    assert key not in (keys / VAULT_KEY).read_bytes()
    with closing(open_vault(tmp_path, passphrase, OURS, rng)) as again:
        assert current_key(again) == key_of()
    with pytest.raises(OperatorError) as refused:
        open_vault(tmp_path, b"another one", OURS, rng)
    assert refused.value.number == "E009"
    assert VAULT_KEY in str(refused.value)
    (keys / VAULT_KEY).chmod(0o644)
    with pytest.raises(OperatorError) as readable:
        open_vault(tmp_path, passphrase, OURS, rng)
    assert readable.value.number == "E010"
    (keys / VAULT_KEY).unlink()
    with pytest.raises(OperatorError) as missing:
        open_vault(tmp_path, passphrase, OURS, rng)
    assert missing.value.number == "E009"
    assert not (keys / VAULT_KEY).exists()
    assert open_vault_key(keys, passphrase, rng, create=True) != key
