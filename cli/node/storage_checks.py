"""The checks of what a node has stored. Only a stopped node's files can be opened."""

import os
from contextlib import closing

from chain.peers import node_name
from cli.connection import base_url
from cli.node.examination import Examination
from gateway.backup import gateway_database
from gateway.database import DatabaseProblem
from gateway.database.engines import PostgresqlDatabase
from gateway.database.keys import Keys
from gateway.database.sqlite import DATABASE_FILE
from gateway.keys.vault import GATEWAY_FOLDER, KEY_BYTES, VAULT_KEY
from gateway.replicas.database import check_database
from gateway.signin.oidc.staff import leased_staff
from ledger.queries import members
from node.assembly import check_may_keep_less
from node.blocks.objects import check_none_moved
from node.blocks.references import check_same_history
from node.maintenance.inspection import unchanged_attachments, unchanged_store, unchanged_votes
from node.maintenance.versions import check_versions
from node.operator.errors import FileUnusable
from node.validators.sets import check_store
from storage.protocols import Store


def check_stores(found: Examination) -> None:
    """Opens the chain and the attachments as the node would, and reads the members."""
    directory = found.directory
    if not directory.has_node():
        return
    if found.is_running:
        found.skipped.append("the stored chain and attachments, which the node has open")
        return
    genesis = directory.genesis()
    if not directory.data_path.exists():
        found.members = genesis.members
    if directory.path.stat().st_uid != os.geteuid():
        # The lock and the temporary files would belong to the wrong user.
        found.skipped.append("the stored chain and attachments, which only their owner can check")
        return
    with directory.lock(base_url(found.config)):
        check_versions(directory, found.config)
        if not directory.data_path.exists():
            _check_attachments(found, None)
            return
        with unchanged_store(directory) as store:
            _check_chain(found, store)
            _check_attachments(found, store)


def _check_chain(found: Examination, store: Store) -> None:
    directory, config = found.directory, found.config
    found.members = members(store.state)
    found.has_provided_staff = bool(found.me) and any(leased_staff(store.state, found.me))
    if (later := directory.members()) is not None:
        check_store(store, later.checkpoint)
    if config.keep != "all":
        name = node_name(found.me, config.replica_number)
        check_may_keep_less(store, name, unchanged_votes(directory))


def _check_attachments(found: Examination, store: Store | None) -> None:
    if not any(found.directory.attachments_path.glob("*")):
        return
    with unchanged_attachments(found.directory) as attachments:
        if found.config.storage_objects is None:
            check_none_moved(attachments)
        if store is not None:
            check_same_history(store, attachments)


def check_gateway_database(found: Examination) -> None:
    """Connects to the gateway's database, without creating one."""
    if not found.has_gateway:
        return
    if found.is_running or found.errors:
        found.skipped.append("the database")
        return
    try:
        _open_database(found)
    except FileUnusable as problem:
        found.database_problem = problem


def _open_database(found: Examination) -> None:
    directory, url = found.directory, found.config.gateway_database
    has_key = (directory.keys_path / VAULT_KEY).exists()
    has_file = (directory.path / GATEWAY_FOLDER / DATABASE_FILE).exists()
    if has_key and (url is not None or has_file):
        with gateway_database(directory, found.config) as database:
            database.ping()
            with database.reading() as rows:
                check_database(rows, found.config.replica_number)
    elif url is not None:
        # Before the first start there is no key, and this is the one call that needs none.
        try:
            with closing(PostgresqlDatabase(url.whole, Keys(os.urandom(KEY_BYTES)))) as empty:
                empty.check_pages()
        except DatabaseProblem as problem:
            raise FileUnusable(problem.description, fix=problem.fix, origin=problem) from None
