"""Writes and reads typed payloads. It uses Pydantic only if the program does."""

import contextlib
import dataclasses
import functools
import json
import re
from collections.abc import Iterator
from typing import Any

from .errors import InvalidError, InvalidPayloadError

PROBLEMS_MAX = 10

_ASYMMETRY = re.compile(r"_alias'|'computed-field'|'type': 'json'")
"""The parts of a core schema with which a model may not read what it writes."""


def plain_model(model: Any) -> Any:
    """Returns a model as plain values, from which its own class reads the same model if that is possible."""
    plain = model.model_dump(mode="json")
    kind: Any = type(model)
    if _may_misread(kind):
        for form in _forms(model, plain):
            with contextlib.suppress(Exception):  # A validator may raise anything.
                if kind.model_validate_json(json.dumps(form)).model_dump(mode="json") == plain:
                    return form
    return plain


def plain_dataclass(value: Any) -> Any:
    """The same for a dataclass, which has aliases only if it is one of Pydantic's."""
    kind: Any = type(value)
    if not _may_misread(kind):
        return dataclasses.asdict(value)
    adapter = _adapter(kind)
    with contextlib.suppress(Exception):
        if adapter.validate_json(adapter.dump_json(value, by_alias=False)) == value:
            return dataclasses.asdict(value)
    return adapter.dump_python(value, mode="json", by_alias=True, round_trip=True)


@functools.lru_cache(maxsize=1024)
def _may_misread(kind: Any) -> bool:
    return _ASYMMETRY.search(repr(getattr(kind, "__pydantic_core_schema__", None))) is not None


def _forms(model: Any, plain: Any) -> Iterator[Any]:
    yield plain
    yield model.model_dump(mode="json", by_alias=True, round_trip=True)
    yield _with_validation_aliases(model, model.model_dump(mode="json", by_alias=False, round_trip=True))


def _with_validation_aliases(value: Any, plain: Any) -> Any:
    """Renames the fields of all models in a value's plain form, for classes that read other names than they write."""
    if isinstance(value, list | tuple) and isinstance(plain, list):
        return list(map(_with_validation_aliases, value, plain))
    if isinstance(value, dict) and isinstance(plain, dict):
        return dict(zip(plain, map(_with_validation_aliases, value.values(), plain.values()), strict=False))
    fields = getattr(type(value), "model_fields", None)
    if not fields or not isinstance(plain, dict):
        return plain
    renamed: dict[Any, Any] = {}
    for name, part in plain.items():
        alias = getattr(fields.get(name), "validation_alias", None) or name
        alias = getattr(alias, "choices", [alias])[0]
        *outer, last = getattr(alias, "path", [alias])
        place = functools.reduce(lambda within, key: within.setdefault(key, {}), outer, renamed)
        place[last] = _with_validation_aliases(getattr(value, name, None), part)
    return renamed


def parse(data: bytes, model: Any) -> Any:
    try:
        import pydantic
    except ImportError:
        raise InvalidError("reading a payload as a model needs Pydantic, which is not installed") from None
    try:
        return _adapter(model).validate_json(data)
    except pydantic.ValidationError as error:
        problems = [
            f"{'.'.join(map(str, problem['loc']))}: {problem['msg']}".removeprefix(": ")
            for problem in error.errors()[:PROBLEMS_MAX]
        ]
        raise InvalidPayloadError(f"the payload is not a valid {error.title}: {'; '.join(problems)}") from error


@functools.lru_cache(maxsize=1024)
def _adapter(model: Any) -> Any:
    import pydantic

    return model if isinstance(model, pydantic.TypeAdapter) else pydantic.TypeAdapter(model)
