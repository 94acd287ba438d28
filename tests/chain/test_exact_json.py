"""FHIR JSON keeps the exact text of its numbers, and has one canonical form."""

import json
import traceback
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chain.errors import InvalidMessage
from chain.exact_json import DEPTH_MAX, Number, Value, canonical, compact, parse
from tests.support.cpu_time import cpu_s, verification_s

CANARY = "Kowalczyk-77"


def canonical_text(text: str) -> str:
    return canonical(parse(text.encode())).decode()


def parse_error(raw: bytes) -> InvalidMessage:
    with pytest.raises(InvalidMessage) as caught:
        parse(raw, "resource")
    return caught.value


@pytest.mark.parametrize(
    "number", ["1.10", "1e2", "1E+2", "-0", "0.0", "100", "-1.50e-7", "123456789012345678901234567"]
)
def test_preserves_the_text_of_numbers(number: str) -> None:
    assert canonical_text(f'{{"value": {number}}}') == f'{{"value":{number}}}'


def test_numbers_with_different_precision_are_not_equal() -> None:
    assert Number("1.10") != Number("1.1")
    assert parse(b"[1.10]") != parse(b"[1.1]")


def test_canonical_form_ignores_key_order_and_whitespace() -> None:
    assert (
        canonical_text('{"b": [1, true, null],\n "a": "\\u00fc\\/"}')
        == '{"a":"ü/","b":[1,true,null]}'
    )
    assert canonical_text("{}") == "{}"
    assert canonical_text("[ ]") == "[]"


def test_keys_are_sorted_by_code_point() -> None:
    assert (
        canonical_text('{"\\ud83d\\ude00":1,"\\uffee":2,"Z":3,"a":4}')
        == '{"Z":3,"a":4,"\uffee":2,"😀":1}'
    )


def test_only_control_characters_quotes_and_backslashes_are_escaped() -> None:
    """These bytes are sealed and hashed, so a new version of a library must not change them."""
    text = "".join(map(chr, range(0x20))) + '"\\'
    escaped = (
        rb'"\u0000\u0001\u0002\u0003\u0004\u0005\u0006\u0007\b\t\n\u000b\f\r\u000e\u000f'
        rb"\u0010\u0011\u0012\u0013\u0014\u0015\u0016\u0017"
        rb'\u0018\u0019\u001a\u001b\u001c\u001d\u001e\u001f\"\\"'
    )
    assert canonical({text: text}) == b"{%b:%b}" % (escaped, escaped)
    points = (*range(0x20, 0xD800), *range(0xE000, 0x110000))
    others = "".join(map(chr, points)).replace('"', "").replace("\\", "")
    assert canonical(others) == f'"{others}"'.encode()


def test_keys_are_sorted_at_every_level_before_they_are_escaped() -> None:
    value: Value = [{"a": [{"ab": None, "a": False, "A": Number("1.0"), "\n": [], "": {}}]}]
    assert canonical(value) == rb'[{"a":[{"":{},"\n":[],"A":1.0,"a":false,"ab":null}]}]'
    assert compact(value) == rb'[{"a":[{"ab":null,"a":false,"A":1.0,"\n":[],"":{}}]}]'


def test_no_order_of_keys_is_slow_to_sort() -> None:
    """A quicksort takes quadratic time if only the last key is out of place."""
    keys = [f"{number:05}" for number in range(20_000)]
    easy: Value = dict.fromkeys(keys)
    hard: Value = dict.fromkeys(keys[1:] + keys[:1])
    assert cpu_s(lambda: canonical(hard), runs=3) < 20 * cpu_s(lambda: canonical(easy), runs=3)


@pytest.mark.parametrize(
    ("raw", "code", "field"),
    [
        (b'{"a": 1, "a": 2}', "json.repeated_key", "resource"),
        (b'{"b": [{}, {"a": 1, "a": 1}]}', "json.repeated_key", "resource.b[1]"),
        (b'{"a": "\xff"}', "json.not_utf8", "resource"),
        ('{"a": 1}'.encode("utf-16"), "json.not_utf8", "resource"),
        (b'{"a": NaN}', "json.malformed", "resource"),
        (b'{"a": -Infinity}', "json.malformed", "resource"),
        (b'{"a": 1,}', "json.malformed", "resource"),
        (b'{"a": 01}', "json.malformed", "resource"),
        (b'{"a": 1} x', "json.malformed", "resource"),
        (b"", "json.malformed", "resource"),
        (b"{'a': 1}", "json.malformed", "resource"),
        (b'"tab\tinside"', "json.malformed", "resource"),
        (b'{"a": "\\ud800"}', "json.lone_surrogate", "resource.a"),
        (b'{"a": ["\\uDC00"]}', "json.lone_surrogate", "resource.a[0]"),
        (b'{"\\ud800": 1}', "json.lone_surrogate", "resource.?"),
        (b'{"a": "\xed\xa0\x80"}', "json.not_utf8", "resource"),
        (b'{"a": 1' + b"0" * 64 + b"}", "json.number_too_long", "resource.a"),
    ],
)
def test_rejects_invalid_input_with_a_pointer(raw: bytes, code: str, field: str) -> None:
    error = parse_error(raw)
    assert (error.code, error.field) == (code, field)


def test_error_gives_the_line_and_column() -> None:
    assert "line 2, column 7" in parse_error(b'{"a": 1,\n "b": ]}').cause


@pytest.mark.parametrize("opening", [b"[", b'{"a":'])
@pytest.mark.parametrize("value", [b"1", b'"a"'])
def test_depth_is_bounded(opening: bytes, value: bytes) -> None:
    closing = {b"[": b"]", b'{"a":': b"}"}[opening]
    parse(opening * DEPTH_MAX + value + closing * DEPTH_MAX)
    for depth in (DEPTH_MAX + 1, 5_000):
        assert parse_error(opening * depth + value + closing * depth).code == "json.too_deep"


def test_size_is_bounded() -> None:
    assert parse_error(b" " * ((16 << 20) + 1)).code == "json.too_large"


@pytest.mark.parametrize(
    "raw",
    [
        f'{{"{CANARY}": 1, "{CANARY}": 2}}'.encode(),
        f'{{"{CANARY}": {{"{CANARY}": "\\ud800"}}}}'.encode(),
        f'{{"name": "{CANARY}'.encode(),
        f'{{"name": "{CANARY}"}} {CANARY}'.encode(),
        f'{{"name": "{CANARY}\xff"}}'.encode("latin-1"),
    ],
)
def test_errors_never_quote_or_retain_the_input(raw: bytes) -> None:
    error: BaseException | None = parse_error(raw)
    assert CANARY not in "".join(traceback.format_exception(error))
    while error is not None:
        assert CANARY not in repr(vars(error)) + repr(error.args)
        assert not hasattr(error, "doc")
        assert not hasattr(error, "object")
        error = error.__cause__ or error.__context__


def test_number_repr_hides_its_value() -> None:
    assert "1.10" not in repr(parse(b"[1.10]"))


_TEXT = st.text(st.characters(exclude_categories=["Cs"]))
_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(10**18), 10**18) | _TEXT,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(_TEXT, inner, max_size=4),
    max_leaves=12,
)


@given(_VALUES)
def test_canonical_form_is_idempotent_and_equivalent(value: object) -> None:
    once = canonical(parse(json.dumps(value).encode()))
    assert canonical(parse(once)) == once
    assert json.loads(once) == value


@pytest.mark.parametrize("value", [b"1", b"[]", b"{}", b'""', b"null", b'{"a":1}', b'"\\""'])
def test_counts_values_before_building_them(value: bytes) -> None:
    count = (1 << 20) // len(value)
    raw = b"[" + b",".join([value] * count) + b"]"
    tracemalloc.start()
    try:
        assert parse_error(raw).code == "json.too_many_values"
        assert tracemalloc.get_traced_memory()[1] < 3 * len(raw)
    finally:
        tracemalloc.stop()


def test_commas_in_strings_are_not_counted_as_values() -> None:
    text = b'"' + b",[{" * (1 << 20) + b'"'
    assert parse(text) == ",[{" * (1 << 20)


def test_counting_values_takes_linear_time() -> None:
    """An unterminated string of escaped quotes makes a naive pattern restart repeatedly."""
    assert cpu_s(lambda: parse_error(b'["' + b'\\",' * (1 << 20))) < 50_000 * verification_s()


def test_skips_one_byte_order_mark_at_the_start() -> None:
    mark = "\N{BYTE ORDER MARK}"
    assert parse(f'{mark}["{mark}a"]'.encode()) == [f"{mark}a"]
    assert parse_error(f"{mark}{mark}[]".encode()).code == "json.malformed"
    assert "byte 4" in parse_error(mark.encode() + b'"\xff"').cause
