"""Reads the OpenAPI document from standard input, and prints the types of the answers that the SDKs parse.

The argument is `python` or `typescript`. The script knows only the parts of JSON Schema that the document uses.
"""

import json
import keyword
import sys
from dataclasses import dataclass
from typing import Any

ANSWERS = (
    "Agent ClaimInfo HistoryChange HistoryPage HistoryRules JobChanges Job JobReceipt MarkedMember NextStream "
    "Outcomes Receipt StopEvent WatchEvent"
)
"""The components that the SDKs parse. The types to which these refer are printed too."""
UNREAD = {
    "ClaimInfo": "wait",
    "Claimant": "topic",
    "JobReceipt": "job",
    "LeftEvent": "node scope topic",
    "Membership": "scope",
    "MessageEvent": "age_s headers_omitted part reply_to",
    "NodeDownEvent": "left",
    "Outcomes": "wait_for",
    "StopEvent": "token",
}
"""The fields that no SDK reads. They are left out, together with the types to which only they refer."""
NOTICE = "The JSON that a node answers. sdk/generate writes this file from docs/reference/openapi.json."

Schema = dict[str, Any]


@dataclass
class Field:
    name: str
    type: str
    is_required: bool


class Python:
    unread = UNREAD | {"Agent": "scope"}
    header = f'"""{NOTICE}"""\n\nfrom typing import Any, Literal, NotRequired, TypedDict, final'
    string, integer, number, boolean, null, object = "str", "int", "float", "bool", "None", "dict[str, Any]"
    array = "list[{}]"
    tuple = "tuple[{}]"
    alias = "{} = {}"

    def literals(self, values: list[str]) -> str:
        return f"Literal{json.dumps(values)}"

    def record(self, name: str, fields: list[Field], base: str | None) -> str:
        types = {field.name: field.type if field.is_required else f"NotRequired[{field.type}]" for field in fields}
        if any(map(keyword.iskeyword, types)):
            assert base is None, f"{name} has a keyword as a field, so it cannot have a base class"
            items = ", ".join(f'"{key}": {kind}' for key, kind in types.items())
            return f'{name} = TypedDict("{name}", {{{items}}})'
        body = "\n".join(f"    {key}: {kind}" for key, kind in types.items())
        return f"class {name}({base or 'TypedDict'}):\n{body or '    pass'}"

    def variant(self, definition: str) -> str:
        """Only for final classes does the presence of a key tell type checkers which variant of a union they have."""
        return f"@final\n{definition}" if definition.startswith("class ") else definition


class TypeScript:
    unread = UNREAD | {"Agent": "id scope topics_total workers workers_total"}
    header = f"/** {NOTICE} */"
    string, integer, number, boolean, null = "string", "number", "number", "boolean", "null"
    object = "Record<string, unknown>"
    array = "Array<{}>"
    tuple = "[{}]"
    alias = "export type {} = {};"

    def literals(self, values: list[str]) -> str:
        return " | ".join(map(json.dumps, values))

    def record(self, name: str, fields: list[Field], base: str | None) -> str:
        body = "".join(f"  {field.name}{'' if field.is_required else '?'}: {field.type};\n" for field in fields)
        head = f"{name} extends {base}" if base else name
        return f"export interface {head} {{\n{body}}}" if body else self.alias.format(name, "Record<never, never>")

    def variant(self, definition: str) -> str:
        return definition


class Translator:
    def __init__(self, components: dict[str, Schema], language: Python | TypeScript) -> None:
        self.definitions: dict[str, str] = {}
        """Each definition comes after the ones to which it refers."""
        self.variants: set[str] = set()
        """The types that are part of a union."""
        self._components = components
        self._language = language

    def component(self, name: str) -> str:
        """Defines a component and returns its name. For a plain string or number, it returns that type instead."""
        kind = self._type_of(self._components[name], name)
        return kind if kind.isidentifier() else self._define(name, self._language.alias.format(name, kind))

    def _define(self, name: str, definition: str) -> str:
        if self.definitions.setdefault(name, definition) != definition:
            raise SystemExit(f"two different types would be named {name}: make one of them a component")
        return name

    def _type_of(self, schema: Schema, name: str, base: str | None = None) -> str:
        """An object is defined under `name`, and extends `base`."""
        language = self._language
        match schema:
            case {"allOf": [{"$ref": path}, {"type": "object"}], **own}:
                return self._type_of(own, name, base=self.component(path.rpartition("/")[2]))
            case {"$ref": path} if "properties" not in schema:
                return self.component(path.rpartition("/")[2])
            case {"oneOf": variants} | {"anyOf": variants} if "properties" not in schema:
                # A variant without fields is empty. As an arbitrary object, it would hide the other variants.
                variants = [{"properties": {}} | it if it.get("type") == "object" else it for it in variants]
                names = [self._type_of(variant, name + _label_of(variant)) for variant in variants]
                self.variants.update(names)
                return " | ".join(names)
            case {"$ref": _} | {"oneOf": _} | {"anyOf": _} | {"allOf": _}:
                pass
            case {"type": [*kinds]}:
                return " | ".join(self._type_of(schema | {"type": kind}, name) for kind in kinds)
            case {"type": "string", "const": value}:
                return language.literals([value])
            case {"type": "string", "enum": values}:
                return language.literals([value for value in values if value is not None])
            case {"type": "array", "items": item, "minItems": count} if count == schema.get("maxItems"):
                return language.tuple.format(", ".join(count * [self._type_of(item, name)]))
            case {"type": "array", "items": item}:
                return language.array.format(self._type_of(item, name.removesuffix("s")))
            case {"type": "object", "properties": properties}:
                fields = [
                    Field(key, self._type_of(value, name + _capitalised(key)), key in schema.get("required", ()))
                    for key, value in properties.items()
                    if key not in language.unread.get(name, "").split()
                ]
                return self._define(name, language.record(name, fields, base))
            case {"type": "string" | "integer" | "number" | "boolean" | "null" | "object" as kind}:
                return str(getattr(language, kind))
        raise SystemExit(f"cannot translate the schema of {name}: {json.dumps(schema)}")


def _label_of(variant: Schema) -> str:
    """Names a variant that is not a component after its first field."""
    return _capitalised(next(iter(variant.get("properties", ())), "empty"))


def _capitalised(name: str) -> str:
    return "".join(filter(str.isalnum, name.title()))


def main() -> None:
    language = Python() if sys.argv[1] == "python" else TypeScript()
    translator = Translator(json.load(sys.stdin)["components"]["schemas"], language)
    for name in ANSWERS.split():
        translator.component(name)
    print(language.header)
    for name, definition in translator.definitions.items():
        print(f"\n{language.variant(definition) if name in translator.variants else definition}")


if __name__ == "__main__":
    main()
