"""Parses search values that have several parts into ordinary filters.

Every function takes the parameter's `name` as the client wrote it, and raises `SearchProblem`.
"""

from collections.abc import Iterator

from gateway.fhir.model.search.criteria import Composite, Filter, TextOperand, TokenOperand
from gateway.fhir.model.search.operands import OperandReader, alternatives, split, unescape
from gateway.fhir.model.search.parameters import Parameter, code_first, parameters_of, qualified
from gateway.fhir.model.search.problem import SearchProblem
from gateway.fhir.model.search.text import fold_code, soundex_codes


def composite(
    resource_type: str, parameter: Parameter, name: str, text: str, operands: OperandReader
) -> Composite:
    """Parses `code$value` into ordinary filters (FHIR R4 §3.1.1.4.17)."""
    table = parameters_of(resource_type)
    wrong = SearchProblem("search.wrong_composite", name, "expected a code and a value joined by $")

    def read(alternative: str) -> Iterator[tuple[Filter, ...]]:
        parts = split(alternative, "$")
        if len(parts) != 2:
            raise wrong
        for pair in parameter.pairs:
            filters = (
                Filter(table[each], "", operands.read(name, table[each].kind, "", "", part))
                for each, part in zip(pair.names, parts, strict=True)
            )
            coded, valued = sorted(filters, key=lambda each: code_first(each.parameter))
            [token] = coded.operands
            if not isinstance(token, TokenOperand) or token.code is None:
                raise wrong
            if pair.within:
                derived = qualified(valued.parameter, token.system, token.code)
                valued = Filter(derived, "", valued.operands)
            yield coded, valued

    return Composite(
        parameter, tuple(one for each in alternatives(name, text) for one in read(each))
    )


def of_type(parameter: Parameter, name: str, text: str) -> Filter | Composite:
    """Parses `system|code|value`, an identifier's type and value (FHIR R4 §3.1.1.4.10)."""
    by_type: dict[Parameter, list[TokenOperand]] = {}
    for alternative in alternatives(name, text):
        parts = [unescape(each).strip() for each in split(alternative, "|")]
        if len(parts) != 3 or not all(parts):
            raise SearchProblem("search.wrong_token", name, "expected system|code|value")
        system, code, value = parts
        derived = qualified(parameter, system, fold_code(code))
        by_type.setdefault(derived, []).append(TokenOperand(None, fold_code(value)))
    filters = [Filter(derived, "", tuple(values)) for derived, values in by_type.items()]
    if len(filters) == 1:
        return filters[0]
    return Composite(parameter, tuple((each,) for each in filters))


def phonetic(parameter: Parameter, name: str, text: str) -> Composite:
    """Parses words into filters that each require a similar-sounding word in a name."""
    found = tuple(
        tuple(
            Filter(parameter, "", (TextOperand(one, one),)) for one in soundex_codes(unescape(each))
        )
        for each in alternatives(name, text)
    )
    if not all(found):
        raise SearchProblem("search.empty_value", name, "the value has no letters to match")
    return Composite(parameter, found)
