"""A node's configuration: the settings, where each value comes from, and what is refused.

Precedence: flag, `MEDLOCK_*`, node.toml, default. An unknown key is an error. Must not know what
the settings do.
"""

import difflib
import ipaddress
import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Final, get_type_hints
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from chain.errors import InvalidMessage
from chain.transport import check_address
from node.operator.database_url import DatabaseUrl, database_url
from node.operator.errors import (
    DevelopmentOnlySetting,
    InvalidSetting,
    NotANodeDirectory,
    OperatorError,
    TlsRequired,
    UnknownSetting,
    UnreadableConfig,
)

CONFIG_BYTES_MAX: Final = 1 << 20
ENVIRONMENT_PREFIX: Final = "MEDLOCK_"
OTHER_VARIABLES: Final = frozenset(
    f"{ENVIRONMENT_PREFIX}{name}"
    for name in ("API", "AS", "DEBUG", "DIR", "NODE", "PASSPHRASE_FILE", "PASSPHRASE_FD", "TESTNET")
)
"""Environment variables that commands read but that are not part of a node's configuration."""

Check = Callable[[Any], Any]
"""Returns the value in its final form; raises `ValueError` with the expected form."""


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
        expected = f"a whole number from {lowest} to {highest}"
        if isinstance(value, str):
            try:
                value = int(value)
            except ValueError:
                raise ValueError(expected) from None
        if not isinstance(value, int) or isinstance(value, bool):
            raise ValueError(expected)  # noqa: TRY004 - one refusal for type and range
        if not lowest <= value <= highest:
            raise ValueError(expected)
        return value

    return check


def _seconds(lowest: float, highest: float) -> Check:
    def check(value: Any) -> float:
        expected = f"a number of seconds from {lowest:g} to {highest:g}"
        if isinstance(value, bool):
            raise ValueError(expected)  # noqa: TRY004 - one refusal for type and range
        try:
            number = float(value)
        except (TypeError, ValueError):
            raise ValueError(expected) from None
        if not lowest <= number <= highest:
            raise ValueError(expected)
        return number

    return check


def _choice(*words: str) -> Check:
    def check(value: Any) -> str:
        if value not in words:
            raise ValueError(f"one of {', '.join(words)}")
        return str(value)

    return check


def _path(value: Any) -> Path:
    if not isinstance(value, str | Path) or not str(value):
        raise ValueError("a path")
    return Path(value)


def split_address(text: str) -> tuple[str, int]:
    """Host and port of "host:port" or "[v6]:port"; `ValueError` for anything else."""
    host, colon, port = text.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not (port.isascii() and port.isdigit()) or int(port) > 65_535:
        raise ValueError("HOST:PORT")
    return host, int(port)


def _address(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError("HOST:PORT")  # noqa: TRY004 - one refusal for type and form
    split_address(value)
    return value


def is_private_url(text: str) -> bool:
    """True for a well-formed https:// address, and for http:// on this machine."""
    try:
        url = urlsplit(text)
        host, _ = url.hostname or "", url.port
    except ValueError:
        return False
    is_private = url.scheme == "https" or (url.scheme == "http" and _is_loopback(host))
    return bool(host) and is_private and text.isascii() and text.isprintable()


def _public_url(value: Any) -> str:
    url = urlsplit(value) if isinstance(value, str) and is_private_url(value) else None
    if url is None or any((url.query, url.fragment, url.username, url.password)):
        raise ValueError("https://HOST[:PORT][/PATH], or http:// for this machine only,")
    return str(value).rstrip("/")


def _issuer(value: Any) -> str:
    """Kept as it is written: tokens name their issuer exactly, with or without a final slash."""
    _public_url(value)
    return str(value)


def _word(value: Any) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError("a text that is not empty")
    return value


def _words(value: Any) -> tuple[str, ...]:
    # No commas as separators, unlike elsewhere: names of groups in a directory contain them.
    return tuple(map(_word, value if isinstance(value, list | tuple) else [value]))


def _time_zone(value: Any) -> str:
    try:
        return ZoneInfo(_word(value)).key
    except (ZoneInfoNotFoundError, ValueError, OSError, TypeError):
        raise ValueError("the name of a time zone, such as America/Los_Angeles,") from None


def _networks(value: Any) -> tuple[str, ...]:
    if isinstance(value, str):
        value = [part.strip() for part in value.split(",") if part.strip()]
    try:
        # `str` first: a number is an address to ip_network, and not to an operator.
        return tuple(str(ipaddress.ip_network(str(each))) for each in value)
    except (TypeError, ValueError):
        raise ValueError("addresses, or networks such as 10.0.0.0/24,") from None


def _origins(value: Any) -> tuple[str, ...]:
    """Spelled as a browser sends them, or they would never match."""
    expected = "origins as https://HOST[:PORT], or http:// for this machine only,"
    try:
        urls = [urlsplit(_public_url(each).lower()) for each in _systems(value)]
    except ValueError:
        raise ValueError(expected) from None
    if any(each.path or "*" in each.netloc for each in urls):
        raise ValueError(expected)
    return tuple(
        each.geturl().removesuffix(":443" if each.scheme == "https" else ":80") for each in urls
    )


def _systems(value: Any) -> tuple[str, ...]:
    if isinstance(value, str):
        value = [part.strip() for part in value.split(",") if part.strip()]
    if not isinstance(value, list | tuple) or not all(isinstance(each, str) for each in value):
        raise ValueError('a list such as ["urn:oid:1.2.36.146"]')
    return tuple(value)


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
    expected = 'a list of names or addresses such as ["erp.example.org"]'
    if not isinstance(value, list | tuple):
        raise ValueError(expected)  # noqa: TRY004 - one refusal for type and form
    for each in value:
        # Exactly what a URL's host is compared with.
        if not isinstance(each, str) or urlsplit(f"//{each}").hostname != each.strip("[]"):
            raise ValueError(expected)
    return tuple(each.strip("[]") for each in value)


def _addresses(value: Any) -> dict[str, str]:
    if isinstance(value, str):
        value = dict(part.partition("=")[::2] for part in value.split(",") if part)
    if not isinstance(value, Mapping):
        raise ValueError("MEMBER = HOST:PORT pairs")  # noqa: TRY004 - one refusal for type and form
    for address in value.values():
        try:
            check_address(str(address), "p2p.peers")
        except InvalidMessage as refusal:
            raise ValueError(refusal.cause) from None
    return {str(member): str(address) for member, address in value.items()}


@dataclass(frozen=True, slots=True)
class Setting:
    """How a value is configured: its key in node.toml, its valid values, its meaning.

    A `development` setting is refused unless the node is a development node. One that `reloads`
    changes while the node runs (`node.reload`); every other takes effect when the node starts.
    """

    toml: str
    check: Check
    says: str
    development: bool = False
    reloads: bool = False


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """All settings of a node. Sizes in bytes, durations as their names say."""

    development: Annotated[
        bool, Setting("development", _boolean, "a throw-away node: allows the switches below")
    ] = False
    clock_offset_ms: Annotated[
        int,
        Setting(
            "clock_offset_ms", _integer(-86_400_000, 86_400_000), "added to the wall clock", True
        ),
    ] = 0
    workers: Annotated[int, Setting("workers", _integer(1, 64), "threads for crypto and disk")] = 2
    time_zone: Annotated[
        str | None,
        Setting("time_zone", _time_zone, "of FHIR dates that name none; the system's if not set"),
    ] = None
    api_listen: Annotated[str, Setting("api.listen", _address, "where the HTTP API listens")] = (
        "127.0.0.1:7070"
    )
    api_tls_certificate: Annotated[
        Path | None,
        Setting("api.tls_certificate", _path, "PEM; needed off loopback", reloads=True),
    ] = None
    api_tls_key: Annotated[
        Path | None, Setting("api.tls_key", _path, "PEM, mode 0600", reloads=True)
    ] = None
    api_public_url: Annotated[
        str | None,
        Setting(
            "api.public_url",
            _public_url,
            "where callers reach the API, through a proxy or under another name",
        ),
    ] = None
    api_trusted_proxies: Annotated[
        tuple[str, ...],
        Setting(
            "api.trusted_proxies",
            _networks,
            "addresses and networks that are believed whose requests they forward",
        ),
    ] = ()
    api_cors_origins: Annotated[
        tuple[str, ...],
        Setting("api.cors_origins", _origins, "origins of browser apps that may use FHIR"),
    ] = ()
    p2p_listen: Annotated[
        str, Setting("p2p.listen", _address, "where peers connect to, over mutual TLS")
    ] = "0.0.0.0:7071"
    p2p_latency_ms: Annotated[
        int,
        Setting("p2p.latency_ms", _integer(0, 60_000), "holds back every frame that is sent", True),
    ] = 0
    dial_cap_s: Annotated[
        float,
        Setting("p2p.dial_cap_s", _seconds(0.05, 3_600), "longest pause between dials of a peer"),
    ] = 30.0
    peers: Annotated[
        dict[str, str],
        Setting(
            "p2p.peers",
            _addresses,
            "MEMBER = HOST:PORT, instead of the ledger's address",
            reloads=True,
        ),
    ] = field(default_factory=dict)
    mempool_bytes_max: Annotated[
        int,
        Setting("mempool.bytes_max", _integer(1 << 20, 1 << 34), "bytes that wait for a block"),
    ] = 64 << 20
    mempool_transactions_max: Annotated[
        int,
        Setting(
            "mempool.transactions_max",
            _integer(1, 10_000_000),
            "transactions that wait for a block",
        ),
    ] = 50_000
    leveldb_compression: Annotated[
        str,
        Setting("storage.leveldb_compression", _choice("snappy", "none"), "of LevelDB's tables"),
    ] = "none"
    leveldb_cache_bytes: Annotated[
        int,
        Setting("storage.leveldb_cache_bytes", _integer(1 << 20, 1 << 34), "LevelDB's block cache"),
    ] = 32 << 20
    storage_reserve_bytes: Annotated[
        int,
        Setting(
            "storage.reserve_bytes",
            _integer(0, 1 << 40),
            "DIR/reserve, to be deleted when the disk is full; 0: the disk is not watched",
        ),
    ] = 1 << 30
    storage_quota_bytes: Annotated[
        int,
        Setting(
            "storage.quota_bytes",
            _integer(0, 1 << 40),
            "takes the disk to be as large, with nothing on it but this directory",
            development=True,
        ),
    ] = 0
    gateway_enabled: Annotated[
        bool,
        Setting(
            "gateway.enabled", _boolean, "acts with the organization's keys, where keys/ holds them"
        ),
    ] = True
    gateway_database: Annotated[
        DatabaseUrl | None,
        Setting("gateway.database", database_url, "PostgreSQL, instead of SQLite in DIR/gateway"),
    ] = None
    gateway_patient_wallets: Annotated[
        Path | None,
        Setting(
            "gateway.patient_wallets",
            _path,
            "makes demo wallets for new patients in this folder",
            development=True,
        ),
    ] = None
    gateway_patient_systems: Annotated[
        tuple[str, ...],
        Setting(
            "gateway.patient_systems",
            _systems,
            "who issues the numbers by which the hospital recognises its patients",
        ),
    ] = ()
    gateway_patient_webhook: Annotated[
        str | None,
        Setting(
            "gateway.patient_webhook",
            _webhook,
            "where to report that something concerns the record of one of the hospital's patients",
        ),
    ] = None
    gateway_epcis_policy: Annotated[
        str,
        Setting(
            "gateway.epcis_policy",
            _choice("binding", "recording"),
            "whether events that are captured move custody, or only say something",
        ),
    ] = "binding"
    gateway_epcis_visibility: Annotated[
        str,
        Setting(
            "gateway.epcis_visibility",
            _choice("consortium", "parties"),
            "who can open events that are captured, where a client does not say",
        ),
    ] = "consortium"
    gateway_epcis_hosts: Annotated[
        tuple[str, ...],
        Setting(
            "gateway.epcis_hosts",
            _hosts,
            "the hosts to which subscriptions may send events",
        ),
    ] = ()
    oidc_issuer: Annotated[
        str | None, Setting("oidc.issuer", _issuer, "the OpenID Connect provider of the staff")
    ] = None
    oidc_client_id: Annotated[
        str | None, Setting("oidc.client_id", _word, "the gateway's id at the provider")
    ] = None
    oidc_client_secret_file: Annotated[
        Path | None, Setting("oidc.client_secret_file", _path, "its secret there, mode 0600")
    ] = None
    oidc_scopes: Annotated[
        tuple[str, ...], Setting("oidc.scopes", _words, "asked for beside openid")
    ] = ("profile",)
    oidc_name_claim: Annotated[
        str, Setting("oidc.name_claim", _word, "has the name that patients see")
    ] = "name"
    oidc_roles_claim: Annotated[
        str, Setting("oidc.roles_claim", _word, "has a person's roles or groups")
    ] = "roles"
    oidc_clinician_roles: Annotated[
        tuple[str, ...], Setting("oidc.clinician_roles", _words, "roles of clinicians")
    ] = ()
    oidc_auditor_roles: Annotated[
        tuple[str, ...], Setting("oidc.auditor_roles", _words, "roles of auditors")
    ] = ()
    oidc_administrator_roles: Annotated[
        tuple[str, ...], Setting("oidc.administrator_roles", _words, "roles of administrators")
    ] = ()
    keys_passphrase_file: Annotated[
        Path | None,
        Setting("keys.passphrase_file", _path, "opens keys/, so that the node restarts unattended"),
    ] = None
    log_level: Annotated[
        str,
        Setting(
            "log.level",
            _choice("debug", "info", "warning", "error"),
            "the least level written",
            reloads=True,
        ),
    ] = "info"
    log_format: Annotated[
        str, Setting("log.format", _choice("json", "text"), "one line an event", reloads=True)
    ] = "json"
    log_target: Annotated[
        str,
        Setting(
            "log.target",
            _choice("stderr", "file"),
            "file is DIR/log/node.log, rotated",
            reloads=True,
        ),
    ] = "stderr"


def variable(name: str) -> str:
    """The environment variable of the attribute `name`."""
    return f"{ENVIRONMENT_PREFIX}{name.upper()}"


SETTINGS: Final[dict[str, Setting]] = {
    name: hint.__metadata__[0]
    for name, hint in get_type_hints(NodeConfig, include_extras=True).items()
}
"""Every setting, by its attribute in `NodeConfig`."""
_BY_TOML: Final = {setting.toml: name for name, setting in SETTINGS.items()}
_TABLES: Final = frozenset(
    setting.toml.partition(".")[0] for setting in SETTINGS.values() if "." in setting.toml
)


@dataclass(frozen=True, slots=True)
class Loaded:
    """`origins` says for every attribute where its value comes from."""

    config: NodeConfig
    origins: Mapping[str, str]


def load(directory: Path, flags: Mapping[str, object], environ: Mapping[str, str]) -> Loaded:
    """The configuration of the node in `directory`.

    `flags` maps attributes to values, None where a flag was not given. Raises `OperatorError`
    (E001 to E005, E012). Relative paths in node.toml are taken from `directory`.
    """
    path = directory / "node.toml"
    if not path.is_file():
        raise NotANodeDirectory(f"{directory} is no node directory: node.toml is missing")
    return load_file(path, flags, environ)


def load_file(path: Path, flags: Mapping[str, object], environ: Mapping[str, str]) -> Loaded:
    """As `load`, from any file."""
    values: dict[str, Any] = {}
    origins = dict.fromkeys(SETTINGS, "default")
    for toml, value in _flatten(_parse(path)).items():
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
    config = NodeConfig(**values)
    _check_together(config, origins)
    return Loaded(config, origins)


def _parse(path: Path) -> dict[str, Any]:
    try:
        raw = path.read_bytes()
    except OSError as error:
        raise UnreadableConfig(f"{path} cannot be read: {error.strerror}") from None
    if len(raw) > CONFIG_BYTES_MAX:
        raise UnreadableConfig(f"{path} is larger than {CONFIG_BYTES_MAX} bytes")
    try:
        return tomllib.loads(raw.decode())
    except tomllib.TOMLDecodeError as error:
        raise UnreadableConfig(f"{path} is not TOML: {error}") from None
    except UnicodeDecodeError:
        raise UnreadableConfig(f"{path} is not UTF-8") from None


def _flatten(document: Mapping[str, Any]) -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for name, value in document.items():
        if isinstance(value, dict) and name in _TABLES:
            flat |= {f"{name}.{inner}": each for inner, each in value.items()}
        else:
            flat[name] = value
    return flat


def _variables(environ: Mapping[str, str]) -> dict[str, str]:
    """The settings in the environment, by attribute name."""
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
    close = difflib.get_close_matches(given, known, n=1, cutoff=0.5)
    fix = f"did you mean {close[0]}?" if close else None
    return UnknownSetting(f"unknown configuration key {given!r} {where}", fix=fix)


def _checked(name: str, value: object, where: str) -> Any:
    try:
        return SETTINGS[name].check(value)
    except ValueError as expected:
        raise InvalidSetting(f"{where} is refused: {expected} expected") from None


def _check_together(config: NodeConfig, origins: Mapping[str, str]) -> None:
    if not config.development:
        for name, setting in SETTINGS.items():
            if setting.development and getattr(config, name):
                raise DevelopmentOnlySetting(
                    f"{setting.toml} is set ({origins[name]}) and development is false"
                )
    if (config.oidc_issuer is None) != (config.oidc_client_id is None):
        raise InvalidSetting("oidc.issuer and oidc.client_id are set together or not")
    if (config.api_tls_certificate is None) != (config.api_tls_key is None):
        raise InvalidSetting("api.tls_certificate and api.tls_key are set together or not")
    if config.api_tls_certificate is None and not _is_loopback(split_address(config.api_listen)[0]):
        raise TlsRequired(f"api.listen is {config.api_listen}, without TLS")


def _is_loopback(host: str) -> bool:
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
