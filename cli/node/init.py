"""`medlock init`: creates the directory for a founder, a new member, or a member's new node."""

import os
from dataclasses import dataclass, replace
from pathlib import Path
from typing import get_args

import click
from msgspec import ValidationError, convert

from chain.card import card_fingerprint
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.text import check_text, fingerprint
from chain.types import MemberId, Role
from cli.arguments import (
    EXISTING_FILE,
    FILE,
    Fingerprint,
    check_address,
    check_peer_address,
    gs1_prefix,
    node_directory,
    require,
)
from cli.node.init_choices import Passphrase, PassphraseOptions, patient_systems
from cli.output import json_option, print_document, print_progress
from client.files import write_atomically
from client.genesis_file import save_card, save_genesis
from client.wallets.passphrase import forbid_core_dumps
from node.operator.directory import Directory, read_genesis
from node.operator.errors import GenesisMismatch, InvalidArgument, InvalidGenesis
from node.operator.keys import (
    Organization,
    for_restore,
    new_node_keys,
    new_organization,
    save_node_keys,
    save_organization,
)
from node.operator.tomlfile import node_toml
from storage.votes import VoteStore


@click.command()
@click.option("--org", required=True, help="The organization's ID: a-z, 0-9 and -.")
@click.option(
    "--role",
    type=click.Choice(get_args(Role)),
    help="The role of a new organization. Omit it to add a node for an existing member.",
)
@node_directory
@click.option(
    "--gs1-prefix",
    "prefixes",
    type=gs1_prefix,
    metavar="PREFIX",
    multiple=True,
    help="A GS1 company prefix of a new organization, for its GLNs and GTINs. Repeatable.",
)
@click.option("--name", help="The organization's display name (default: its ID).")
@click.option(
    "--address", help="HOST:PORT where peers can reach this node (default: --p2p-listen)."
)
@click.option(
    "--api-listen",
    default="127.0.0.1:7070",
    show_default=True,
    help="Address of the HTTP API, as HOST:PORT.",
)
@click.option(
    "--p2p-listen",
    default="127.0.0.1:7071",
    show_default=True,
    help="Address for peers, as HOST:PORT.",
)
@click.option(
    "--passphrase-file",
    type=EXISTING_FILE,
    help="Encrypt the keys with the passphrase in this file, which the node reads at startup.",
)
@click.option(
    "--new-passphrase-file",
    type=FILE,
    help="Generate the passphrase, and write it to this new file on other storage than --dir.",
)
@click.option(
    "--passphrase-command",
    metavar="COMMAND",
    help="Get the passphrase from this command, such as a secret manager's, now and at startup.",
)
@click.option(
    "--patient-system",
    "systems",
    metavar="URI",
    multiple=True,
    help="An identifier system of your patient numbers. Required for a hospital or clinic that "
    "runs a node. Repeatable.",
)
@click.option(
    "--no-node", is_flag=True, help="Create only the keys and card, for a member without a node."
)
@click.option(
    "--genesis",
    "genesis_path",
    type=EXISTING_FILE,
    help="The genesis file of an existing consortium.",
)
@click.option(
    "--fingerprint",
    "expected",
    type=Fingerprint(),
    help="Reject the genesis file unless it has this fingerprint, as confirmed by a member.",
)
@click.option(
    "--admitted",
    is_flag=True,
    help="Create a node for a member that was admitted by vote and is not in the genesis file.",
)
@click.option(
    "--restore",
    is_flag=True,
    help="Create new keys and a restore card for a member that is locked out of its own keys.",
)
@click.option(
    "--previous-dir",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="With --restore, the member's old directory, whose keys decrypt its earlier records.",
)
@require(
    lambda given: (
        bool(given["role"] and given["genesis_path"])
        if given["restore"]
        else given["previous_dir"] is None
    ),
    "--restore requires --role and --genesis, and --previous-dir requires --restore",
)
@require(
    lambda given: not given["prefixes"] or (given["role"] and not given["restore"]),
    "--gs1-prefix is only for a new organization; a member's prefixes change by vote",
)
@require(
    lambda given: (
        sum(value is not None for name, value in given.items() if "passphrase" in name) < 2
    ),
    "pass only one of --passphrase-file, --new-passphrase-file and --passphrase-command",
)
@json_option
def init(  # noqa: PLR0913 - one parameter per option
    *,
    org: str,
    role: Role | None,
    path: Path,
    prefixes: tuple[str, ...],
    name: str | None,
    address: str | None,
    api_listen: str,
    p2p_listen: str,
    passphrase_file: Path | None,
    new_passphrase_file: Path | None,
    passphrase_command: str | None,
    systems: tuple[str, ...],
    no_node: bool,
    genesis_path: Path | None,
    expected: str | None,
    admitted: bool,
    restore: bool,
    previous_dir: Path | None,
) -> None:
    """Besides keys and a member card, `medlock init` writes node.toml and an empty vote record.

    \b
    To found a consortium:       --org ORG --role ROLE
    To ask to join one:          --org ORG --role ROLE --genesis FILE
    To add a node for a member:  --org ORG --genesis FILE
    To restore a member:         --org ORG --role ROLE --genesis FILE --restore

    Adding a node keeps the member's wallets, so --dir may be a directory from `init --no-node`.

    On a terminal, it asks for the passphrase file and the patient number systems if it needs them.
    """
    _check_names(org, name)
    check_address("--api-listen", api_listen)
    check_address("--p2p-listen", p2p_listen)
    setup = _Setup(
        Directory(path),
        org,
        _trusted_genesis(genesis_path, expected),
        address or p2p_listen,
        {"api.listen": api_listen, "p2p.listen": p2p_listen},
        PassphraseOptions(passphrase_file, new_passphrase_file, passphrase_command),
        systems,
    )
    check_peer_address(setup.address)
    forbid_core_dumps()
    if role is not None:
        if admitted:
            raise InvalidArgument(
                "--role creates a new organization and cannot be used with --admitted"
            )
        created = new_organization(org, name or org, role, os.urandom, with_node=not no_node)
        if restore:
            advice = setup.restore_member(created, previous_dir)
        else:
            advice = setup.create_member(replace(created, gs1_prefixes=prefixes))
    elif setup.genesis is None or name or no_node:
        raise InvalidArgument("Missing option '--role'.")
    else:
        advice = setup.create_node(admitted=admitted)
    print_document(setup.document())
    print_progress(advice)


@dataclass(frozen=True, slots=True)
class _Setup:
    """The settings for a new node directory. `address` is where peers can reach the node."""

    directory: Directory
    org: str
    genesis: Genesis | None
    address: str
    settings: dict[str, object]
    source: PassphraseOptions
    systems: tuple[str, ...]

    def create_member(self, organization: Organization) -> str:
        """Saves a new organization's wallets, member card and keys in the node directory. Returns
        the text that tells the operator what to do next."""
        directory = self.directory
        if self._is_founder():
            raise InvalidArgument(
                f"the genesis file already has a member named {self.org}",
                why="--role creates a new organization with new keys",
                fix="omit --role to add a node for that member, pass --restore if it has lost its "
                "keys, or choose another --org",
            )
        self._save(organization, self.systems)
        if self.genesis is None:
            return (
                f"Next: send {directory.card_path} to the member who creates the genesis file, "
                "and confirm its fingerprint by phone. Save their file as "
                f"{directory.genesis_path}."
            )
        waiting = f" Meanwhile, start the node: medlock run --dir {directory.path}"
        return (
            f"Next: send {directory.card_path} to a member, who runs medlock consortium "
            "organization admit. Confirm both fingerprints with them by "
            f"phone.{waiting if organization.node else ''}"
        )

    def restore_member(self, organization: Organization, previous_dir: Path | None) -> str:
        """Saves a suspended member's new wallets, restore card and keys in the node directory.
        `previous_dir` is its old node directory, whose keys are needed to read earlier records.
        Returns the text that tells the operator what to do next."""
        assert self.genesis is not None, "a restore has no genesis file"
        previous, systems = None, self.systems
        if previous_dir is not None:
            old = Directory(previous_dir)
            config = old.load_config({}, {}).config
            previous = old.load_wallet(config)
            systems = systems or config.gateway_patient_systems
            if previous.organization != self.org:
                raise InvalidArgument(f"--previous-dir is not a directory of {self.org}")
        restored = for_restore(organization, self.genesis.hash, previous, os.urandom)
        self._save(restored, systems)
        warning = "" if previous else "Without --previous-dir, earlier records stay unreadable. "
        return (
            f"{warning}Next: send {self.directory.card_path} to another member, who runs medlock "
            f"consortium organization restore {self.org} CARD. Confirm the card's fingerprint with "
            "every voter by phone. Start the node after the vote."
        )

    def create_node(self, *, admitted: bool) -> str:
        """Creates the keys and configuration of an existing member's new node, without changing the
        member's wallets. `admitted` says that the member joined after genesis. Returns the text
        that tells the operator what to do next."""
        directory = self.directory
        if directory.is_member_without_node(self.org):
            config = directory.load_config({}, {}).config
            systems = self.systems or config.gateway_patient_systems
            systems = patient_systems(systems, directory.card().member.role)
            passphrase = self.source.for_added_node(directory, config)
            directory.complete()
            signer = ""
        elif admitted or self._is_founder():
            directory.check_empty()
            systems = patient_systems(self.systems, None)
            passphrase = self._create_directory()
            signer = " --as WALLET"
        else:
            raise GenesisMismatch(
                f"the genesis file has no member {self.org}",
                why="the genesis file lists only the founders",
                fix=(
                    "pass --role ROLE if the organization wants to join, or --admitted if it "
                    "is already a member"
                ),
            )
        keys = new_node_keys(self.org, os.urandom)
        save_node_keys(directory.keys_path, keys, passphrase.secret, os.urandom, passphrase.limits)
        self._complete(passphrase, systems)
        return (
            f"Next: start the node with medlock run --dir {directory.path}. Then an administrator "
            "announces it through another member's node: medlock node announce --dir "
            f"{directory.path} --api URL{signer}"
        )

    def document(self) -> dict[str, str]:
        """Returns the output of `medlock init`: the created paths, and the fingerprints of the
        member card and genesis file, which the operator should confirm with other members."""
        directory = self.directory
        document = {"org": self.org, "dir": str(directory.path)}
        if directory.card_path.exists():
            document["card"] = str(directory.card_path)
            document["card_fingerprint"] = card_fingerprint(directory.card())
        if self.genesis is not None:
            document["genesis_fingerprint"] = fingerprint(self.genesis.hash)
        return document

    def _save(self, organization: Organization, systems: tuple[str, ...]) -> None:
        self.directory.check_empty()
        systems = patient_systems(systems, organization.role if organization.node else None)
        passphrase = self._create_directory()
        keys_path = self.directory.keys_path
        save_organization(keys_path, organization, passphrase.secret, os.urandom, passphrase.limits)
        save_card(self.directory.card_path, organization.card((self.address,)))
        self._complete(passphrase, systems)

    def _is_founder(self) -> bool:
        founders = () if self.genesis is None else self.genesis.members
        return any(founder.id == self.org for founder in founders)

    def _create_directory(self) -> Passphrase:
        """Creates the empty directory, and returns the passphrase for its keys."""
        passphrase = self.source.for_new_keys(self.directory)
        self.directory.create()
        passphrase.save()
        return passphrase

    def _complete(self, passphrase: Passphrase, systems: tuple[str, ...]) -> None:
        """Writes node.toml, and the genesis file if there is one. If the member runs a node, also
        saves the node's address and an empty vote record."""
        directory, settings = self.directory, self.settings | passphrase.settings
        if systems:
            settings["gateway.patient_systems"] = systems
        write_atomically(directory.config_path, node_toml(settings).encode(), 0o644)
        if self.genesis is not None:
            save_genesis(directory.genesis_path, self.genesis)
        if directory.has_node():
            directory.save_address(self.address)
            VoteStore(directory.votes_path).create()


def _trusted_genesis(path: Path | None, expected: str | None) -> Genesis | None:
    if path is None:
        if expected is not None:
            raise InvalidArgument("--fingerprint checks the genesis file, so it requires --genesis")
        return None
    genesis = read_genesis(path)
    if expected not in {None, found := fingerprint(genesis.hash)}:
        raise InvalidGenesis(
            f"{path} has the fingerprint {found}",
            why="the fingerprint differs from the one passed to --fingerprint",
            fix="ask a member for the file and its fingerprint again",
        )
    return genesis


def _check_names(org: str, name: str | None) -> None:
    try:
        convert(org, MemberId)
        check_text(name or org, "--name")
    except ValidationError:
        raise InvalidArgument(
            "--org must be 1 to 32 characters of a-z, 0-9 and -, starting with a letter"
        ) from None
    except InvalidMessage as error:
        raise InvalidArgument(f"invalid --name: {error.cause}", origin=error) from None
