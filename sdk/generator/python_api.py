"""Prints the manual's list of the Python SDK's public names. It reads the sources, which also document fields."""

import ast
import functools
import inspect
import itertools
import re
import sys
from collections.abc import Iterator
from typing import NamedTuple

import tidings
import tidings.blocking
import tidings.testing

INTRODUCTION = """# Python API

<!-- sdk/generate writes this page from the sources of the SDK. -->

The [guide](../guides/python.md) has examples, and the [SDK reference](sdks.md) has the corner cases.
Times are in seconds. Use an `Opening` or an `OpeningIterator` with `await` or `async with`."""
BLOCKING = "The blocking client has the same methods without `async`. It lacks `Agent.nats`, and adds these members:"


class Entry(NamedTuple):
    name: str
    signature: str
    summary: str


def first_sentence(text: str | None) -> str:
    return re.split(r"(?<=\.) ", " ".join((text or "").split()))[0]


def entries_in(body: list[ast.stmt]) -> Iterator[Entry]:
    """Yields the functions, properties and variables, including the fields that a constructor sets."""
    for node, following in itertools.zip_longest(body, body[1:]):
        match node:
            case ast.FunctionDef(name="__init__"):
                types = {it.arg: it.annotation for it in node.args.args}
                for entry in entries_in(node.body):
                    if entry.name.startswith("self."):
                        name = entry.name.removeprefix("self.")
                        kind = types.get(name)
                        signature = f"{name}: {ast.unparse(kind)}" if kind else entry.signature.removeprefix("self.")
                        yield Entry(name, signature, entry.summary)
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                yield Entry(node.name, signature_of(node), first_sentence(ast.get_docstring(node)))
            case ast.AnnAssign(target=target, annotation=kind) | ast.Assign(targets=[target], value=kind):
                name = ast.unparse(target)
                separator = " = " if isinstance(node, ast.Assign) else ": "
                summary = first_sentence(ast.get_docstring(ast.Module([following] if following else [], [])))
                yield Entry(name, name + separator + ast.unparse(kind), summary)


def signature_of(function: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
    result = ast.unparse(function.returns) if function.returns else "None"
    if any(ast.unparse(decorator).endswith("property") for decorator in function.decorator_list):
        return f"{function.name}: {result}"
    parameters = re.sub(r"^self(, )?", "", ast.unparse(function.args)).replace("=", " = ")
    prefix = "async " if isinstance(function, ast.AsyncFunctionDef) else ""
    return f"{prefix}{function.name}({parameters}) -> {result}".removesuffix(" -> None")


@functools.cache
def source_of(module: str) -> list[ast.stmt]:
    return ast.parse(inspect.getsource(sys.modules[module])).body


def members_of(*classes: type) -> dict[str, Entry]:
    """Returns the public members that these classes define. An earlier class overrides a later one."""
    return {
        entry.name: entry
        for kind in reversed(classes)
        if kind.__module__.startswith("tidings")
        for node in source_of(kind.__module__)
        if isinstance(node, ast.ClassDef) and node.name == kind.__name__
        for entry in entries_in(node.body)
        if not entry.name.startswith("_")
    }


def print_entries(entries: list[Entry]) -> None:
    """Fields without a description share a line."""
    plain = [entry for entry in entries if not entry.summary and "(" not in entry.signature]
    if plain:
        print("-", ", ".join(f"`{entry.signature}`" for entry in plain))
    for entry in entries:
        if entry not in plain:
            print(f"- `{entry.signature}` {entry.summary}".rstrip())


def print_class(title: str, kind: type) -> None:
    """The members of a private base class count as the class's own."""
    public = [*tidings.__all__, "list", "dict"]
    private = [*itertools.takewhile(lambda base: base.__name__ not in public, kind.mro()[1:])]
    base = [f"Extends `{base.__name__}`." for base in kind.mro()[1 + len(private) :]][:1]
    is_made_up = (kind.__doc__ or "").startswith(f"{kind.__name__}(")  # by `dataclass`
    description = " ".join(["" if is_made_up else first_sentence(kind.__doc__), *base]).strip()
    print(f"\n## {title}\n\n{description}".rstrip(), end="\n\n")
    print_entries([*members_of(kind, *private).values()])


def main() -> None:
    classes = {name: kind for name in tidings.__all__ if inspect.isclass(kind := getattr(tidings, name))}
    print(INTRODUCTION, end="\n\n")
    for node in source_of("tidings"):
        if isinstance(node, ast.ImportFrom):
            names = {alias.name for alias in node.names}
            print_entries([entry for entry in entries_in(source_of(f"tidings.{node.module}")) if entry.name in names])
    for name, kind in classes.items():
        if not issubclass(kind, Exception):
            print_class(name, kind)

    print("\n## Exceptions\n")
    for name, kind in classes.items():
        if issubclass(kind, Exception):
            fields = ", ".join(f"`{entry.signature}`" for entry in members_of(kind).values())
            print(f"- `{name}`{fields and f' ({fields})'} {first_sentence(kind.__doc__)}")

    print(f"\n## tidings.blocking\n\n{BLOCKING}\n")
    for name in filter(classes.get, tidings.blocking.__all__):
        shared = members_of(*classes[name].mro())
        for entry in members_of(*getattr(tidings.blocking, name).mro()).values():
            if entry.name not in shared:
                print(f"- `{name}.{entry.signature}` {entry.summary}")
    for name in tidings.testing.__all__:
        print_class(f"tidings.testing.{name}", getattr(tidings.testing, name))


if __name__ == "__main__":
    main()
