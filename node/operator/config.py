"""A node's settings, and how they are loaded and validated.

Precedence: flag, `MEDLOCK_*` variable, node.toml, default. An unknown key is an error.
"""

import difflib
import ipaddress
import re
import shlex
import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Final, get_type_hints
from urllib.parse import urlsplit

from chain.errors import InvalidMessage
from chain.peers import REPLICAS_MAX
from chain.transport import check_address
from ledger.ids import EMERGENCY_TYPES
from node.operator.database_url import DatabaseUrl, database_url
from node.operator.errors import (
    DevelopmentOnlySetting,
    InvalidArgument,
    InvalidSetting,
    NotANodeDirectory,
    OperatorError,
    TlsRequired,
    UnknownSetting,
    UnreadableConfig,
)
from node.operator.hl7_senders import (
    Sender,
    check_senders,
    parse_senders,
    parse_time_zone,
    with_time_zone,
)

CONFIG_BYTES_MAX: Final = 1 << 20
ENVIRONMENT_PREFIX: Final = "MEDLOCK_"
OTHER_VARIABLES: Final = frozenset(
    f"{ENVIRONMENT_PREFIX}{name}"
    for name in ("API", "AS", "DEBUG", "DIR", "NODE", "PASSPHRASE_FILE", "PASSPHRASE_FD", "TESTNET")
)
"""The `MEDLOCK_*` environment variables that are allowed although they are not node settings."""

Check = Callable[[Any], Any]
"""A function that returns a setting's normalized value, or raises `ValueError` with the expected
form."""


def _boolean(value: Any) -> bool:
    if isinstance(value, bool):
        return value
    if value in ("true", "1", "yes", "on"):
        return True
    if value in ("false", "0", "no", "off"):
        return False
    raise ValueError("true or false")


def _integer(lowest: int, highest: int) -> Check:
    def check(value: Any) -> int:
        expected = f"an integer from {lowest} to {highest}"
        if isinstance(value, str):
            try:
                value = int(value)
            except ValueError:
                raise ValueError(expected) from None
        if not isinstance(value, int) or isinstance(value, bool):
            raise ValueError(expected)  # noqa: TRY004 - same error for any bad value
        if not lowest <= value <= highest:
            raise ValueError(expected)
        return value

    return check


def _seconds(lowest: float, highest: float) -> Check:
    def check(value: Any) -> float:
        expected = f"a number of seconds from {lowest:g} to {highest:g}"
        if isinstance(value, bool):
            raise ValueError(expected)  # noqa: TRY004 - same error for any bad value
        try:
            number = float(value)
        except TypeError, ValueError:
            raise ValueError(expected) from None
        if not lowest <= number <= highest:
            raise ValueError(expected)
        return number

    return check


def _choice(*choices: str) -> Check:
    def check(value: Any) -> str:
        if value not in choices:
            raise ValueError(f"one of {', '.join(choices)}")
        return str(value)

    return check


def _path(value: Any) -> Path:
    if not isinstance(value, str | Path) or not str(value):
        raise ValueError("a path")
    return Path(value)


def split_address(text: str) -> tuple[str, int]:
    """Parses "host:port" or "[v6]:port". Raises `ValueError` for anything else."""
    host, colon, port = text.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not (port.isascii() and port.isdigit()) or int(port) > 65_535:
        raise ValueError("HOST:PORT")
    return host, int(port)


def _address(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError("HOST:PORT")  # noqa: TRY004 - same error for any bad value
    split_address(value)
    return value


def is_private_url(text: str) -> bool:
    """Returns whether `text` is a well-formed https:// URL, or an http:// URL on loopback."""
    try:
        url = urlsplit(text)
        host, _ = url.hostname or "", url.port
    except ValueError:
        return False
    is_private = url.scheme == "https" or (url.scheme == "http" and _is_loopback(host))
    return bool(host) and is_private and text.isascii() and text.isprintable()


def public_url(value: Any) -> str:
    """Validates a base URL and removes any trailing slash. Raises `ValueError`."""
    url = urlsplit(value) if isinstance(value, str) and is_private_url(value) else None
    # These characters would turn one URL into a list or a pattern in a Content Security Policy.
    is_one = url is not None and set(value).isdisjoint(" ,;*")
    if url is None or not is_one or any((url.query, url.fragment, url.username, url.password)):
        raise ValueError("https://HOST[:PORT][/PATH] (http:// only for loopback)")
    return str(value).rstrip("/")


def bucket_url(value: Any) -> str:
    """Validates and normalizes the URL of an object store. Raises `ValueError`."""
    pattern = r"https?://[\w.:\[\]-]+/[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](/[\w-][\w.-]*)*/?"
    if not (isinstance(value, str) and re.fullmatch(pattern, value) and is_private_url(value)):
        raise ValueError("https://HOST[:PORT]/BUCKET[/PREFIX] (http:// only for loopback)")
    return value.rstrip("/")


def _issuer(value: Any) -> str:
    """Validates an OIDC issuer URL. Keeps any trailing slash, since tokens must match it
    exactly."""
    public_url(value)
    return str(value)


def _text(value: Any) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError("a non-empty string")
    return value


def _texts(value: Any) -> tuple[str, ...]:
    # Unlike other lists, this one is not split at commas, because LDAP group names contain them.
    return tuple(map(_text, value if isinstance(value, list | tuple) else [value]))


def _command(value: Any) -> tuple[str, ...]:
    expected = 'a program and its arguments, such as ["systemd-creds", "cat", "medlock"]'
    try:
        words = shlex.split(value) if isinstance(value, str) else value
    except ValueError:
        raise ValueError(expected) from None
    is_list = isinstance(words, list | tuple) and all(isinstance(word, str) for word in words)
    if not is_list or not words:
        raise ValueError(expected)
    return tuple(words)


def _proxy_url(value: Any) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"https?://[\w.:\[\]-]+:\d{1,5}/?", value):
        raise ValueError("http://HOST:PORT or https://HOST:PORT, without user or password")
    return value.rstrip("/")


def _networks(value: Any) -> tuple[str, ...]:
    if isinstance(value, str):
        value = [part.strip() for part in value.split(",") if part.strip()]
    try:
        # Convert to `str` first, or ip_network would accept an integer as an address.
        return tuple(str(ipaddress.ip_network(str(network))) for network in value)
    except TypeError, ValueError:
        raise ValueError("IP addresses or networks, such as 10.0.0.0/24") from None


def _origins(value: Any) -> tuple[str, ...]:
    """Normalizes web origins to the form that browsers send, since they are compared exactly."""
    expected = "origins of the form https://HOST[:PORT] (http:// only for loopback)"
    try:
        urls = [urlsplit(public_url(origin).lower()) for origin in _strings(value)]
    except ValueError:
        raise ValueError(expected) from None
    if any(url.path or "*" in url.netloc for url in urls):
        raise ValueError(expected)
    return tuple(
        url.geturl().removesuffix(":443" if url.scheme == "https" else ":80") for url in urls
    )


def _strings(value: Any) -> tuple[str, ...]:
    if isinstance(value, str):
        value = [part.strip() for part in value.split(",") if part.strip()]
    if not isinstance(value, list | tuple) or not all(
        isinstance(element, str) for element in value
    ):
        raise ValueError('a list such as ["urn:oid:1.2.36.146"]')
    return tuple(value)


def _codes(value: Any) -> tuple[str, ...]:
    codes = _strings(value)
    if not all(re.fullmatch(r"[^|\s]+\|[^|]+", code) for code in codes):
        raise ValueError('a list of codes with their systems, such as ["urn:example|code"]')
    return codes


def _principal_ids(value: Any) -> tuple[str, ...]:
    ids = _strings(value)
    if not all(re.fullmatch("[0-9a-f]{32}", listed_id) for listed_id in ids):
        raise ValueError("a list of principal IDs, each with 32 hex digits")
    return ids


def _block_hash(value: Any) -> str:
    if not isinstance(value, str) or not re.fullmatch("[0-9a-fA-F]{64}", value):
        raise ValueError("a block hash of 64 hex digits, as medlock inspect shows it")
    return value.lower()


def _webhook(value: Any) -> str:
    expected = "an https URL without user or password; http only for 127.0.0.1 or [::1]"
    try:
        parts = urlsplit(value if isinstance(value, str) else "")
        is_plain = parts.hostname and parts.port != 0 and "@" not in parts.netloc
    except ValueError:
        raise ValueError(expected) from None
    is_local = parts.scheme == "http" and parts.hostname in {"127.0.0.1", "::1"}
    if not is_plain or not (parts.scheme == "https" or is_local):
        raise ValueError(expected)
    return parts.geturl()


def _hosts(value: Any) -> tuple[str, ...]:
    if isinstance(value, str):
        value = [part.strip() for part in value.split(",") if part.strip()]
    expected = 'a list of host names or addresses, such as ["erp.example.org"]'
    if not isinstance(value, list | tuple):
        raise ValueError(expected)  # noqa: TRY004 - same error for any bad value
    for host in value:
        # Entries must equal a parsed URL's hostname, which is what they are compared with.
        if not isinstance(host, str) or urlsplit(f"//{host}").hostname != host.strip("[]"):
            raise ValueError(expected)
    return tuple(host.strip("[]") for host in value)


def _addresses(value: Any) -> dict[str, str]:
    if isinstance(value, str):
        value = dict(part.partition("=")[::2] for part in value.split(",") if part)
    if not isinstance(value, Mapping):
        raise ValueError("MEMBER = HOST:PORT pairs")  # noqa: TRY004 - same error for any bad value
    for address in value.values():
        try:
            check_address(str(address), "p2p.peers")
        except InvalidMessage as error:
            raise ValueError(error.cause) from None
    return {str(member): str(address) for member, address in value.items()}


@dataclass(frozen=True, slots=True)
class Setting:
    """A setting's key in node.toml, its validator and its description.

    A `development` setting is accepted only on a development node. A setting that `reloads` can
    change while the node is running (see `node.process.reload`); the others need a restart.
    """

    toml: str
    check: Check
    description: str
    development: bool = False
    reloads: bool = False


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """All settings of a node. The suffix of a name gives its unit."""

    development: Annotated[
        bool, Setting("development", _boolean, "marks a disposable node; allows test settings")
    ] = False
    clock_offset_ms: Annotated[
        int,
        Setting(
            "clock_offset_ms",
            _integer(-86_400_000, 3_650 * 86_400_000),
            "offset added to the system clock",
            True,
        ),
    ] = 0
    switch_after: Annotated[
        str | None,
        Setting(
            "switch_after", _block_hash, "hash of the last block of a chain that 0.1.0rc1 has run"
        ),
    ] = None
    workers: Annotated[
        int, Setting("workers", _integer(1, 64), "threads for cryptography and disk I/O")
    ] = 2
    time_zone: Annotated[
        str | None,
        Setting("time_zone", parse_time_zone, "zone for FHIR dates and HL7 v2 times without one"),
    ] = None
    api_listen: Annotated[str, Setting("api.listen", _address, "address of the HTTP API")] = (
        "127.0.0.1:7070"
    )
    api_tls_certificate: Annotated[
        Path | None,
        Setting(
            "api.tls_certificate",
            _path,
            "PEM certificate of the API; required unless it listens on loopback",
            reloads=True,
        ),
    ] = None
    api_tls_key: Annotated[
        Path | None, Setting("api.tls_key", _path, "PEM private key, mode 0600", reloads=True)
    ] = None
    api_without_tls: Annotated[
        bool,
        Setting(
            "api.without_tls",
            _boolean,
            "lets the API and MLLP listen beyond loopback without TLS, as in a container",
            development=True,
        ),
    ] = False
    api_public_url: Annotated[
        str | None,
        Setting(
            "api.public_url",
            public_url,
            "URL that clients use, if the API is behind a proxy or has another name",
        ),
    ] = None
    api_trusted_proxies: Annotated[
        tuple[str, ...],
        Setting(
            "api.trusted_proxies",
            _networks,
            "reverse proxies whose forwarded client addresses are trusted",
        ),
    ] = ()
    api_cors_origins: Annotated[
        tuple[str, ...],
        Setting("api.cors_origins", _origins, "browser origins allowed to call the API"),
    ] = ()
    api_web_app_url: Annotated[
        str | None,
        Setting("api.web_app_url", public_url, "the consortium's web app, which invitations open"),
    ] = None
    metrics_listen: Annotated[
        str | None, Setting("metrics.listen", _address, "address at which Prometheus can scrape")
    ] = None
    metrics_token_file: Annotated[
        Path | None,
        Setting("metrics.token_file", _path, "file with the scraper's bearer token, mode 0600"),
    ] = None
    p2p_listen: Annotated[
        str, Setting("p2p.listen", _address, "address for peer connections (mutual TLS)")
    ] = "0.0.0.0:7071"
    p2p_latency_ms: Annotated[
        int,
        Setting("p2p.latency_ms", _integer(0, 60_000), "delay added to every outgoing frame", True),
    ] = 0
    dial_cap_s: Annotated[
        float, Setting("p2p.dial_cap_s", _seconds(0.05, 3_600), "maximum delay between reconnects")
    ] = 30.0
    peers: Annotated[
        dict[str, str],
        Setting(
            "p2p.peers",
            _addresses,
            "MEMBER = HOST:PORT overrides for the peer addresses in the ledger",
            reloads=True,
        ),
    ] = field(default_factory=dict)
    replica_number: Annotated[
        int,
        Setting(
            "replica.number",
            _integer(0, REPLICAS_MAX),
            "0 for a member's own node; medlock replica install sets it for the others",
        ),
    ] = 0
    mempool_bytes_max: Annotated[
        int,
        Setting(
            "mempool.bytes_max", _integer(1 << 20, 1 << 34), "size limit of pending transactions"
        ),
    ] = 64 << 20
    mempool_transactions_max: Annotated[
        int,
        Setting(
            "mempool.transactions_max",
            _integer(1, 10_000_000),
            "maximum number of pending transactions",
        ),
    ] = 50_000
    keep: Annotated[
        str,
        Setting(
            "storage.keep",
            _choice("all", "own"),
            "all, or own to fetch other members' records of patients on demand (observers only)",
        ),
    ] = "all"
    leveldb_compression: Annotated[
        str,
        Setting(
            "storage.leveldb_compression", _choice("snappy", "none"), "LevelDB table compression"
        ),
    ] = "none"
    leveldb_cache_bytes: Annotated[
        int,
        Setting(
            "storage.leveldb_cache_bytes", _integer(1 << 20, 1 << 34), "LevelDB block cache size"
        ),
    ] = 32 << 20
    storage_reserve_bytes: Annotated[
        int,
        Setting(
            "storage.reserve_bytes",
            _integer(0, 1 << 40),
            "size of DIR/reserve, which you can delete if the disk fills; 0 disables disk checks",
        ),
    ] = 1 << 30
    storage_objects: Annotated[
        str | None,
        Setting("storage.objects", bucket_url, "S3 bucket and prefix for large attachments"),
    ] = None
    storage_objects_credentials_file: Annotated[
        Path | None,
        Setting(
            "storage.objects_credentials_file", _path, "file with ACCESS_KEY:SECRET_KEY, mode 0600"
        ),
    ] = None
    storage_quota_bytes: Annotated[
        int,
        Setting(
            "storage.quota_bytes",
            _integer(0, 1 << 40),
            "simulates a disk of this size that contains only this directory",
            development=True,
        ),
    ] = 0
    gateway_enabled: Annotated[
        bool,
        Setting(
            "gateway.enabled", _boolean, "runs the gateway if keys/ contains the service wallet"
        ),
    ] = True
    gateway_database: Annotated[
        DatabaseUrl | None,
        Setting(
            "gateway.database", database_url, "PostgreSQL URL (default: SQLite in DIR/gateway)"
        ),
    ] = None
    gateway_patient_wallets: Annotated[
        Path | None,
        Setting(
            "gateway.patient_wallets",
            _path,
            "folder in which demo wallets for new patients are created",
            development=True,
        ),
    ] = None
    gateway_emergency_types: Annotated[
        tuple[str, ...],
        Setting("gateway.emergency_types", _strings, "FHIR types that enter the emergency summary"),
    ] = EMERGENCY_TYPES
    gateway_sensitive_drugs: Annotated[
        tuple[str, ...],
        Setting("gateway.sensitive_drugs", _codes, "drug codes kept out of the emergency summary"),
    ] = ()
    gateway_restricted_labels: Annotated[
        tuple[str, ...],
        Setting("gateway.restricted_labels", _codes, "more security labels that restrict a record"),
    ] = ()
    gateway_patient_systems: Annotated[
        tuple[str, ...],
        Setting(
            "gateway.patient_systems",
            _strings,
            "identifier systems of the record numbers by which patients are matched",
        ),
    ] = ()
    gateway_identity_feeds: Annotated[
        tuple[str, ...],
        Setting(
            "gateway.identity_feeds",
            _principal_ids,
            "IDs of the services that may merge patients without keys at once",
        ),
    ] = ()
    gateway_patient_webhook: Annotated[
        str | None,
        Setting(
            "gateway.patient_webhook",
            _webhook,
            "URL that is notified when a patient's record has new activity",
        ),
    ] = None
    gateway_epcis_policy: Annotated[
        str,
        Setting(
            "gateway.epcis_policy",
            _choice("binding", "recording"),
            "whether captured EPCIS events change custody (binding) or are only recorded",
        ),
    ] = "binding"
    gateway_epcis_visibility: Annotated[
        str,
        Setting(
            "gateway.epcis_visibility",
            _choice("consortium", "parties"),
            "who can decrypt captured EPCIS events, unless the client chooses",
        ),
    ] = "consortium"
    gateway_epcis_grace_s: Annotated[
        int,
        Setting(
            "gateway.epcis_grace_s",
            _integer(0, 7 * 86_400),
            "seconds that an EPCIS event may wait for an earlier one before it is rejected",
        ),
    ] = 86_400
    gateway_recall_check_s: Annotated[
        int,
        Setting(
            "gateway.recall_check_s",
            _integer(1, 86_400),
            "seconds between checks that tell other members if a recall concerns your records",
        ),
    ] = 600
    gateway_epcis_hosts: Annotated[
        tuple[str, ...],
        Setting("gateway.epcis_hosts", _hosts, "the hosts to which subscriptions may send events"),
    ] = ()
    gateway_subscription_hosts: Annotated[
        tuple[str, ...],
        Setting("gateway.subscription_hosts", _hosts, "the hosts that FHIR Subscriptions notify"),
    ] = ()
    gateway_parties_file: Annotated[
        Path | None,
        Setting(
            "gateway.parties_file", _path, "JSON file of names and addresses for shipment files"
        ),
    ] = None
    gateway_dscsa_statement: Annotated[
        bool,
        Setting(
            "gateway.dscsa_statement",
            _boolean,
            "whether shipment files affirm the DSCSA transaction statement",
        ),
    ] = False
    hl7v2_listen: Annotated[
        str | None, Setting("hl7v2.listen", _address, "address for HL7 v2 messages over MLLP")
    ] = None
    hl7v2_senders: Annotated[
        dict[str, Sender],
        Setting("hl7v2.senders", parse_senders, "a table for each system that sends HL7 v2"),
    ] = field(default_factory=dict)
    oidc_issuer: Annotated[
        str | None, Setting("oidc.issuer", _issuer, "OpenID Connect provider for staff")
    ] = None
    oidc_client_id: Annotated[
        str | None, Setting("oidc.client_id", _text, "the gateway's OIDC client ID")
    ] = None
    oidc_client_secret_file: Annotated[
        Path | None,
        Setting("oidc.client_secret_file", _path, "file with the client secret, mode 0600"),
    ] = None
    oidc_scopes: Annotated[
        tuple[str, ...],
        Setting("oidc.scopes", _texts, "OIDC scopes to request in addition to openid"),
    ] = ("profile",)
    oidc_acr_values: Annotated[
        tuple[str, ...],
        Setting("oidc.acr_values", _texts, "OIDC authentication classes, one of which is required"),
    ] = ()
    oidc_subject_claim: Annotated[
        str,
        Setting(
            "oidc.subject_claim",
            _choice("sub", "oid"),
            "OIDC claim that identifies a person; use oid for Entra ID",
        ),
    ] = "sub"
    oidc_name_claim: Annotated[
        str, Setting("oidc.name_claim", _text, "OIDC claim with the staff name shown to patients")
    ] = "name"
    oidc_roles_claim: Annotated[
        str, Setting("oidc.roles_claim", _text, "OIDC claim with the user's roles or groups")
    ] = "roles"
    oidc_clinician_roles: Annotated[
        tuple[str, ...],
        Setting("oidc.clinician_roles", _texts, "OIDC roles whose users sign in as clinicians"),
    ] = ()
    oidc_auditor_roles: Annotated[
        tuple[str, ...],
        Setting("oidc.auditor_roles", _texts, "OIDC roles whose users sign in as auditors"),
    ] = ()
    oidc_administrator_roles: Annotated[
        tuple[str, ...],
        Setting("oidc.administrator_roles", _texts, "roles that map to administrators"),
    ] = ()
    keys_passphrase_file: Annotated[
        Path | None, Setting("keys.passphrase_file", _path, "file with the passphrase for keys/")
    ] = None
    keys_passphrase_command: Annotated[
        tuple[str, ...],
        Setting(
            "keys.passphrase_command", _command, "command that prints the passphrase for keys/"
        ),
    ] = ()
    outgoing_proxy: Annotated[
        str | None,
        Setting("outgoing.proxy", _proxy_url, "HTTP proxy for sign-in, object stores and webhooks"),
    ] = None
    outgoing_proxy_exceptions: Annotated[
        tuple[str, ...],
        Setting("outgoing.proxy_exceptions", _strings, "hosts and domains to reach without it"),
    ] = ()
    outgoing_proxy_credentials_file: Annotated[
        Path | None,
        Setting("outgoing.proxy_credentials_file", _path, "file with USER:PASSWORD, mode 0600"),
    ] = None
    log_level: Annotated[
        str,
        Setting(
            "log.level",
            _choice("debug", "info", "warning", "error"),
            "lowest level that is logged",
            reloads=True,
        ),
    ] = "info"
    log_format: Annotated[
        str, Setting("log.format", _choice("json", "text"), "format of log lines", reloads=True)
    ] = "json"
    log_target: Annotated[
        str,
        Setting(
            "log.target",
            _choice("stderr", "file"),
            "log destination; file means DIR/log/node.log, rotated",
            reloads=True,
        ),
    ] = "stderr"


def variable(name: str) -> str:
    """Returns the environment variable that overrides the setting `name`."""
    return f"{ENVIRONMENT_PREFIX}{name.upper()}"


SETTINGS: Final[dict[str, Setting]] = {
    name: hint.__metadata__[0]
    for name, hint in get_type_hints(NodeConfig, include_extras=True).items()
}
_BY_TOML: Final = {setting.toml: name for name, setting in SETTINGS.items()}
_TABLES: Final = frozenset(
    setting.toml.partition(".")[0] for setting in SETTINGS.values() if "." in setting.toml
)


@dataclass(frozen=True, slots=True)
class Loaded:
    """A loaded node configuration. `origins` says, for each setting, where its value came from,
    such as a flag or node.toml."""

    config: NodeConfig
    origins: Mapping[str, str]


def load(directory: Path, flags: Mapping[str, object], environ: Mapping[str, str]) -> Loaded:
    """Loads the configuration of the node in `directory`. Raises `OperatorError`.

    `flags` maps setting names to their command-line values, or to None if not given. Relative paths
    in node.toml are resolved against `directory`.
    """
    path = directory / "node.toml"
    if not path.is_file():
        raise NotANodeDirectory(f"{directory} is not a node directory: node.toml is missing")
    return load_file(path, flags, environ)


def load_file(path: Path, flags: Mapping[str, object], environ: Mapping[str, str]) -> Loaded:
    """Loads a node's settings from a TOML file, the environment and command-line `flags`."""
    values: dict[str, Any] = {}
    origins = dict.fromkeys(SETTINGS, "default")
    for toml, value in read_settings(path).items():
        name = _BY_TOML.get(toml)
        if name is None:
            raise _unknown(toml, list(_BY_TOML), f"in {path}")
        values[name] = _checked(name, value, f"{toml} in {path}")
        if isinstance(values[name], Path):
            values[name] = path.parent / values[name]
        origins[name] = f"{path.name}: {toml}"
    for name, text in _variables(environ).items():
        values[name] = _checked(name, text, variable(name))
        origins[name] = variable(name)
    for name, given in flags.items():
        if given is not None:
            flag = "--" + name.replace("_", "-")
            values[name] = _checked(name, given, flag)
            origins[name] = f"flag {flag}"
    senders = values.get("hl7v2_senders", {})
    values["hl7v2_senders"] = with_time_zone(senders, values.get("time_zone"))
    config = NodeConfig(**values)
    _check_together(config, origins)
    return Loaded(config, origins)


def read_settings(path: Path) -> dict[str, Any]:
    """Returns the unchecked settings in a TOML file, by dotted names such as "api.listen"."""
    return _flatten(_parse(path))


def check_is_no_replica(config: NodeConfig, task: str) -> None:
    """Raises `InvalidArgument` if `config` is that of a replica, which cannot do `task`."""
    if config.replica_number:
        raise InvalidArgument(
            f"this is replica {config.replica_number}, which cannot {task}",
            why="only the member's own node has all of its keys, and it passes them on",
            fix="run the command with the directory of the member's own node",
        )


def _parse(path: Path) -> dict[str, Any]:
    try:
        raw = path.read_bytes()
    except OSError as error:
        raise UnreadableConfig(f"cannot read {path}: {error.strerror}") from None
    if len(raw) > CONFIG_BYTES_MAX:
        raise UnreadableConfig(f"{path} is larger than {CONFIG_BYTES_MAX} bytes")
    try:
        return tomllib.loads(raw.decode("utf-8-sig"))
    except tomllib.TOMLDecodeError as error:
        raise UnreadableConfig(f"{path} is not valid TOML: {error}") from None
    except UnicodeDecodeError:
        raise UnreadableConfig(f"{path} is not valid UTF-8") from None


def _flatten(document: Mapping[str, Any]) -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for name, value in document.items():
        if isinstance(value, dict) and name in _TABLES:
            flat |= {f"{name}.{inner}": setting for inner, setting in value.items()}
        else:
            flat[name] = value
    return flat


def _variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the settings found in the environment, by attribute name."""
    known = {variable(name): name for name in SETTINGS}
    found: dict[str, str] = {}
    for given, text in environ.items():
        if not given.startswith(ENVIRONMENT_PREFIX) or given in OTHER_VARIABLES:
            continue
        if given not in known:
            raise _unknown(given, sorted(known.keys() | OTHER_VARIABLES), "in the environment")
        found[known[given]] = text
    return found


def _unknown(given: str, known: list[str], where: str) -> OperatorError:
    # An abbreviation, such as tls_cert, is closer to its whole word than to a short neighbor.
    completions = [name for name in known if name.startswith(given)]
    close = difflib.get_close_matches(given, completions or known, n=1, cutoff=0.5)
    fix = f"did you mean {close[0]}?" if close else None
    return UnknownSetting(f"unknown configuration key {given!r} {where}", fix=fix)


def _checked(name: str, value: object, where: str) -> Any:
    try:
        return SETTINGS[name].check(value)
    except ValueError as expected:
        raise InvalidSetting(f"invalid {where}: expected {expected}") from None


def _check_together(config: NodeConfig, origins: Mapping[str, str]) -> None:
    if not config.development:
        for name, setting in SETTINGS.items():
            if setting.development and getattr(config, name):
                raise DevelopmentOnlySetting(
                    f"{setting.toml} is set ({origins[name]}), but development is false"
                )
    if config.keys_passphrase_file and config.keys_passphrase_command:
        raise InvalidSetting(
            "keys.passphrase_file and keys.passphrase_command are both set",
            fix="remove one of them",
        )
    if (config.oidc_issuer is None) != (config.oidc_client_id is None):
        raise InvalidSetting("oidc.issuer and oidc.client_id must be set together")
    _check_objects(config)
    if (config.api_tls_certificate is None) != (config.api_tls_key is None):
        raise InvalidSetting("api.tls_certificate and api.tls_key must be set together")
    is_exposed = not _is_loopback(split_address(config.api_listen)[0])
    if is_exposed and config.api_tls_certificate is None and not config.api_without_tls:
        raise TlsRequired(f"api.listen is {config.api_listen}, but TLS is not configured")
    metrics, is_protected = config.metrics_listen, config.api_tls_key and config.metrics_token_file
    if metrics is not None and not is_protected and not _is_loopback(split_address(metrics)[0]):
        raise TlsRequired(
            f"metrics.listen is {metrics}, but TLS and a token are not both configured",
            why="anyone on the network could read the node's metrics",
            fix="use 127.0.0.1, or set metrics.token_file, api.tls_certificate and api.tls_key",
        )
    _check_hl7v2(config)


def _check_objects(config: NodeConfig) -> None:
    if (config.storage_objects is None) != (config.storage_objects_credentials_file is None):
        raise InvalidSetting(
            "storage.objects and storage.objects_credentials_file must be set together"
        )
    if config.replica_number and config.storage_objects is not None:
        raise InvalidSetting(
            "storage.objects is set, but this node is a replica",
            why="the ledger knows one object store for each member",
            fix='remove the setting; storage.keep = "own" keeps a replica small',
        )


def _check_hl7v2(config: NodeConfig) -> None:
    tls = any(sender.certificate for sender in config.hl7v2_senders.values())
    check_senders(config.hl7v2_senders, config.gateway_patient_systems, tls=tls)
    listen = config.hl7v2_listen
    if listen is None or (config.api_without_tls and not tls):
        return
    if not (config.api_tls_key if tls else _is_loopback(split_address(listen)[0])):
        raise TlsRequired(
            f"hl7v2.listen is {listen}, but TLS is not fully configured",
            why="anyone on the network could read messages and write to patients' records",
            fix="set api.tls_certificate, api.tls_key and a certificate for each sender",
        )


def _is_loopback(host: str) -> bool:
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
