"""Loading a node's configuration: precedence, origins and validation."""

from pathlib import Path

import pytest

from node.operator.config import (
    SETTINGS,
    NodeConfig,
    load,
    load_file,
    public_url,
    split_address,
    variable,
)
from node.operator.errors import Exit, OperatorError

EXAMPLE = Path(__file__).parents[3] / "configs" / "node.toml"


def write(folder: Path, text: str) -> Path:
    (folder / "node.toml").write_text(text, "utf-8")
    return folder


def refused(folder: Path, text: str, environ: dict[str, str] | None = None) -> OperatorError:
    with pytest.raises(OperatorError) as caught:
        load(write(folder, text), {}, environ or {})
    assert caught.value.exit_code is Exit.CONFIG
    return caught.value


def test_defaults_apply_when_nothing_is_set(tmp_path: Path) -> None:
    loaded = load(write(tmp_path, ""), {}, {})
    assert loaded.config == NodeConfig()
    assert set(loaded.origins.values()) == {"default"}


def test_precedence_is_flag_variable_file_default(tmp_path: Path) -> None:
    write(tmp_path, '[log]\nlevel = "warning"\nformat = "text"\n[api]\nlisten = "127.0.0.1:1"')
    environ = {"MEDLOCK_LOG_LEVEL": "error", "MEDLOCK_API_LISTEN": "127.0.0.1:2"}
    loaded = load(tmp_path, {"api_listen": "127.0.0.1:3", "log_target": None}, environ)
    config = loaded.config
    assert (config.api_listen, config.log_level, config.log_format, config.log_target) == (
        "127.0.0.1:3",
        "error",
        "text",
        "stderr",
    )
    origins = [loaded.origins[n] for n in ("api_listen", "log_level", "log_format", "log_target")]
    assert origins == [
        "flag --api-listen",
        "MEDLOCK_LOG_LEVEL",
        "node.toml: log.format",
        "default",
    ]


@pytest.mark.parametrize("rest", [",https://b.example", " https://b.example", ";script-src", ".*"])
def test_public_url_names_one_host(rest: str) -> None:
    """`medlock web-app` copies each `--node` into the Content Security Policy."""
    with pytest.raises(ValueError, match="https://HOST"):
        public_url(f"https://a.example{rest}")


def test_cors_origins_are_normalized(tmp_path: Path) -> None:
    write(tmp_path, '[api]\ncors_origins = ["https://App.example:443/", "http://127.0.0.1:3000"]')
    origins = load(tmp_path, {}, {}).config.api_cors_origins
    assert origins == ("https://app.example", "http://127.0.0.1:3000")


@pytest.mark.parametrize(
    "url",
    [
        "http://s3.example/bucket",
        "https://s3.example",
        "https://s3.example/Bucket",
        "https://key:secret@s3.example/bucket",
        "https://s3.example/bucket/../other",
        "https://s3.example/bucket//prefix",
        "https://s3.example/bucket?versionId=1",
        "https://s3.example:port/bucket",
        "s3://bucket/prefix",
    ],
)
def test_malformed_object_store_url_is_rejected_without_being_shown(
    tmp_path: Path, url: str
) -> None:
    write(tmp_path, f'[storage]\nobjects = "{url}"\nobjects_credentials_file = "file"')
    with pytest.raises(OperatorError, match="expected https://HOST") as caught:
        load(tmp_path, {}, {})
    assert url not in str(caught.value)


def test_object_store_needs_credentials(tmp_path: Path) -> None:
    write(tmp_path, '[storage]\nobjects = "https://s3.example:8443/bucket/a/b/"')
    with pytest.raises(OperatorError, match="must be set together"):
        load(tmp_path, {}, {})
    config = load(tmp_path, {}, {"MEDLOCK_STORAGE_OBJECTS_CREDENTIALS_FILE": "file"}).config
    assert config.storage_objects == "https://s3.example:8443/bucket/a/b"


def test_example_file_matches_the_defaults() -> None:
    assert load_file(EXAMPLE, {}, {}).config == NodeConfig()


def test_directory_without_config_is_not_a_node_directory(tmp_path: Path) -> None:
    with pytest.raises(OperatorError, match=r"node\.toml is missing") as caught:
        load(tmp_path, {}, {})
    assert caught.value.number == "E001"


@pytest.mark.parametrize(
    ("text", "suggested"),
    [
        ("[api]\nlissten = 1", "api.listen"),
        ("developement = true", "development"),
        ("[mempol]\nbytes_max = 1", None),
        ("[storage]\nleveldb_cache_byte = 1", "storage.leveldb_cache_bytes"),
    ],
)
def test_unknown_key_is_rejected_with_a_suggestion(
    tmp_path: Path, text: str, suggested: str | None
) -> None:
    error = refused(tmp_path, text)
    assert error.number == "E003"
    if suggested:
        assert error.fix == f"did you mean {suggested}?"


def test_unknown_variable_is_rejected_with_a_suggestion(tmp_path: Path) -> None:
    error = refused(tmp_path, "", {"MEDLOCK_LOG_LEVL": "info"})
    assert (error.number, error.fix) == ("E003", "did you mean MEDLOCK_LOG_LEVEL?")


def test_unrelated_variables_are_ignored(tmp_path: Path) -> None:
    environ = {"MEDLOCK_PASSPHRASE_FILE": "/x", "MEDLOCK_AS": "a", "PATH": "/bin"}
    assert load(write(tmp_path, ""), {}, environ).config == NodeConfig()


@pytest.mark.parametrize(
    "text",
    [
        "workers = 0",
        '[gateway]\npatient_webhook = "http://messages.example.org"',
        '[gateway]\npatient_webhook = "https://user:secret@messages.example.org"',
        '[gateway]\npatient_webhook = "https://"',
        "[gateway]\npatient_webhook = 1",
        '[gateway]\nsensitive_drugs = ["6813"]',
        '[gateway]\nrestricted_labels = ["urn:ward|"]',
        '[api]\ncors_origins = ["*"]',
        '[api]\ncors_origins = ["http://app.example"]',
        '[api]\ncors_origins = ["https://app.example/path"]',
        "workers = 65",
        'workers = "two"',
        "workers = true",
        "workers = 1.5",
        'development = "perhaps"',
        "development = 1",
        '[api]\nlisten = "127.0.0.1"',
        '[api]\nlisten = "127.0.0.1:99999"',
        '[api]\nlisten = ":7070"',
        "[api]\nlisten = 7070",
        "[p2p]\ndial_cap_s = nan",
        "[p2p]\ndial_cap_s = inf",
        "[p2p]\ndial_cap_s = 0",
        "[p2p]\ndial_cap_s = true",
        "[p2p]\npeers = 4\n",
        '[p2p.peers]\na = "nowhere"',
        "[mempool]\ntransactions_max = 0",
        '[storage]\nleveldb_compression = "zip"',
        '[log]\nlevel = "loud"',
        "[log]\nlevel = 3",
        '[keys]\npassphrase_file = ""',
        '[api]\ntls_certificate = "a.pem"',
    ],
)
def test_rejects_wrong_types_and_ranges(tmp_path: Path, text: str) -> None:
    assert refused(tmp_path, text).number == "E004"


@pytest.mark.parametrize("raw", [b"[api", b"\xff\xfe", b"a = 1\na = 2"])
def test_rejects_invalid_toml(tmp_path: Path, raw: bytes) -> None:
    (tmp_path / "node.toml").write_bytes(raw)
    with pytest.raises(OperatorError) as caught:
        load(tmp_path, {}, {})
    assert caught.value.number == "E002"


@pytest.mark.parametrize("switch", ["clock_offset_ms = 11000", "[p2p]\nlatency_ms = 20"])
def test_development_settings_require_a_development_node(tmp_path: Path, switch: str) -> None:
    assert refused(tmp_path, switch).number == "E005"
    config = load(write(tmp_path, f"development = true\n{switch}"), {}, {}).config
    assert config.clock_offset_ms == 11_000 or config.p2p_latency_ms == 20


@pytest.mark.guarantee("P52")
def test_patient_wallets_require_a_development_node(tmp_path: Path) -> None:
    assert refused(tmp_path, '[gateway]\npatient_wallets = "wallets"').number == "E005"


def test_development_setting_in_the_environment_is_rejected(tmp_path: Path) -> None:
    error = refused(tmp_path, "", {"MEDLOCK_CLOCK_OFFSET_MS": "5"})
    assert error.number == "E005"
    assert "MEDLOCK_CLOCK_OFFSET_MS" in error.cause


@pytest.mark.parametrize("address", ["0.0.0.0:7070", "[::]:7070", "10.0.0.4:80", "example.org:1"])
def test_api_outside_loopback_requires_tls(tmp_path: Path, address: str) -> None:
    assert refused(tmp_path, f'[api]\nlisten = "{address}"').number == "E012"
    secured = f'[api]\nlisten = "{address}"\ntls_certificate = "a.pem"\ntls_key = "a.key"'
    config = load(write(tmp_path, secured), {}, {}).config
    assert config.api_tls_certificate == tmp_path / "a.pem"


@pytest.mark.parametrize("address", ["127.0.0.1:1", "127.3.2.1:1", "[::1]:1", "localhost:1"])
def test_api_on_loopback_needs_no_tls(tmp_path: Path, address: str) -> None:
    text = f'[api]\nlisten = "{address}"'
    assert load(write(tmp_path, text), {}, {}).config.api_listen == address


def test_peers_can_be_a_table_or_a_variable(tmp_path: Path) -> None:
    table = load(write(tmp_path, '[p2p.peers]\nb = "10.0.0.1:7"'), {}, {}).config
    assert table.peers == {"b": "10.0.0.1:7"}
    given = load(write(tmp_path, ""), {}, {"MEDLOCK_PEERS": "b=10.0.0.1:7,c=[::1]:8"}).config
    assert given.peers == {"b": "10.0.0.1:7", "c": "[::1]:8"}


def test_every_setting_has_a_unique_key_and_variable() -> None:
    assert len({setting.toml for setting in SETTINGS.values()}) == len(SETTINGS)
    assert len({variable(name) for name in SETTINGS}) == len(SETTINGS)


def test_addresses_split_into_host_and_port() -> None:
    assert split_address("127.0.0.1:80") == ("127.0.0.1", 80)
    assert split_address("[::1]:80") == ("::1", 80)


HL7V2 = """
gateway.patient_systems = ["urn:mrn"]
[hl7v2]
listen = "127.0.0.1:2575"
[hl7v2.senders.lab]
application = "LAB"
numbers = { "" = "urn:mrn" }
"""


@pytest.mark.guarantee("H7")
@pytest.mark.parametrize(
    ("old", "new", "explanation"),
    [
        ("127.0.0.1", "0.0.0.0", "TLS is not fully configured"),
        ("application", "certificate", "TLS is not fully configured"),
        ("application", "aplication", "did you mean application?"),
        ('application = "LAB"', "", "lab has no application"),
        ('" }', '" }\n[hl7v2.senders.b]\ncertificate = "b.pem"', "lab has no certificate"),
        ('= "urn:mrn"', '= "urn:other"', "gateway.patient_systems lacks"),
        ('"LAB"', '"LAB"\nmaster = "yes"', "master"),
        ('"LAB"', '"LAB"\ncharset = "EBCDIC"', "8859/1"),
        ('"LAB"', '"LAB"\ncharset = "UTF-16"', "8859/1"),
        ('"LAB"', '"LAB"\ncertificate = "sha256:00"', "PEM file"),
        ('"LAB"', '"LAB"\nignore = ["ADT^A43"]', "cannot contain 'ADT^A43'"),
        ('"LAB"', '"LAB"\nignore = ["ADT_A20"]', "cannot contain 'ADT_A20'"),
        ("senders.lab", "senders", "a table for each sender"),
        ("senders.lab", 'senders."My Lab"', "lowercase letters"),
    ],
)
def test_hl7v2_mistakes_are_explained(tmp_path: Path, old: str, new: str, explanation: str) -> None:
    assert load(write(tmp_path, HL7V2), {}, {}).config.hl7v2_senders["lab"].application == "LAB"
    error = refused(tmp_path, HL7V2.replace(old, new))
    assert explanation in f"{error.cause} {error.fix}"


def test_a_byte_order_mark_is_skipped(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text("workers = 3", "utf-8-sig")
    assert load(tmp_path, {}, {}).config.workers == 3
