"""Writes and reads typed payloads. It uses Pydantic only if the program does."""

import contextlib
import dataclasses
import functools
import json
import math
import re
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from .errors import InvalidError, InvalidPayloadError

PROBLEMS_MAX = 10

_ASYMMETRY = re.compile(r"_alias'|'computed-field'|'type': 'json'")
"""The parts of a core schema with which a model may not read what it writes."""
_LOSS = re.compile(r"[Ss]ecret|'type': '(any|function-plain|function-wrap|is-instance)'|'allow'")
"""The parts of a core schema with which Pydantic may mask a secret, or write NaN or infinity as null."""
_MASK = "**********"
_UNKNOWN = "\0unknown to Pydantic"
_COLLECTIONS = (list, tuple, set, frozenset, deque)


def plain_model(model: Any) -> Any:
    """Returns a model as plain values, from which its own class reads the same model if that is possible.

    The values that Pydantic would lose stay as they are, so that the encoder converts or refuses them.
    """
    kind: Any = type(model)
    plain, is_exact = _dump(kind, model.model_dump)
    if is_exact and _has(kind, _ASYMMETRY):
        for form in _forms(model, plain):
            with contextlib.suppress(Exception):  # A validator may raise anything.
                if kind.model_validate_json(json.dumps(form)).model_dump(mode="json") == plain:
                    return form
    return plain


def plain_dataclass(value: Any) -> Any:
    """The same for a dataclass, which has aliases only if it is one of Pydantic's."""
    kind: Any = type(value)
    if not _has(kind, _ASYMMETRY):
        return dataclasses.asdict(value)
    adapter = _adapter(kind)
    with contextlib.suppress(Exception):
        if adapter.validate_json(adapter.dump_json(value, by_alias=False)) == value:
            return dataclasses.asdict(value)
    return _dump(kind, functools.partial(adapter.dump_python, value, by_alias=True, round_trip=True))[0]


def is_secret(value: Any) -> bool:
    return hasattr(value, "get_secret_value")


@functools.lru_cache(maxsize=1024)
def _has(kind: Any, parts: re.Pattern[str]) -> bool:
    return parts.search(repr(getattr(kind, "__pydantic_core_schema__", None))) is not None


def _dump(kind: Any, dump: Callable[..., Any]) -> tuple[Any, bool]:
    """Returns Pydantic's form for JSON with the lost values restored, and whether Pydantic has lost none."""
    try:
        plain = dump(mode="json")
    except ValueError:
        return _restored(dump(), dump(mode="json", fallback=lambda _: _UNKNOWN)), False
    if not _has(kind, _LOSS):
        return plain, True
    original = dump()
    try:
        _check(original)
    except (TypeError, ValueError):
        restored = _restored(original, plain)
        return restored, restored == plain
    return plain, True


def _checked_part(value: Any) -> Any:
    if is_secret(value):
        raise ValueError("a secret")
    return list(value) if isinstance(value, _COLLECTIONS) else None


_check = json.JSONEncoder(allow_nan=False, default=_checked_part).encode
"""Raises an error if a value may have a secret or a number that is not finite. It is faster than a walk in Python."""


def _restored(original: Any, plain: Any) -> Any:
    if isinstance(original, dict) and isinstance(plain, dict) and len(original) == len(plain):
        return dict(zip(plain, map(_restored, original.values(), plain.values()), strict=True))
    if isinstance(original, _COLLECTIONS) and isinstance(plain, list) and len(original) == len(plain):
        return list(map(_restored, original, plain))
    if is_secret(original):
        is_lost = plain in (_MASK, str(original)) and plain != original.get_secret_value()
    else:
        is_lost = plain == _UNKNOWN or (plain is None and isinstance(original, float) and not math.isfinite(original))
    return original if is_lost else plain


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
